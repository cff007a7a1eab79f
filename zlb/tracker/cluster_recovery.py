"""`--new-cluster-from`: a new cluster with the jobs of one surviving tracker, when most others are lost for ever."""

from __future__ import annotations

import random
from pathlib import Path

from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint, NodeId
from zlb.core.replica import ReplicaRecord, Saved
from zlb.protocols.tracker.cluster_start import continue_alone
from zlb.tracker.raft_store import Store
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
    if Store.is_at(survivor):
        store = Store(survivor, cluster, None)
        saved = store.load()
        store.close()
        if saved != Saved():
            return saved
    raise ZlbError(f"there is no log in {survivor}: nothing to recover", ExitCode.USAGE)


def _require_lost(endpoints: tuple[Endpoint, ...], survivor: Path, state_dir: Path) -> None:
    """Raise `ZlbError` (USAGE) if the trackers there still are a majority, with the one of `survivor`."""
    try:
        with Trackers(endpoints, state_dir=state_dir) as trackers:
            state = trackers.state()
    except ZlbError as error:
        if error.exit_code is not ExitCode.UNREACHABLE:
            raise
        return
    voters = [member for member in state.members if member.votes]
    alive = sum(member.linked for member in voters)
    if state.leader or 2 * (alive + 1) > len(voters):
        why = f"{state.node} is still running, and forms a majority with the tracker of {survivor}"
        raise ZlbError(f"{why}: start that tracker as before, with --data {survivor}", ExitCode.USAGE)
