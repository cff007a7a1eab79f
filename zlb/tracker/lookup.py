"""Finds the trackers, for all commands, the Python API, the dashboard and peers. The first source that has any wins:

1. `named`: those that the user has named.
2. `running`: those of this state directory that run on this machine.
3. `grid`: the grid's cluster, as this machine remembers it or as its peers name it.
4. `default`: the default port. Any account may listen there, so searches and peers never use it unless it is named.

The result lists the members of one cluster, so that any majority is enough. Imports are late because a search on this
machine also asks, and must not pay for ZeroMQ or cryptography.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NamedTuple

from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.drivers.running_nodes import RunningNode, list_running
from zlb.log_once import log_once
from zlb.membership.own_nodes import find_own_nodes, identify_grid

if TYPE_CHECKING:
    from zlb.membership.grid_membership import GridMembership

SEVERAL = "there are several clusters of trackers: using {}; --tracker names another"

Endpoints = tuple[Endpoint, ...]
KNOCK_S = 1.0
"""How long a tracker may take to accept a connection before others are looked for."""


class FoundTrackers(NamedTuple):
    """The members of one cluster, and how they were found."""

    endpoints: Endpoints
    source: Literal["named", "running", "grid", "default"]

    @property
    def own(self) -> Endpoints:
        """The endpoints, unless they may be another account's."""
        return () if self.source == "default" else self.endpoints

    @property
    def is_local(self) -> bool:
        return all(map(endpoints.is_local, self.endpoints))

    def find_running(self, state_dir: Path) -> Endpoints:
        """Return the endpoints if they were named, or if one of them listens."""
        is_certain = self.source in ("named", "running")
        return self.endpoints if is_certain or listens(state_dir, self.endpoints) else ()


def find_trackers(state_dir: Path, named: Endpoints = ()) -> FoundTrackers:
    """Return the trackers that a command means. Raise `ZlbError` if the grid's files are damaged."""
    if named:
        return FoundTrackers(_replace_silent(state_dir, named), "named")
    nodes = find_own_nodes(state_dir)
    grid = _find_grid(state_dir)
    if running := _choose_running(nodes, grid):
        return FoundTrackers(running, "running")
    if grid is not None and (members := _find_grid_trackers(grid)):
        return FoundTrackers(members, "grid")
    skipped = [node for node in list_running(state_dir) if node not in nodes]
    if any(map(_has_default_port, skipped)):
        return FoundTrackers((), "default")
    return FoundTrackers((endpoints.DEFAULT_TRACKER,), "default")


def recall_trackers(nodes: Sequence[RunningNode], grid: GridMembership | None) -> Endpoints:
    """The same for a running peer, which sees `nodes`. It asks no other peer, because its links name their trackers."""
    running = _choose_running(nodes, grid)
    if running or grid is None:
        return running
    return _choose_remembered(grid)


def find_shared_trackers(grid: GridMembership) -> Endpoints:
    """Return the cluster that other members use. Unlike `find_trackers`, this skips one that listens on loopback."""
    public = [node for node in find_own_nodes(grid.state_dir) if endpoints.needs_key(node.endpoint)]
    return _choose_running(public, grid) or _find_grid_trackers(grid)


def locate_cluster(state_dir: Path, cluster_id: str) -> Endpoints:
    """Return the present members of the cluster with that id, as far as this machine knows them."""
    running = [node for node in find_own_nodes(state_dir) if cluster_id and node.cluster == cluster_id]
    return _list_members(cluster_id, running, _find_grid(state_dir))


def listens(state_dir: Path, trackers: Endpoints) -> bool:
    """Return whether any of them accepts a connection, directly or through SSH."""
    from zlb.membership.open_ports import is_any_listening

    grid = _find_grid(state_dir)
    if grid is None:
        return is_any_listening(trackers, KNOCK_S)
    from zlb.membership.host_routes import find_routes

    return find_routes(grid).is_any_open(trackers, KNOCK_S)


def _find_grid(state_dir: Path) -> GridMembership | None:
    if not identify_grid(state_dir):
        return None
    from zlb.membership.grid_membership import find_grid

    return find_grid(state_dir)


