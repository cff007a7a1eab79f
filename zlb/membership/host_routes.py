"""Decides how this process reaches each port of an added host: directly if that works, and else through SSH.

Nodes, files and messages know a host only by its real endpoint. The bus asks `find_detour` where to connect instead,
whenever it dials an endpoint with that host's key. Each question may start a check in a thread, which tries in order:

1. the endpoint itself;
2. the same port on loopback, in case the user forwards it with `ssh -L`;
3. an `SshTunnel`.

Nothing is stored, so a laptop that has moved finds its way by itself. A link that works is not dialled, and costs no
checks. Clients allow a peer about a second to answer, which is less than a login takes, so they first call `find_open`.
"""

import logging
import math
import os
import threading
import time
from collections import defaultdict
from collections.abc import Container, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.core import endpoints, humanize
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint, find_machine
from zlb.core.limits import HOST_ROUTES_MAX
from zlb.drivers.dns import list_own_addresses
from zlb.drivers.spare_threads import try_thread
from zlb.drivers.system.sockets import LOOPBACK
from zlb.membership.added_hosts import HOSTS_FILE, AddedHost, read_current_hosts
from zlb.membership.grid_files import GRID_FILE
from zlb.membership.grid_membership import GridMembership, find_grid
from zlb.membership.keyed_call import proves_key
from zlb.membership.open_ports import find_listening, is_any_listening
from zlb.protocols.membership.admission import fingerprint_of

if TYPE_CHECKING:
    from zlb.membership.ssh_tunnel import SshTunnel

log = logging.getLogger(__name__)

DIRECT_S = 0.4
"""A port that has not accepted a connection by then counts as silent. If SSH fails too, it is dialled anyway."""
HANDSHAKE_S = 5.0
RECHECK_S, RECHECK_S_MAX = 4.0, 30.0
"""The time between two checks of a route that is being dialled. It doubles after each failure."""
FIRST_S = 12.0
"""How long a command waits if it reaches nothing at all."""
LIKELY_S, UNLIKELY_S = 3.0, 0.3
"""How much longer it waits for a further host, depending on whether that is likely to answer."""
NO_ANSWER, NOT_RUNNING = "it does not answer", "its peer is not running"


class RouteState(Enum):
    """What is known of a route. During a later check it keeps the former result."""

    AWAITED = auto()
    """Nothing recent is known, so commands wait for the check."""
    OPEN = auto()
    DOWN = auto()
    """The check has failed, or has outlasted a command's patience."""


@dataclass
class _HostRoute:
    """The way to one endpoint. Times are monotonic, in seconds."""

    state: RouteState = RouteState.AWAITED
    detour: Endpoint | None = None
    tunnel: SshTunnel | None = None
    """The login that `detour` belongs to, if any."""
    why_down: str = NO_ANSWER
    is_likely: bool = False
    """Whether its port has accepted a connection, or was silent at `zlb grid add` too."""
    was_detoured: bool = False
    """Whether the last successful check has found a detour."""
    is_checking: bool = False
    checked_at: float = -math.inf
    pause_s: float = RECHECK_S


