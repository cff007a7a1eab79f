"""The credit of a volunteer's machine, which is all that its role may read at the trackers."""

from pathlib import Path

from zlb.api.catalog.tracker_source import TrackerSource
from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.membership.grid_membership import find_grid
from zlb.protocols.membership.permissions import Operation, permits
from zlb.protocols.tracker.commands import Denied
from zlb.protocols.tracker.queries import CreditLine, ListOwnCredit
from zlb.tracker.tracker_client import TrackersRefuse

NO_OWN_CREDIT = "this machine has no credit yet: only searches that the grid's trackers keep earn it"
NO_TRACKER = (
    "this grid keeps no credit that this machine can read: trackers keep it, and this machine's peer has met none. "
    "The grid's owner can start one that volunteers reach with zlb tracker --listen 'tcp://*:7101'"
)
ONLY_IDS = "A volunteer cannot look up names: give the whole id of the job, or none for all jobs"


def is_volunteer(source: TrackerSource, state_dir: Path) -> bool:
    """Return whether this machine may read only its own credit. At a tracker of its own it may read everything."""
    grid = find_grid(state_dir)
    if grid is None or permits(grid.role, Operation.WATCH):
        return False
    keys = {endpoints.parse(tracker).key for tracker in source.usual}
    is_own = source.found.is_local and keys <= {b"", grid.curve.public}
    return not (is_own and source.find_running())


def ask_own_credit(source: TrackerSource, jobs: tuple[str, ...]) -> list[CreditLine]:
    """Take the ids of jobs, or none for all. Raise `ZlbError`."""
    if not source.found.own:
        raise ZlbError(NO_TRACKER, ExitCode.UNREACHABLE)
    trackers = source.connect(source.usual)
    try:
        return trackers.ask(ListOwnCredit(jobs))
    except ZlbError as error:
        if isinstance(error, TrackersRefuse) and error.why is Denied.NO_SUCH_JOB:
            raise ZlbError(f"{error}. {ONLY_IDS}", error.exit_code) from None
        raise
