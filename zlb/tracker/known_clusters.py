"""`trackers.json`: the clusters of trackers that a state directory has met, and where their members listen.

Trackers record their own cluster. In a grid, peers and clients also record the cluster that answers them. The file is
only a hint: each link checks the tracker's key, role and cluster. So a file that cannot be used costs a warning.
"""

from collections.abc import Callable, Iterable
from pathlib import Path

from msgspec import Struct
from msgspec.structs import replace

from zlb.core import endpoints
from zlb.core.errors import ZlbError
from zlb.core.formats import TRACKER_LIST
from zlb.core.ids import Endpoint
from zlb.core.limits import CLUSTERS_KEPT_MAX
from zlb.log_once import log_once
from zlb.membership.grid_files import change_record, read_record
from zlb.membership.grid_membership import GridMembership
from zlb.tracker.older.clusters import list_contacted_trackers

UNSAVED = "this machine cannot remember its trackers"

FILE = "trackers.json"
FORMAT = TRACKER_LIST


class KnownCluster(Struct, frozen=True):
    """A cluster as it last described itself."""

    grid: str
    """See `identify_grid`."""
    history: str
    """See `ClusterIdentity`. It is empty if only an earlier release has met the cluster."""
    members: tuple[Endpoint, ...]
    data: str = ""
    """The data directory of the member that this state directory has run, if any."""

    def __post_init__(self) -> None:
        for member in self.members:
            endpoints.parse(member)

    def continues(self, cluster_id: str) -> bool:
        """Return whether it is the cluster with that id, or was restored from it."""
        return bool(cluster_id) and cluster_id in self.history.split(".")

    @property
    def id(self) -> str:
        return self.history.rpartition(".")[2]


class ClustersRecord(Struct):
    """The content of the file, in the order in which the clusters were first met."""

    clusters: list[KnownCluster]


def read_clusters(state_dir: Path, grid_id: str) -> list[KnownCluster]:
    """Return the known clusters of one grid."""
    try:
        record = read_record(state_dir / FILE, ClustersRecord, FORMAT)
    except ZlbError as error:
        log_once(f"{UNSAVED}: {error}")
        return []
    if record is not None:
        return [cluster for cluster in record.clusters if cluster.grid == grid_id]
    members = select_keyed(list_contacted_trackers(state_dir)) if grid_id else ()
    return [KnownCluster(grid_id, "", members)] if members else []


def list_grid_clusters(grid: GridMembership) -> list[KnownCluster]:
    """Return the clusters that serve the whole grid, without their revoked members."""
    clusters = read_clusters(grid.state_dir, grid.id)
    if not clusters:
        return []
    rules = grid.make_keys().rules
    usable = []
    for cluster in clusters:
        keyed = select_keyed(cluster.members)
        members = tuple(member for member in keyed if not rules.is_revoked(endpoints.parse(member).key))
        if members:
            usable.append(replace(cluster, members=members))
    return usable


def list_dissolved(grid: GridMembership) -> list[str]:
    """Return the ids of the grid's clusters whose members have all been revoked, as by `zlb grid remove`."""
    usable = {cluster.id for cluster in list_grid_clusters(grid)}
    shared = [
        cluster.id for cluster in read_clusters(grid.state_dir, grid.id) if select_keyed(cluster.members)
    ]
    return [cluster_id for cluster_id in shared if cluster_id and cluster_id not in usable]


def select_keyed(members: Iterable[str]) -> tuple[Endpoint, ...]:
    """Return the endpoints that name a machine's key. Any other may lead to a stranger by now."""
    return tuple(member for member in _select_valid(members) if endpoints.parse(member).key)


class ClusterRecorder:
    """A writer of what one process hears about its cluster. It touches the disk only when that changes.

    A tracker names its `data` directory. Other processes record only members with keys.
    """

    def __init__(self, state_dir: Path, grid_id: str, data: Path | None = None) -> None:
        self._state_dir = state_dir
        self._grid_id = grid_id
        self._data = "" if data is None else str(data.absolute())
        self._last: tuple[str, tuple[str, ...]] | None = None

    def record(self, history: str, members: tuple[str, ...]) -> None:
        if self._last == (history, members):
            return
        self._last = history, members
        usable = _select_valid(members) if self._data else select_keyed(members)
        if not (history and usable):
            return
        cluster = KnownCluster(self._grid_id, history, tuple(sorted(usable)), self._data)
        known = read_clusters(self._state_dir, self._grid_id)
        if _merge(known, cluster) != known:
            _change_clusters(self._state_dir, lambda clusters: _merge(clusters, cluster))


def _merge(clusters: list[KnownCluster], new: KnownCluster) -> list[KnownCluster]:
    """Put `new` in the place of the clusters that it replaces, or else last."""
    if any(old.continues(new.id) and old.id != new.id for old in clusters):
        return clusters  # a leftover of the cluster from before a restore
    replaced = [old for old in clusters if _replaces(new, old)]
    for old in replaced:
        if old.history == new.history:
            new = replace(new, data=new.data or old.data)
    position = clusters.index(replaced[0]) if replaced else len(clusters)
    kept = [old for old in clusters if old not in replaced]
    kept.insert(position, new)
    return kept[-CLUSTERS_KEPT_MAX:]


def _replaces(new: KnownCluster, old: KnownCluster) -> bool:
    """A cluster is gone once another has most of its endpoints. One member that has lost its disk is not enough."""
    taken = set(old.members).intersection(new.members)
    return new.continues(old.id) or (old.grid == new.grid and 2 * len(taken) > len(old.members))


def _change_clusters(state_dir: Path, step: Callable[[list[KnownCluster]], list[KnownCluster]]) -> None:
    def change(found: ClustersRecord | None) -> ClustersRecord:
        return ClustersRecord(step(found.clusters if found else []))

    try:
        change_record(state_dir / FILE, ClustersRecord, change, FORMAT)
    except ZlbError as error:
        log_once(f"{UNSAVED}: {error}")


def _select_valid(members: Iterable[str]) -> list[Endpoint]:
    valid = []
    for member in members:
        try:
            endpoints.parse(member)
        except ValueError:  # it comes from the network, and nobody could dial it
            continue
        valid.append(Endpoint(member))
    return valid
