"""Where a `zlb.Grid` is: what its user named, else the grid that the commands would use, else this machine."""

import logging
import os
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from zlb.core.ids import Endpoint

if TYPE_CHECKING:
    from zlb.drivers.devices.choice import HashChoice
    from zlb.kernels.devices.description import DeviceInfo

log = logging.getLogger(__name__)
GRID_FILE = "grid.json"
"""In the state directory of a machine that belongs to a grid."""
_VARIABLES = "ZLB_TRACKERS", "ZLB_PEERS"


class GridTarget(NamedTuple):
    """At `trackers`, on `peers`, or in this process on `slots` threads. `is_named`: the user has said so."""

    state_dir: Path
    slots: int
    peers: tuple[Endpoint, ...] = ()
    trackers: tuple[Endpoint, ...] = ()
    is_named: bool = False
    engine: object = None
    """Runs what would run in this process."""
    follows_grid: bool = False
    """Whether `peers` were found through this machine's grid."""
    hash_on: HashChoice | None = None
    """The devices on which this process hashes; None for the CPU alone."""
    gpu_option: str = ""
    """How the user would ask for the GPUs, if the CPU hashes only by default."""

    @property
    def devices(self) -> tuple[DeviceInfo, ...]:
        return () if self.hash_on is None else self.hash_on.devices

    @property
    def endpoints(self) -> tuple[Endpoint, ...]:
        """Where others listen; none if it is this machine."""
        return self.trackers or self.peers

    def relocate(self) -> GridTarget:
        """Look for the grid again: a program may outlive the peers through which it found it."""
        if not self.follows_grid:
            return self
        from zlb.membership.addresses import locate_peers
        from zlb.membership.grid_membership import find_grid

        grid = find_grid(self.state_dir)
        return self._replace(peers=(grid and locate_peers(grid)) or self.peers)


def find_target(named: tuple[Endpoint, ...], state_dir: Path, slots: int) -> GridTarget:
    """Find out who listens at the endpoints that were `named`; without any, look where the commands do."""
    if named:
        from zlb.membership.peer_status import survey

        trackers = tuple(one.endpoint for one in survey(named, state_dir, only_who=True) if one.is_tracker)
        return GridTarget(state_dir, slots, () if trackers else named, trackers, is_named=True)
    trackers, peers = map(_read_variable, _VARIABLES)
    if not (trackers or peers):
        peers = find_grid_peers(state_dir)
        return GridTarget(state_dir, slots, peers, follows_grid=bool(peers))
    return GridTarget(state_dir, slots, () if trackers else peers, trackers)


def find_grid_peers(state_dir: Path) -> tuple[Endpoint, ...]:
    """Return the peers on which jobs of this machine may run; none if it is in no grid."""
    if not os.path.exists(state_dir / GRID_FILE):  # False also if the user may not enter it
        return ()
    from zlb.membership.addresses import locate_peers  # with sockets and keys, which take long to load
    from zlb.membership.grid_membership import find_grid
    from zlb.protocols.membership.permissions import Operation, explain_denial

    grid = find_grid(state_dir)
    if grid is None:
        return ()
    if why := explain_denial(grid.role, Operation.SUBMIT):
        log.warning("jobs run on this machine only, because %s", why)
    return locate_peers(grid)


def may_find_grid(state_dir: Path) -> bool:
    """Return False if `find_target` would surely choose this machine. It loads nothing and asks nobody."""
    return any(map(os.environ.get, _VARIABLES)) or os.path.exists(state_dir / GRID_FILE)


def _read_variable(name: str) -> tuple[Endpoint, ...]:
    if name not in os.environ:
        return ()
    from zlb.core import endpoints

    port = endpoints.TRACKER_PORT if name == "ZLB_TRACKERS" else endpoints.PEER_PORT
    return tuple(endpoints.read(text, port) for text in endpoints.split(os.environ[name]))


def parse_endpoint(text: object, is_peer: bool = False) -> Endpoint:
    """Return an endpoint; raise `ValueError` if it is none."""
    from zlb.core import endpoints

    if not isinstance(text, str):
        raise ValueError(f"a peer must be an endpoint like tcp://host:7001, not {text!r}")
    return endpoints.read(text, endpoints.PEER_PORT if is_peer else None)