class HostRoutes:
    """The routes of one process to the added hosts of one grid, for any thread. Other members have no such hosts."""

    def __init__(self, grid: GridMembership) -> None:
        self._grid = grid
        self._changed = threading.Condition()
        """Guards all fields. It is notified when a check ends."""
        self._version: object = None
        self._hosts: dict[bytes, AddedHost] = {}
        self._routes: dict[tuple[bytes, str], _HostRoute] = {}
        """By key and address."""
        self._tunnels: dict[str, SshTunnel] = {}
        self._logging_in: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)
        """These two are by destination."""

    def list_peers(self) -> dict[Endpoint, AddedHost]:
        """Return the endpoint of each host's peer."""
        with self._changed:
            self._reload()
            learnt = {endpoints.parse(one).key: one for one in self._grid.record.addresses}
            found = {}
            for key, host in self._hosts.items():
                known = [*filter(None, [learnt.get(key), *host.endpoints, host.local])]
                known.sort(key=endpoints.is_local)  # an older record may have the end of a manual tunnel
                if known:
                    found[endpoints.with_key(known[0], key)] = host
            return found

    def list_host_keys(self) -> dict[str, bytes]:
        """Return the key at each name and address of the hosts. A name may resolve only behind the jump host."""
        with self._changed:
            self._reload()
            known = [endpoints.parse(one) for host in self._hosts.values() for one in host.endpoints]
        own = list_own_addresses() if known else []  # such as that of Docker's bridge
        return {parts.host: parts.key for parts in known if parts.host not in own}

    def find_detour(self, endpoint: Endpoint) -> Endpoint | None:
        """Return where to connect instead; None to dial the endpoint itself. It never waits."""
        with self._changed:
            route = self._refresh(endpoint)
            return None if route is None else route.detour

    def find_open(self, wanted: Iterable[Endpoint], has_others: bool = False) -> list[Endpoint]:
        """Return those that belong to added hosts and answer. `has_others` means that the caller can do without.

        A host that is switched off must not hold up every command, so the wait is short once another has answered.
        """
        began = time.monotonic()
        with self._changed:
            routes = {one: route for one in wanted if (route := self._refresh(one))}
            while awaited := [route for route in routes.values() if route.state is RouteState.AWAITED]:
                opened = [route for route in routes.values() if route.state is RouteState.OPEN]
                left_s = _choose_deadline(began, opened, awaited, has_others) - time.monotonic()
                if left_s > 0:
                    self._changed.wait(left_s)
                    continue
                for route in awaited:
                    route.state = RouteState.DOWN
            return [one for one, route in routes.items() if route.state is RouteState.OPEN]

    def is_any_open(self, wanted: Sequence[Endpoint], patience_s: float) -> bool:
        """Return whether any endpoint accepts connections. Only those of added hosts may take over `patience_s`."""
        with self._changed:
            self._reload()
            direct = [one for one in wanted if self._find_host(one) is None]
        if is_any_listening(direct, patience_s):
            return True
        if len(direct) == len(wanted):
            return False
        # The command will ask for the hosts' peers next, and must not wait twice for a host that is off.
        return not set(wanted).isdisjoint(self.find_open([*wanted, *self.list_peers()]))

    def finish_checks(self, keys: Container[bytes]) -> None:
        """Wait for the running checks of the hosts with these keys, including those that `find_open` gave up on."""
        with self._changed:
            routes = [route for (key, _), route in self._routes.items() if key in keys]
            self._changed.wait_for(lambda: not any(route.is_checking for route in routes), RECHECK_S_MAX)

    def uses_ssh(self, host: AddedHost) -> bool:
        with self._changed:
            return any(route.tunnel for (key, _), route in self._routes.items() if key == host.curve)

    def ask_if_ended(self, endpoint: Endpoint) -> bool | None:
        """Ask over SSH whether nothing listens there. Return None if the endpoint is reached directly.

        A firewall may refuse direct connections just as a closed port does.
        """
        with self._changed:
            route = self._refresh(endpoint)
            host = self._find_host(endpoint)
        if host is None or route is None or not route.was_detoured:
            return None
        try:
            return self._try_ssh(host, endpoint)[1] is None
        except OSError:  # it may only be out of reach
            return False

    def list_down(self, answering: Iterable[str] = ()) -> dict[AddedHost, str]:
        """Return the hosts that this process has failed to reach, and why, unless their nodes are `answering`."""
        machines = set(map(find_machine, answering))
        down = {}
        with self._changed:
            for endpoint, host in self.list_peers().items():
                route = self._routes.get((host.curve, endpoints.parse(endpoint).address))
                if route and route.state is RouteState.DOWN and fingerprint_of(host.curve) not in machines:
                    down[host] = route.why_down
        return down

    def _reload(self) -> None:
        """Follow `zlb grid add`, `remove` and `revoke` in other processes."""
        state_dir = self._grid.state_dir
        with suppress(OSError, ZlbError):  # there are no hosts; `Upkeep` reports damage
            files = [(state_dir / name).stat() for name in (HOSTS_FILE, GRID_FILE)]
            version = [(file.st_ino, file.st_mtime_ns, file.st_size) for file in files]
            if version != self._version:
                self._version = version
                self._grid = find_grid(state_dir) or self._grid
                self._hosts = {host.curve: host for host in read_current_hosts(self._grid)}

    def _refresh(self, endpoint: Endpoint) -> _HostRoute | None:
        """Return the route to an endpoint of an added host, and start its check if that is due."""
        self._reload()
        host = self._find_host(endpoint)
        if host is None:
            return None
        name = host.curve, endpoints.parse(endpoint).address
        now = time.monotonic()
        if name not in self._routes and not self._make_room(host, now):
            return None
        route = self._routes.setdefault(name, _HostRoute())
        is_cut = route.tunnel is not None and not route.tunnel.is_open
        if route.is_checking or not (is_cut or now >= route.checked_at + route.pause_s):
            return route
        if is_cut:
            route.detour = route.tunnel = None
        if is_cut or now > route.checked_at + 2 * RECHECK_S_MAX:
            route.state = RouteState.AWAITED
        route.is_likely = host.needs_ssh
        arguments = route, host, endpoints.with_key(endpoint, host.curve)
        route.is_checking = try_thread("zlb-route", self._check, *arguments) is not None
        return route

    def _find_host(self, endpoint: Endpoint) -> AddedHost | None:
        """An endpoint without a key belongs to the host that has its address."""
        if not self._hosts:
            return None
        try:
            parts = endpoints.parse(endpoint)
        except ValueError:  # a relayed one, or a neighbour's nonsense
            return None
        if parts.transport != "tcp" or not parts.port.isdecimal():
            return None
        if parts.key or endpoints.is_local(endpoint):
            return self._hosts.get(parts.key)
        return self._hosts.get(self.list_host_keys().get(parts.host, b""))

    def _make_room(self, host: AddedHost, now: float) -> bool:
        names = [name for name in self._routes if name[0] == host.curve]
        if len(names) < HOST_ROUTES_MAX:
            return True
        for name in names:
            route = self._routes[name]
            if not route.is_checking and now > route.checked_at + 2 * RECHECK_S_MAX:
                del self._routes[name]
                return True
        return False

    # -- in the thread of a check

    def _check(self, route: _HostRoute, host: AddedHost, endpoint: Endpoint) -> None:
        tunnel = None
        why = NOT_RUNNING
        try:
            found = self._try_without_ssh(route, host, endpoint)
            if found is None:
                tunnel, found = self._try_ssh(host, endpoint)
        except OSError as error:
            found = None
            why = f"ssh: {error}"
        with self._changed:
            route.is_checking = False
            route.checked_at = time.monotonic()
            if found is None:
                if route.state is RouteState.DOWN:
                    route.pause_s = min(2 * route.pause_s, RECHECK_S_MAX)
                route.state = RouteState.DOWN
                route.why_down = why
                route.detour = route.tunnel = None
            else:
                route.state = RouteState.OPEN
                route.why_down = NO_ANSWER
                route.pause_s = RECHECK_S
                route.tunnel = tunnel
                route.detour = None if found == endpoint else Endpoint(endpoints.shown(found))
                route.was_detoured = route.detour is not None
            self._changed.notify_all()

    def _try_without_ssh(self, route: _HostRoute, host: AddedHost, endpoint: Endpoint) -> Endpoint | None:
        """An open port is not enough: on another network, the same address is another machine."""
        forwarded = endpoints.with_key(f"tcp://{LOOPBACK}:{endpoints.parse(endpoint).port}", host.curve)
        for candidate in find_listening([*dict.fromkeys((endpoint, forwarded))], DIRECT_S):
            route.is_likely |= candidate == endpoint
            if proves_key(self._grid.curve, candidate, HANDSHAKE_S):
                return candidate
        return None

    def _try_ssh(self, host: AddedHost, endpoint: Endpoint) -> tuple[SshTunnel, Endpoint | None]:
        """Any member can name an endpoint, so only its port is used: the host never connects to a third machine."""
        from zlb.membership.ssh_tunnel import RemotePort, open_tunnel

        port = endpoints.parse(endpoint).port
        target = RemotePort(LOOPBACK, int(port))
        if host.local and any(endpoints.parse(one).port == port for one in host.endpoints):
            local = endpoints.parse(host.local)  # it differs with --listen ADDRESS or --advertise
            target = RemotePort(local.host, int(local.port))
        with self._changed:
            logging_in = self._logging_in[host.destination]
        with logging_in:
            tunnel = self._tunnels.get(host.destination)
            if tunnel is None or not tunnel.is_open:
                tunnel = self._tunnels[host.destination] = open_tunnel(host.destination, target)
        return tunnel, tunnel.open_entrance(target)