def _choose_running(nodes: Sequence[RunningNode], grid: GridMembership | None) -> Endpoints:
    """Of several clusters, choose the one with most members, and then the one at the default port."""
    clusters: dict[str, list[RunningNode]] = {}
    for node in nodes:
        if node.kind == "tracker" and node.endpoint:
            clusters.setdefault(node.cluster, []).append(node)
    unfounded = clusters.pop("", [])
    if not clusters:
        remembered = _choose_remembered(grid) if unfounded and grid is not None else ()
        return remembered or tuple(node.endpoint for node in unfounded)
    members = {cluster: _list_members(cluster, running, grid) for cluster, running in clusters.items()}

    def rank(cluster: str) -> tuple[int, bool]:
        return len(members[cluster]), any(map(_has_default_port, clusters[cluster]))

    chosen = max(clusters, key=rank)
    if len(clusters) > 1 or (grid is not None and _has_other_cluster(grid, chosen)):
        log_once(SEVERAL.format(show(members[chosen])))
    return members[chosen]


def _has_other_cluster(grid: GridMembership, cluster_id: str) -> bool:
    from zlb.tracker.known_clusters import list_grid_clusters

    clusters = list_grid_clusters(grid)
    return bool(clusters) and not any(cluster.continues(cluster_id) for cluster in clusters)


def _list_members(cluster_id: str, running: Sequence[RunningNode], grid: GridMembership | None) -> Endpoints:
    """Return the `running` members of a cluster, and then its remembered members on other machines."""
    members = [node.endpoint for node in running]
    if grid is None:
        return tuple(members)
    from zlb.tracker.known_clusters import list_grid_clusters

    local_keys = {endpoints.parse(member).key for member in members}
    for cluster in list_grid_clusters(grid):
        if cluster.continues(cluster_id):
            members += [member for member in cluster.members if endpoints.parse(member).key not in local_keys]
    return tuple(members)


def _choose_remembered(grid: GridMembership) -> Endpoints:
    """Of several clusters, choose the oldest that listens."""
    from zlb.tracker.known_clusters import list_grid_clusters

    clusters = [cluster.members for cluster in list_grid_clusters(grid)]
    if len(clusters) > 1:
        clusters = [members for members in clusters if listens(grid.state_dir, members)] or clusters[:1]
    if len(clusters) > 1:
        log_once(SEVERAL.format(show(clusters[0])))
    return clusters[0] if clusters else ()


def _find_grid_trackers(grid: GridMembership) -> Endpoints:
    from zlb.membership.catch_up import catch_up_client
    from zlb.tracker.ask_peers import ask_for_trackers

    remembered = _choose_remembered(grid)
    if remembered:  # a revoked tracker's successor may listen at its address
        catch_up_client(grid, remembered)
        remembered = _choose_remembered(grid)
    if remembered and listens(grid.state_dir, remembered):
        return remembered
    return ask_for_trackers(grid, has_trackers=bool(remembered)) or remembered


def _replace_silent(state_dir: Path, named: Endpoints) -> Endpoints:
    """If the named members of a known cluster are all down, return its other members."""
    from zlb.tracker.known_clusters import read_clusters

    for cluster in reversed(read_clusters(state_dir, identify_grid(state_dir))):
        if len(cluster.members) <= len(named):
            continue
        if not resolve_addresses(named) <= resolve_addresses(cluster.members) or listens(state_dir, named):
            continue
        if members := locate_cluster(state_dir, cluster.id):
            log_once(f"no tracker listens at {show(named)}: asking the other members of its cluster")
            return members
    return named


def resolve_addresses(trackers: Endpoints) -> set[str]:
    """Return the endpoints without keys and host names, so that two spellings compare equal."""
    from zlb.drivers.dns import resolve_now

    return {endpoints.shown(resolve_now(tracker) or tracker) for tracker in trackers}


def _has_default_port(node: RunningNode) -> bool:
    return endpoints.shown(node.endpoint) == endpoints.DEFAULT_TRACKER


def show(trackers: Endpoints) -> str:
    return ", ".join(map(endpoints.shown, trackers))
