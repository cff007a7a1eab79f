"""What a program chooses when it connects to peers. None of it changes afterwards."""

from collections.abc import Callable
from typing import NamedTuple

from msgspec import Struct

from zlb.calls.runners.software_answers import FindSoftware
from zlb.core.call_progress import ProgramProgress
from zlb.wire.call_messages import RunOrder
from zlb.wire.capabilities import CURRENT
from zlb.wire.job_grant import JobGrant

CONNECT_S = 5.0
"""How long the first call waits for a peer that runs functions."""
UNNAMED_S = 1.0
"""The same if the user has not named the grid, in which case local processes are the fallback."""


class Delegation(NamedTuple):
    """What a keeper has from the submitter whose job it runs."""

    read_grant: Callable[[], JobGrant | None]
    banned: frozenset[str] = frozenset()
    is_resumed: bool = False
    """Whether an earlier runner was cut off. The peers that suited the job then may still be booting."""
    python: str = CURRENT.python
    """The version that has made the job's pickles."""
    environment: str = ""
    """See `RunOpen.environment`."""
    splits_files: bool = False
    """False if the job's format has the output files of a call as one file."""
    on_moved: Callable[[], None] = lambda: None
    """Is called if a peer that is no volunteer knows of a later keeper."""


class PeerRunOptions(Struct, frozen=True, kw_only=True):
    """The settings of a `PeerRunner` or a `SoftwareSurvey`."""

    patience_s: float = CONNECT_S
    """How long to wait for a first peer in silence."""
    wait_s: float = 0
    """If this is longer, the wait goes on with a warning."""
    is_quiet: bool = False
    """Whether to leave lasting warnings to a later run, which meets the same causes."""
    shows_uploads: bool = False
    """Whether to show the progress of a long upload for which calls wait."""
    delegation: Delegation | None = None
    """Set if this process runs a detached job."""
    read_progress: Callable[[], ProgramProgress | None] | None = None
    follow_order: Callable[[RunOrder], None] | None = None
    """Is called when somebody pauses, resumes or cancels one of the jobs that `read_progress` names."""
    takes_any_python: bool = False
    """Whether the calls hold nothing that depends on the version of Python."""
    find_software: FindSoftware | None = None
    """Without it, peers cannot ask for software."""

    # -- see `SchedulerConfig`

    batches_max: int | None = None
    uses_volunteers: bool = False
    only_machine: str = ""
    has_project: bool = False
    has_own_python: bool = False
