"""Opens the bus of every node, with the keys of one state directory.

A machine's identity and grid are files in its state directory. If each service looked them up by itself, one that
forgot `--state-dir` would silently connect as another machine. So `open_bus` is the only place that creates a `Bus`,
and the directory has no default here. Only commands and the public API choose one. For the same reason
this is where a bus gets `upkeep`, so that no service can forget to follow revocations.
"""

import logging
import threading
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

import zmq

from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SEND_QUEUE_MAX
from zlb.drivers.bus.bus import Bus
from zlb.drivers.bus.link_guard import Keys
from zlb.drivers.bus.link_setup import CONNECT_S, WATCHES_MAX
from zlb.drivers.curve import find_local_secret
from zlb.drivers.dns import resolve_all, resolve_now
from zlb.drivers.random_names import draw_node_id
from zlb.log_once import log_once
from zlb.membership.grid_files import GRID_FILE
from zlb.membership.grid_membership import GridMembership, find_grid
from zlb.membership.open_ports import is_any_listening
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
    is_tracker: bool = False,
    dials_peers: bool = False,
    offers: Operation | None = None,
    on_problem: Callable[[str], object] = log_once,
    admits_accounts: bool = False,
    admits_volunteers: bool = False,
    refresh_keys: Callable[[Keys], None] | None = None,
) -> Bus:
    """Open the bus of a node that listens at `listen`, if anywhere, and will dial these endpoints.

    In a grid the node is called `bus.me` instead of `me`, unless it `is_tracker`: Raft knows those by name.
    A node that must flush its last messages passes a `context` of its own, which is terminated if opening fails.
    If it `dials_peers`, a host name that leads to a volunteer of another name gets a warning instead of a refusal.
    A service names the operation that it `offers` at `listen`, and gets a warning if other members would refuse it.
    `on_problem` is told why an endpoint cannot be reached, also later and in other threads.
    See `Bus` for `admits_accounts`, and `Keys` for `admits_volunteers`.
    The bus calls `refresh_keys` in place of `Keys.refresh`.
    Raise `ZlbError` as `Bus` does, and (USAGE) if an endpoint needs a key that this machine lacks.
    """
    try:
        dialled = tuple(dialled)
        grid = _choose_grid(state_dir, dialled, listen)
        keys = secret = None
        expected: frozenset[str] = frozenset()
        if grid is None:
            require_keys(dialled, None)
            _report_missing_membership(dialled, on_problem)
            secret = find_local_secret(state_dir)
        else:
            from zlb.membership.catch_up import catch_up_client, catch_up_service

            if listen is not None:
                _warn_if_refused(grid, listen, offers)
                catch_up_service(grid)
            elif _list_keyed(dialled):
                catch_up_client(grid, dialled)
            keys = _follow_grid(grid, dialled, on_problem, dials_peers)
            keys = keys._replace(admits_volunteers=admits_volunteers)
            if refresh_keys is not None:
                keys = keys._replace(refresh=partial(refresh_keys, keys))
            require_keys(dialled, keys)
            if listen is None:
                expected = _await_hosts(grid, dialled)
            if not is_tracker:
                me = grid.name_node(me)
        bus = Bus(
            me,
            context,
            listen,
            publish,
            keys,
            queue_max,
            expected,
            admits_accounts,
            secret,
        )
        if listen is None and keys is not None:
            _connect_first(bus, keys, dialled)
        return bus
    except ZlbError:
        if context is not None:
            context.term()
        raise


def _connect_first(bus: Bus, keys: Keys, dialled: tuple[Endpoint, ...]) -> None:
    """Keep handshakes out of a client's time limits. One that has a local node or a tunnel starts at once."""
    local = [endpoint for endpoint in dialled if endpoints.is_local(endpoint)]
    remote = [endpoint for endpoint in dialled if endpoint not in local]
    if keys.names is None or not remote or any(map(keys.find_detour, remote)):
        return
    if is_any_listening(local, CONNECT_S):
        return
    wrong = bus.connect(remote[:WATCHES_MAX])
    for endpoint in wrong:
        keys.names.on_wrong_key(endpoint)
    if len(wrong) == len(remote):
        bus.connect(wrong)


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