def _choose_deadline(
    began: float, opened: list[_HostRoute], awaited: list[_HostRoute], has_others: bool
) -> float:
    if not opened:
        return began + (LIKELY_S if has_others else FIRST_S)
    times = [max(began, route.checked_at) for route in opened]
    if any(route.tunnel for route in opened) or any(route.is_likely for route in awaited):
        return max(times) + max(LIKELY_S, min(times) - began)  # if one login was slow, all are
    return max(times) + UNLIKELY_S


def describe_down(down: dict[AddedHost, str]) -> list[str]:
    """Return a line for each reason."""
    names: dict[str, list[str]] = {}
    for host, why in down.items():
        names.setdefault(why, []).append(host.name)
    lines = []
    for why, group in names.items():
        remedy = "run zlb grid add" if why == NOT_RUNNING else "see zlb doctor"
        lines.append(humanize.text(f"down: {', '.join(group)} ({why}); {remedy}"))
    return lines


def find_routes(grid: GridMembership) -> HostRoutes:
    """Return the routes that all buses of this process share. A forked child has its own threads and logins."""
    return _ROUTES.setdefault((os.getpid(), grid.state_dir.absolute()), HostRoutes(grid))


def get_routes(state_dir: Path) -> HostRoutes | None:
    """Return None unless this process has used a grid there."""
    return _ROUTES.get((os.getpid(), state_dir.absolute()))


def list_down_hosts(state_dir: Path, answering: Iterable[str] = ()) -> dict[AddedHost, str]:
    """Like `HostRoutes.list_down`, but also outside a grid."""
    routes = get_routes(state_dir)
    return {} if routes is None else routes.list_down(answering)


def warn_of_down_hosts(state_dir: Path, answering: Iterable[str] = ()) -> None:
    """Tell the user of a starting job, once per process and host."""
    down = list_down_hosts(state_dir, answering)
    for line in describe_down({host: why for host, why in down.items() if host.curve not in _REPORTED}):
        log.warning("%s", line)
    _REPORTED.update(host.curve for host in down)


_ROUTES: dict[tuple[int, Path], HostRoutes] = {}
_REPORTED: set[bytes] = set()
