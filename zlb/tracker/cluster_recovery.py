"""`--new-cluster-from`: a new cluster with the jobs of one surviving tracker, when most others are lost for ever."""

import random
from pathlib import Path

from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint, NodeId
from zlb.core.replica import ReplicaRecord, Saved
from zlb.protocols.tracker.admin import TrackerState
from zlb.protocols.tracker.cluster_start import continue_alone
from zlb.tracker.raft_store import RaftStorage
from zlb.tracker.tracker_client import Trackers


def first_records(
    survivor: Path, cluster: str, me: NodeId, listen: Endpoint, state_dir: Path
) -> tuple[list[ReplicaRecord], str]:
    """Return what `me` saves first, and a line about it for people. `survivor` is only read.

    Raises `ZlbError` if there is no log in `survivor`, or if the former cluster can still go on.
    """
    saved = _read(survivor, cluster)
    records, jobs, former = continue_alone(saved, me, random.SystemRandom())
    if others := tuple(endpoint for endpoint in former if endpoint != listen):
        _require_lost(others, survivor, state_dir)
    goes_on = f"a new cluster that continues with {humanize.count(jobs, 'job')} from {survivor}"
    return records, f"{goes_on}; 'zlb tracker add' lets other trackers join"


def _read(survivor: Path, cluster: str) -> Saved:
    if RaftStorage.is_at(survivor):
        store = RaftStorage(survivor, cluster, None)
        saved = store.load()
        store.close()
        if saved.entries or (saved.snapshot is not None and saved.snapshot.last_index):
            return saved
    raise ZlbError(f"there is no log in {survivor}: nothing to recover", ExitCode.USAGE)


def _require_lost(endpoints: tuple[Endpoint, ...], survivor: Path, state_dir: Path) -> None:
    """Raise `ZlbError` (USAGE) if the trackers there still are a majority, with the one of `survivor`."""
    state = _ask_state(endpoints, state_dir)
    if state is None:
        return
    voters = [member for member in state.members if member.votes]
    linked = [member for member in voters if member.linked and member.node != state.node]
    running = [state, *(_ask_state((Endpoint(member.endpoint),), state_dir) for member in linked)]
    with_log = [one.node for one in running if one is not None and one.last]  # the others cannot vote
    if state.leader or (with_log and 2 * (len(with_log) + 1) > len(voters)):
        name = state.leader or with_log[0]
        why = f"{name} is still running, and forms a majority with the tracker of {survivor}"
        raise ZlbError(f"{why}: start that tracker as before, with --data {survivor}", ExitCode.USAGE)


def _ask_state(endpoints: tuple[Endpoint, ...], state_dir: Path) -> TrackerState | None:
    try:
        with Trackers(endpoints, state_dir=state_dir) as trackers:
            return trackers.state()
    except ZlbError as error:
        if error.exit_code is not ExitCode.UNREACHABLE:
            raise
        return None