def _warn_if_inaccessible(state_dir: Path) -> None:
    try:
        (state_dir / GRID_FILE).stat()
    except PermissionError:
        log_once(f"state directory {state_dir} is not accessible: running outside any grid, without keys")
    except FileNotFoundError, NotADirectoryError:  # the usual case outside a grid
        pass


def _warn_if_refused(grid: GridMembership, listen: Endpoint, operation: Operation | None) -> None:
    if operation is None or not endpoints.needs_key(listen):
        return
    if why := explain_denial(grid.role, operation):
        log.warning("other machines will refuse this service, because %s", why)


def _await_hosts(grid: GridMembership, dialled: tuple[Endpoint, ...]) -> frozenset[str]:
    """Return the added hosts that answer. A client's own patience would run out during an SSH login."""
    from zlb.membership.host_routes import find_routes
    from zlb.protocols.membership.admission import fingerprint_of

    routes = find_routes(grid)
    hosts = routes.list_peers()
    return frozenset(fingerprint_of(hosts[one].curve) for one in routes.find_open(dialled) if one in hosts)


def _follow_grid(
    grid: GridMembership,
    dialled: tuple[Endpoint, ...],
    on_problem: Callable[[str], object],
    dials_peers: bool,
) -> Keys:
    """Return keys that stay current while the bus is open."""
    # loads cryptography, which a machine outside a grid may not need
    from zlb.membership.named_endpoints import NamedEndpoints
    from zlb.membership.upkeep import Upkeep

    upkeep = Upkeep(grid, dialled, lambda peers: open_bus(draw_node_id("k"), grid.state_dir, peers))
    return upkeep.keys._replace(names=NamedEndpoints(grid.state_dir, on_problem, dials_peers))


def _list_keyed(dialled: tuple[Endpoint, ...]) -> list[Endpoint]:
    try:
        return [endpoint for endpoint in dialled if endpoints.needs_key(endpoint)]
    except ValueError as error:
        raise ZlbError(str(error), ExitCode.USAGE) from None


def require_keys(dialled: tuple[Endpoint, ...], keys: Keys | None) -> None:
    """Look up the keys that are missing. Raise `ZlbError` (USAGE) if the bus could never dial these endpoints."""
    keyed = _list_keyed(dialled)
    if keys is not None:
        if keys.names is not None:
            keys.names.require(dialled)
        return
    for endpoint in keyed:
        if endpoints.parse(endpoint).key:
            why = f"only members of its grid can reach {endpoints.shown(endpoint)}: see zlb grid join"
            raise ZlbError(why, ExitCode.USAGE)


def expand_trackers(bus: Bus, trackers: Iterable[Endpoint]) -> tuple[Endpoint, ...]:
    """A host name with several addresses stands for several trackers, unless it is the name of one member."""
    names = bus.keys.names if bus.keys else None
    expanded: list[Endpoint] = []
    for tracker in trackers:
        if names is not None and names.is_member(tracker):
            expanded.append(tracker)
        else:
            expanded += resolve_all([tracker])
    return tuple(dict.fromkeys(expanded))


def _report_missing_membership(dialled: tuple[Endpoint, ...], on_problem: Callable[[str], object]) -> None:
    """A grid's nodes cannot answer a machine without keys, not even to refuse it. So look at them, in threads."""
    remedy = "ask the grid's owner for an invitation (zlb grid invite), and run zlb grid join"

    def check(endpoint: Endpoint) -> None:
        where = resolve_now(endpoint)
        if where is None:
            host = endpoints.parse(endpoint).host
            on_problem(f"the name {host} is unknown to DNS, and this machine is not in a grid")
        elif not endpoints.is_local(where):  # the bus explains those itself
            on_problem(
                f"only members of a grid can reach {endpoint}, and this machine is not in one: {remedy}"
            )

    for endpoint in filter(endpoints.needs_key, dialled):
        threading.Thread(target=check, args=(endpoint,), name="membership check", daemon=True).start()
