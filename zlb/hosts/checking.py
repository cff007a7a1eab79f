"""Finds out which added hosts this machine reaches, and asks the others over SSH why it does not."""

import time
from collections.abc import Collection

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import find_machine
from zlb.hosts.dialogue import HostDone, HostOrder, name_folder, name_grid
from zlb.hosts.visits import HostVisit, OnStep, run_step, visit_hosts
from zlb.membership.added_hosts import AddedHost
from zlb.membership.addresses import list_all_endpoints
from zlb.membership.grid_membership import GridMembership, find_grid
from zlb.membership.host_routes import NO_ANSWER, find_routes
from zlb.membership.watch_grid import CONNECT_S, watch_grid
from zlb.protocols.membership.admission import fingerprint_of

POLL_S = 0.1
NEEDS_QUIET_LOGIN = (
    "ssh must log in without a prompt: use a key, or keep a master connection open (ControlPersist)"
)


def find_silent(
    grid: GridMembership, hosts: Collection[AddedHost], patience_s: float
) -> dict[AddedHost, str]:
    """Return the hosts whose peers answer neither directly, through SSH nor through a relay, and why."""
    missing = {fingerprint_of(host.curve): host for host in hosts}
    if not missing:
        return {}
    grid = find_grid(grid.state_dir) or grid
    routes = find_routes(grid)
    peers = dict.fromkeys((*grid.peers, *routes.list_peers(), *list_all_endpoints(grid.record)))
    with watch_grid(tuple(peers), grid.state_dir) as watch:
        deadline = time.monotonic() + patience_s
        while missing and time.monotonic() < deadline:
            time.sleep(POLL_S)
            for peer in watch.list_peers():
                missing.pop(find_machine(peer.node), None)
    down = routes.list_down()
    return {host: down.get(host, NO_ANSWER) for host in missing.values()}


def find_down(grid: GridMembership) -> dict[AddedHost, str]:
    """Check all added hosts. Raise `ZlbError`."""
    routes = find_routes(grid)
    routes.find_open(routes.list_peers())
    return find_silent(grid, routes.list_down(), CONNECT_S)


def diagnose(
    grid: GridMembership, silent: dict[AddedHost, str], on_step: OnStep
) -> dict[AddedHost, ZlbError]:
    """Log in again, and see whether each peer has outlived the session that started it."""
    key = grid.record.grid
    with visit_hosts([host.destination for host in silent], on_step) as visits:
        hosts = dict(zip(visits, silent, strict=True))

        def check(visit: HostVisit) -> None:
            visit.say("checking why its peer does not answer")
            visit.session.send(HostOrder("check", name_grid(key), name_folder(key, hosts[visit])))
            visit.session.receive(HostDone)

        run_step(visits, check)
    errors = {}
    for visit, host in hosts.items():
        why = f"its peer runs, but answers neither at its port nor through SSH ({silent[host]}). {NEEDS_QUIET_LOGIN}"
        if visit.report.error is not None:
            why = str(visit.report.error)
        elif visit.report.host != host.host:
            why = f"ssh now leads to {visit.report.host}, not to {host.host}: name one fixed host"
        errors[host] = ZlbError(why, ExitCode.UNREACHABLE)
    return errors
