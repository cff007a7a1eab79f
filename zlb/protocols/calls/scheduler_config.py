"""What a `CallScheduler` is given at construction: its settings, and whom it asks for what it cannot know.

A core emits events for whatever can happen later. The two interfaces here are for answers that it needs within a step.
"""

from collections.abc import Callable
from typing import NamedTuple, Protocol

from msgspec import Struct

from zlb.core.call_progress import ProgramProgress
from zlb.core.ids import NodeId
from zlb.core.timers import NEVER
from zlb.protocols.calls.channel import BlobData
from zlb.wire.call_messages import BlobNearby, BlobStored
from zlb.wire.job_grant import JobGrant


class RunSigner(NamedTuple):
    """The identity and the Python version with which a submitter opens runs."""

    key: bytes
    sign: Callable[[bytes], bytes]
    python: str
    read_grant: Callable[[], JobGrant | None] = lambda: None
    """For a keeper. Its submitter may renew the grant during the run."""
    takes_any_python: bool = False
    environment: str = ""
    replaces: tuple[str, ...] = ()
    machine: bytes = b""
    """See `RunOpen` for these four."""


class SchedulerConfig(Struct, frozen=True):
    """The settings of one program's run."""

    signer: RunSigner
    batches_max: int = NEVER
    """How many batches may be on peers at once."""
    has_project: bool = False
    supplies_software: bool = False
    """Whether the driver answers `SoftwareRequested`."""
    has_own_python: bool = False
    """Whether that software includes an interpreter, so that a peer's version does not matter."""

    # -- which neighbours `CallSubmitter` passes on to the scheduler

    uses_volunteers: bool = False
    only_machine: str = ""
    """If set, the peers of all other machines are ignored."""
    banned: frozenset[str] = frozenset()
    """Machines that have failed a check in an earlier program."""


class SchedulerNode(Protocol):
    """What the scheduler needs of the other cores in its node, which is a `CallSubmitter`."""

    def awaits_links(self) -> bool:
        """Return whether peers that are known to exist are still being dialled."""

    def offer_blob(self, now: int, blob: BlobData, is_common: bool) -> bytes:
        """See `OfferBlob` in `session_blobs.py`."""

    def share_file(self, blob: BlobData) -> bytes:
        """Return the secret under which peers fetch a file."""

    def on_stored(self, now: int, stored: BlobStored) -> None:
        """Called when a peer has said whether its store has a blob."""


class SchedulerDriver:
    """What the scheduler and its node need of the process. The defaults suit one without files, as in a simulation."""

    def link_results(self, node: NodeId, results: BlobNearby) -> bool:
        """Take the files of results that a peer of this machine hands over. Return False to have them sent."""
        return False

    def gets_variables(self, node: NodeId) -> bool:
        """Return whether a peer may learn the program's whole environment."""
        return False

    def read_progress(self) -> ProgramProgress | None:
        """Return what peers show of this program. It is the same object until there is news."""
        return None
