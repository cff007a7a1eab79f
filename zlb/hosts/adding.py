"""`zlb grid add` on the owner's machine: installs, admits and introduces the hosts, and checks the result."""

from __future__ import annotations

import hashlib
import sysconfig
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from msgspec.structs import replace

from zlb.core import endpoints
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint, find_machine
from zlb.hosts import dialogue
from zlb.hosts.dialogue import AgentReady, FileWanted, GridTerms, HostOrder, HostStarted, PeerAddresses
from zlb.hosts.packages import WheelSupply, list_own_versions
from zlb.hosts.reach import remember_peer
from zlb.hosts.ssh import require_ssh
from zlb.hosts.visits import HostReport, HostVisit, OnStep, run_step, visit_hosts
from zlb.hosts.wheel import build_wheel
from zlb.membership import grid_owner
from zlb.membership.added_hosts import AddedHost, forget_host, read_hosts, store_host
from zlb.membership.addresses import list_all_endpoints, list_own_endpoints
from zlb.membership.grid_membership import GridMembership, find_grid, leave_grid
from zlb.membership.member_list import find_grid_key
from zlb.membership.watch_grid import watch_grid
from zlb.protocols.membership.admission import fingerprint_of

APPEAR_S = 20.0
"""How long a started peer may take to appear in the grid. One behind a firewall first has to dial a relay."""
POLL_S = 0.1


class PeerWishes(NamedTuple):
    """What the user asks of the hosts and their peers. None keeps a host's former value."""

    options: tuple[str, ...] | None = None
    advertise: str = ""
    """The value of --advertise among them."""
    packages: tuple[str, ...] | None = None
    install_dir: str | None = None


def add_hosts(
    state_dir: Path, listen: Endpoint, destinations: Sequence[str], wishes: PeerWishes, on_step: OnStep
) -> list[HostReport]:
    """Add, repair or upgrade hosts. Raise `ZlbError` only for what concerns all of them.

    Without a grid, create one, in which a later peer of this machine uses `listen`.
    """
    require_ssh()
    existing = find_grid(state_dir)
    grid = existing or grid_owner.create_grid(state_dir, listen, None, None, is_open=False)
    try:
        find_grid_key(state_dir)
        with tempfile.TemporaryDirectory(prefix="zlb-wheels-") as downloads:
            addition = HostAddition(grid, wishes, Path(downloads))
            with visit_hosts(destinations, on_step) as visits:
                run_step(visits, addition.set_up)
                run_step(visits, addition.finish)
        addition.check_peers(visits)  # after the logout, which ends all of a user's processes on some systems
    finally:
        if existing is None and not read_hosts(grid):
            leave_grid(state_dir)
    return [visit.report for visit in visits]


