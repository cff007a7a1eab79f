"""Sends the trackers the commands that they switch on together: reopening a search, and forgetting one."""

import time

from zlb.core.errors import ExitCode, ZlbError
from zlb.membership.grid_membership import find_grid
from zlb.protocols.membership.permissions import Operation, permits
from zlb.protocols.tracker.commands import Denied, Forget, NewKernel, Reopen
from zlb.protocols.tracker.queries import JobLine
from zlb.search.search_notes import SearchNote, SearchNotes
from zlb.tracker.tracker_client import Trackers, TrackersRefuse

SWITCH_S = 3.0
"""How long a new or upgraded cluster may take to switch these commands on."""
POLL_S = 0.2


def reopen_search(trackers: Trackers, line: JobLine, kernel: NewKernel | None = None) -> bool:
    """Return False if somebody else has changed the job since `line`. Raise `ZlbError`."""
    try:
        _tell(trackers, Reopen(line.job, line.epoch, kernel), "reopen")
    except TrackersRefuse as refusal:
        if refusal.why in (Denied.STALE, Denied.ENDED):
            return False
        raise
    notes = SearchNotes(trackers.state_dir)
    notes.reopen(SearchNote.recall(line, trackers.endpoints, trackers.cluster_id))
    return True


def forget_search(trackers: Trackers, job: str) -> None:
    """Raise `ZlbError`."""
    grid = find_grid(trackers.state_dir)
    may_forget_all = grid is None or permits(grid.role, Operation.CONTROL_ALL_JOBS)
    _tell(trackers, Forget(job, "" if may_forget_all else trackers.machine), "forget")


def _tell(trackers: Trackers, command: Reopen | Forget, verb: str) -> None:
    deadline = time.monotonic() + SWITCH_S
    while time.monotonic() < deadline:
        try:
            trackers.tell(command, once=True)
        except TrackersRefuse as refusal:
            if refusal.why is not Denied.MALFORMED:
                raise
            time.sleep(POLL_S)
        else:
            return
    why = f"the trackers have not switched on the command to {verb} a search"
    raise ZlbError(f"{why}: start all of them, or remove those that are gone", ExitCode.FAILED)
