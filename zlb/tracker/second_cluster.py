"""Keeps a tracker without options from founding a cluster beside one that its state directory knows.

The new cluster would be empty, and commands would report that the jobs of the other one do not exist.
"""

from pathlib import Path

from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.running_nodes import list_running
from zlb.membership.grid_membership import find_grid
from zlb.membership.own_nodes import identify_grid, select_own
from zlb.tracker.ask_peers import ask_for_trackers
from zlb.tracker.known_clusters import KnownCluster, list_grid_clusters, read_clusters
from zlb.tracker.lookup import Endpoints, show
from zlb.tracker.older.clusters import is_from_demo
from zlb.tracker.raft_store import RaftStorage


def refuse_second_cluster(state_dir: Path) -> None:
    """Raise `ZlbError` (USAGE) if a cluster is known, whether it runs or not."""
    grid_id = identify_grid(state_dir)
    grid = find_grid(state_dir)
    own = [cluster for cluster in read_clusters(state_dir, grid_id) if cluster.data]
    own = [cluster for cluster in own if not is_from_demo(cluster.data, cluster.members)]
    shared = [] if grid is None else list_grid_clusters(grid)
    for cluster in (*own, *shared):
        if not _is_lost(cluster):
            raise _refuse(cluster.members, cluster.data)
    running = [node for node in list_running(state_dir) if node.kind == "tracker" and node.endpoint]
    members = tuple(node.endpoint for node in select_own(running, grid_id))
    if grid is not None and not (members or own):
        members = ask_for_trackers(grid, has_trackers=False)
    if members:
        raise _refuse(members, "")


def _is_lost(cluster: KnownCluster) -> bool:
    """Return whether its only member was ours, and has lost its log."""
    return len(cluster.members) == 1 and bool(cluster.data) and not RaftStorage.is_at(Path(cluster.data))


def _refuse(members: Endpoints, data: str) -> ZlbError:
    remedy = "To join it, give --data DIR and its members in --cluster"
    if data and RaftStorage.is_at(Path(data)):
        remedy = f"To restart a member, give its former options, such as --data {data}"
    why = f"this machine knows a cluster of trackers at {show(members)}, and does not found a second one"
    return ZlbError(f"{why}. {remedy}. --bootstrap founds a new cluster anyway", ExitCode.USAGE)
