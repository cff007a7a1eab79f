"""Opens the bus of every node, with the keys of one state directory.

A machine's identity and grid are files in its state directory. If each service looked them up by itself, one that
forgot `--state-dir` would silently connect as another machine. So `open_bus` is the only place that creates a `Bus`,
and the directory has no default here. Only commands and the public API choose one. For the same reason
this is where a bus gets `upkeep`, so that no service can forget to follow revocations.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from functools import cache
from pathlib import Path

import zmq

from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SEND_QUEUE_MAX
from zlb.drivers.bus import Bus
from zlb.drivers.dns import resolve_now
from zlb.drivers.link_guard import Keys
from zlb.drivers.random_names import draw_node_id
from zlb.membership.grid_files import GRID_FILE
from zlb.membership.grid_membership import GridMembership, find_grid
from zlb.protocols.membership.permissions import Operation, explain_denial

log = logging.getLogger(__name__)


def open_bus(
    me: NodeId,
    state_dir: Path,
    dialled: Iterable[Endpoint] = (),
    listen: Endpoint | None = None,
    publish: Endpoint | None = None,
    *,
    context: zmq.Context[zmq.Socket[bytes]] | None = None,
    queue_max: int = SEND_QUEUE_MAX,
    insecure: bool = False,
    is_tracker: bool = False,
    offers: Operation | None = None,
) -> Bus:
    """Open the bus of a node that listens at `listen`, if anywhere, and will dial these endpoints.

    In a grid the node is called `bus.me` instead of `me`, unless it `is_tracker`: Raft knows those by name.
    A node that must flush its last messages passes a `context` of its own, which is terminated if opening fails.
    With `insecure`, a machine that is in no grid links without keys: never pass it for Python calls or files.
    A service names the operation that it `offers` at `listen`, and gets a warning if other members would refuse it.
    Raise `ZlbError` as `Bus` does, and (USAGE) if an endpoint needs a key that this machine lacks.
    """
    try:
        dialled = tuple(dialled)
        grid = _choose_grid(state_dir, dialled, listen)
        keys = None
        expected: frozenset[str] = frozenset()
        if grid is None:
            require_keys(dialled, None)
        else:
            if listen is not None:
                _warn_if_refused(grid, listen, offers)
                _catch_up(grid)
            keys = _follow_grid(grid, dialled)
            require_keys(dialled, keys)
            if listen is None:
                expected = _await_hosts(grid, dialled)
            if not is_tracker:
                me = grid.name_node(me)
        return Bus(
            me, context or zmq.Context.instance(), listen, publish, keys, queue_max, insecure, expected
        )
    except ZlbError:
        if context is not None:
            context.term()
        raise


def _choose_grid(
    state_dir: Path, dialled: tuple[Endpoint, ...], listen: Endpoint | None
) -> GridMembership | None:
    """Return the grid whose keys the bus uses. One that stays within its process needs none."""
    used = filter(None, (*dialled, listen))
    if all(endpoint.startswith("inproc://") for endpoint in used):
        return None
    grid = find_grid(state_dir)
    if grid is None:
        _warn_if_inaccessible(state_dir)
    return grid


@cache  # once per process
def _warn_if_inaccessible(state_dir: Path) -> None:
    try:
        (state_dir / GRID_FILE).stat()
    except PermissionError:
        log.warning("state directory %s is not accessible: running outside any grid, without keys", state_dir)
    except (FileNotFoundError, NotADirectoryError):  # the usual case outside a grid
        pass


def _warn_if_refused(grid: GridMembership, listen: Endpoint, operation: Operation | None) -> None:
    if operation is None or not endpoints.needs_key(listen):
        return
    if why := explain_denial(grid.role, operation):
        log.warning("other machines will refuse this service, because %s", why)


def _catch_up(grid: GridMembership) -> None:
    """A service must not let in a machine that was revoked while it was down."""
    from zlb.membership.catch_up import catch_up

    catch_up(grid)
    if grid.is_owner:  # earlier releases may have left either of its files incomplete
        grid.unite_revocations()


def _await_hosts(grid: GridMembership, dialled: tuple[Endpoint, ...]) -> frozenset[str]:
    """Return the added hosts that answer. A client's own patience would run out during an SSH login."""
    from zlb.membership.host_routes import find_routes
    from zlb.protocols.membership.admission import fingerprint_of

    routes = find_routes(grid)
    hosts = routes.list_peers()
    return frozenset(fingerprint_of(hosts[one].curve) for one in routes.find_open(dialled) if one in hosts)


def _follow_grid(grid: GridMembership, dialled: tuple[Endpoint, ...]) -> Keys:
    """Return keys that stay current while the bus is open."""
    # loads cryptography, which a machine outside a grid may not need
    from zlb.membership.upkeep import Upkeep

    return Upkeep(grid, dialled, lambda peers: open_bus(draw_node_id("k"), grid.state_dir, peers)).keys


def require_keys(dialled: tuple[Endpoint, ...], keys: Keys | None) -> None:
    """Raise `ZlbError` (USAGE) for an endpoint that a bus with these keys could never dial."""
    try:
        remote = [endpoint for endpoint in dialled if endpoints.needs_key(endpoint)]
    except ValueError as error:
        raise ZlbError(str(error), ExitCode.USAGE) from None
    for endpoint in remote:
        parts = endpoints.parse(endpoint)
        if keys is None and parts.key:
            why = f"only members of its grid can reach {endpoints.shown(endpoint)}: see zlb grid join"
            raise ZlbError(why, ExitCode.USAGE)
        if keys is not None and not is_key_known(endpoint, keys.hosts):
            why = (
                f"the public key of {parts.host} is unknown: write KEY@{parts.address}, "
                "with the key that zlb doctor prints on that machine"
            )
            raise ZlbError(why, ExitCode.USAGE)


def is_key_known(endpoint: Endpoint, hosts: Mapping[str, bytes]) -> bool:
    """Return whether `Bus` can dial it. A host without an address may get one later."""
    parts = endpoints.parse(endpoint)
    if parts.key or parts.host in hosts:
        return True
    where = resolve_now(endpoint)
    return where is None or endpoints.is_local(where) or endpoints.parse(where).host in hosts
