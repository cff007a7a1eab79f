"""All that passes between a `CallHost` and its driver.

The core is pure, but calls need processes, files and keys. The driver has those, and the two talk in three ways:

* The core *asks* a `HostDriver`, which answers at once.
* The core *orders* by emitting a `HostEvent`.
* The driver *reports* what has happened, by passing a `Report` to `CallHost.on_reports`.

The real driver is `calls/host/hosted_sessions.py`, and the simulator's is in `tests/sim_harness/calls.py`.
"""

from typing import NamedTuple

from zlb.core.events import CallEvent
from zlb.core.software import Platform
from zlb.protocols.calls.channel import BlobData
from zlb.protocols.transfer.file_fetches import FileMissing, FileSegment
from zlb.wire.call_batches import RunSetup
from zlb.wire.call_messages import (
    BatchEnded,
    BlobCached,
    BlobNearby,
    BlobPiece,
    BlobStored,
    BlobWanted,
    CallBatch,
    CallOutput,
    RecallBatches,
    ReleaseBlobs,
    RunOpen,
    SmallBlob,
    SoftwareReport,
    SoftwareSupplied,
    SoftwareWanted,
)

# -- questions


class LacksPython(NamedTuple):
    """The refusal of a request because the peer does not have its version of Python."""

    why: str


class HostDriver:
    """What a `CallHost` may ask its driver. These defaults are for a peer that runs no functions."""

    machine = b""
    """Equal among the peers that can share files; empty if this one shares none."""
    platform: Platform | None = None
    """The platform for which it asks submitters for software."""

    def check_opening(self, request: RunOpen, signed: bytes) -> str | LacksPython | None:
        """Return why a request is refused, or an empty text to accept it. It must have signed the bytes `signed`.

        None leaves the request unanswered, so that it is repeated.
        """
        return "it runs no functions"

    def is_confined(self, key: bytes) -> bool:
        """Return whether this key's calls run in the sandbox. They then share no files with other sessions."""
        return False

    def has_python(self, version: str) -> bool:
        """Return whether workers of this `RunOpen.needed_python` can start without preparation."""
        return True

    def has_disk_room(self) -> bool:
        """Return whether the temporary directory has enough room for kept results."""
        return True

    def list_running(self, session: int) -> list[int]:
        """Return the batches of a session that workers have begun."""
        return []

    def read_file(self, session: int, blob: int, offset: int, size: int) -> bytes:
        """Return a piece of a file that another peer asks for; empty if it is not here."""
        return b""


# -- orders

BlobChange = SmallBlob | BlobPiece | BlobNearby | BlobCached | FileSegment | ReleaseBlobs


class HostEvent(CallEvent, frozen=True):
    """Base of the orders for the driver."""

    session: int
    """Its number. The driver learns of a session from its first event, and may then call `CallHost.find_terms`."""


class StartBatches(HostEvent, frozen=True):
    """An order to run these batches, at most one per slot at a time, and to report one `BatchEnded` for each."""

    batches: list[tuple[RunSetup, CallBatch]]
    python: str
    """The submitter's minor version."""
    devices: dict[int, tuple[str, ...]]
    """By number, for the batches that have GPUs."""


class PrepareSoftware(HostEvent, frozen=True):
    """An order to find or install a session's software. A `SoftwareReport` must say when it is ready, or has failed."""

    setup: RunSetup
    python: str
    is_supplied: bool
    """Whether the driver may report `SoftwareWanted`."""


class SoftwareArrived(HostEvent, frozen=True):
    """The answer to a `SoftwareWanted`. The driver has been given its blob."""

    answer: SoftwareSupplied


class StopBatches(HostEvent, frozen=True):
    """An order to stop the batches that `recall` names."""

    recall: RecallBatches


class UpdateBlobs(HostEvent, frozen=True):
    """An order to change a session's blobs.

    Report `BlobStored` after a last piece or segment, `BlobNearby` and `BlobCached`. If the last has a secret,
    `FileMissing` may come first.
    """

    change: BlobChange


class ThrottleSession(HostEvent, frozen=True):
    """An order to hold a session back, or to let it continue."""

    is_suspended: bool
    """Freeze its workers."""
    is_congested: bool
    """Report no more output for now."""


class DiscardSession(HostEvent, frozen=True):
    """An order to kill the session's workers and delete its data."""


# -- reports


class FilesDeleted:
    """A report that a session's directory is gone. It is closed, and its submitter starts over as after a restart."""


Reported = (
    BatchEnded
    | CallOutput
    | BlobStored
    | BlobWanted  # the driver could not store this blob, so the submitter must send it again
    | BlobCached  # the driver has lost this blob, and must be told to look it up again
    | FileMissing
    | FilesDeleted
    | SoftwareWanted
    | SoftwareReport
    | str  # why started batches wait; empty once they no longer do
)
Report = tuple[int, Reported, BlobData | None]
"""The number of a session, what has happened, and with `BatchEnded` the blob that holds large results."""