class HostAddition:
    """One `zlb grid add`. `set_up` and `finish` run in a thread per host, and share files that have locks."""

    def __init__(self, grid: GridMembership, wishes: PeerWishes, downloads: Path) -> None:
        self._grid = grid
        self._advertise = wishes.advertise
        self._terms = _make_terms(grid, wishes.options)
        wheel = build_wheel()
        self._order = HostOrder(
            "add",
            dialogue.name_grid(grid.record.grid),
            digest=hashlib.sha256(wheel.content).hexdigest(),
            python=sysconfig.get_python_version(),
            requires_python=wheel.requires_python,
            requirements=wheel.requirements,
            versions=list_own_versions(),
            packages=wishes.packages,
            install_dir=wishes.install_dir,
        )
        self._supply = WheelSupply(downloads, wheel, self._order.versions)
        self._folders = {
            one.destination: dialogue.name_folder(grid.record.grid, one) for one in read_hosts(grid)
        }
        self._added: dict[HostVisit, AddedHost] = {}

    def set_up(self, visit: HostVisit) -> None:
        self._install(visit)
        host = self._admit_and_start(visit)
        self._added[visit] = host
        self._record(visit, host)
        remember_peer(self._grid, host.endpoints, _list_tunnels(host))
        # Now as well as at the end, in case the user gives up on a slower host.
        visit.session.send(self._list_addresses())
        visit.say("its peer runs")

    def finish(self, visit: HostVisit) -> None:
        """Tell a host of all others, so that they find each other without this machine."""
        visit.session.send(self._list_addresses())
        visit.session.end_input()
        visit.session.receive(dialogue.HostDone)

    def check_peers(self, visits: Sequence[HostVisit]) -> None:
        """Report the hosts whose peers this machine reaches neither directly nor through a relay."""
        missing = {fingerprint_of(self._added[one].curve): one for one in visits if one.report.error is None}
        if not missing:
            return
        grid = find_grid(self._grid.state_dir) or self._grid
        deadline = time.monotonic() + APPEAR_S
        with watch_grid((*grid.peers, *list_all_endpoints(grid.record)), grid.state_dir) as watch:
            while missing and time.monotonic() < deadline:
                time.sleep(POLL_S)
                for peer in watch.list_peers():
                    missing.pop(find_machine(peer.node), None)
        for visit in missing.values():
            visit.report.outcome = "unreachable"
            visit.report.error = ZlbError(_explain_silence(self._added[visit]), ExitCode.UNREACHABLE)

    def _install(self, visit: HostVisit) -> None:
        visit.session.send(replace(self._order, folder=self._folders.get(visit.report.destination, "")))
        message = visit.session.receive(FileWanted, AgentReady)
        while isinstance(message, FileWanted):
            visit.session.send_files(self._supply.provide(message))
            message = visit.session.receive(FileWanted, AgentReady)
        assert isinstance(message, AgentReady)
        visit.report.python = message.python
        if message.python != self._order.python:
            lack = f"it runs commands, but your functions need Python {self._order.python}, which it cannot fetch"
            visit.report.notes.append(f"{lack}: install that there, and repeat zlb grid add")

    def _admit_and_start(self, visit: HostVisit) -> AddedHost:
        session = visit.session
        report = visit.report
        session.send(self._terms)
        application = session.receive(dialogue.HostApplication)
        curve = application.curve
        is_new = all(member.curve != curve for member in grid_owner.list_members(self._grid))
        member, reply = grid_owner.admit_own(self._grid, curve, application.request)
        session.send(reply)
        try:
            started = session.receive(HostStarted)
        except ZlbError:
            if is_new:
                grid_owner.revoke(self._grid, member.name)
            raise
        report.name = member.name
        report.outcome = started.outcome
        report.restart = started.restart
        candidates = self._list_candidates(started, session.address, curve)
        return AddedHost(
            report.destination, report.host, member.name, curve, member.expires_s, candidates, started.folder
        )

    def _list_candidates(self, started: HostStarted, ssh_address: str, curve: bytes) -> tuple[str, ...]:
        """A rented machine does not know its public address, but ssh does."""
        found = list(started.endpoints)
        if found and ssh_address:
            port = int(endpoints.parse(found[0]).port)
            with suppress(ValueError):  # a name that only a ProxyCommand understands
                endpoint = endpoints.read(endpoints.join_address(ssh_address, port))
                if not endpoints.is_local(endpoint):
                    found.append(endpoint)
        if self._advertise:
            found.insert(0, self._advertise)
        return tuple(dict.fromkeys(endpoints.with_key(one, curve) for one in found))

    def _record(self, visit: HostVisit, host: AddedHost) -> None:
        """Store the host. The same destination may have led to another member before."""
        store_host(self._grid, host)
        rules = self._grid.make_keys().rules
        for former in read_hosts(self._grid):
            is_revoked = rules.is_revoked(former.curve)
            is_replaced = former.destination == host.destination or (is_revoked and former.host == host.host)
            if former.curve == host.curve or not is_replaced:
                continue
            forget_host(self._grid, former)
            if not is_revoked:  # it may have lost its keys, or be another machine that still keeps jobs
                text = f"this name led to the member {former.name} before"
                visit.report.notes.append(f"{text}: if that is gone, run zlb grid revoke {former.name}")

    def _list_addresses(self) -> PeerAddresses:
        remote = [one for one in self._grid.record.addresses if not endpoints.is_local(one)]
        known: dict[bytes, tuple[str, ...]] = {endpoints.parse(one).key: (one,) for one in remote}
        known |= {host.curve: host.endpoints for host in read_hosts(self._grid)}
        rules = self._grid.make_keys().rules
        return [candidates for key, candidates in known.items() if not rules.is_revoked(key)]


def _make_terms(grid: GridMembership, options: tuple[str, ...] | None) -> GridTerms:
    record = grid.record
    added = {host.curve for host in read_hosts(grid)}
    own = [member for member in grid_owner.list_members(grid) if member.is_own and not member.is_revoked]
    by_hand = {member.curve: member.host for member in own if member.curve not in added}
    listening = list_own_endpoints(record) if record.local else []
    keyed = tuple(endpoints.with_key(one, grid.curve.public) for one in listening)
    return GridTerms(record.grid, record.is_open, keyed, record.revocations, by_hand, options)


def _list_tunnels(host: AddedHost) -> tuple[str, ...]:
    """Return where its peer answers if the user forwards the same port with `ssh -L`."""
    ports = {endpoints.parse(one).port for one in host.endpoints}
    return tuple(endpoints.with_key(f"tcp://127.0.0.1:{port}", host.curve) for port in ports)


def _explain_silence(host: AddedHost) -> str:
    if not host.endpoints:
        return "its peer listens on loopback only, and reaches no other peer that could relay"
    parts = endpoints.parse(host.endpoints[0])
    tunnel = f"ssh -N -L {parts.port}:127.0.0.1:{parts.port} {host.destination}"
    return (
        f"its peer has started, but does not answer at {parts.address}. Open that port on one host, "
        f"or keep this running: {tunnel}. Then repeat zlb grid add"
    )
