"""`zlb grid add` on the owner's machine: installs, admits and introduces the hosts, and checks the result."""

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
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint
from zlb.hosts import dialogue
from zlb.hosts.checking import diagnose, find_silent
from zlb.hosts.dialogue import AgentReady, FileWanted, GridTerms, HostOrder, HostStarted, PeerAddresses
from zlb.hosts.packages import WheelSupply, list_own_versions
from zlb.hosts.reach import remember_peer
from zlb.hosts.ssh import require_ssh
from zlb.hosts.tracker_hosts import TrackerHost, set_up_trackers
from zlb.hosts.visits import HostReport, HostVisit, OnStep, run_step, visit_hosts
from zlb.hosts.wheel import build_wheel
from zlb.membership import grid_owner
from zlb.membership.added_hosts import AddedHost, forget_host, read_current_hosts, read_hosts, store_host
from zlb.membership.addresses import list_own_endpoints
from zlb.membership.grid_membership import GridMembership, find_grid, leave_grid
from zlb.membership.host_routes import find_routes
from zlb.membership.member_list import find_grid_key
from zlb.protocols.membership.permissions import GridRole

APPEAR_S = 20.0
"""How long a started peer may take to appear in the grid. One behind a firewall first has to dial a relay."""
MEET_S = 3.5
"""By then the peers have read each other's addresses from their grid files, and have linked."""


class PeerWishes(NamedTuple):
    """What the user asks of the hosts and their peers. None keeps a host's former value."""

    options: tuple[str, ...] | None = None
    advertise: str = ""
    """The value of --advertise among them."""
    packages: tuple[str, ...] | None = None
    install_dir: str | None = None
    adds_trackers: bool = False
    uses_devices: bool | None = None
    """Whether --hash-on among the options names any."""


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
                addition.set_up_trackers(visits)
                run_step(visits, addition.finish)
        addition.tell_closed_hosts(visits, on_step)
        addition.check_peers(visits, on_step)  # after the logout, which ends all processes on some systems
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
            uses_devices=wishes.uses_devices,
            gpu_requirements=wheel.gpu_requirements,
        )
        self._supply = WheelSupply(downloads, wheel, self._order.versions)
        self._folders = {
            one.destination: dialogue.name_folder(grid.record.grid, one) for one in read_hosts(grid)
        }
        self._adds_trackers = wishes.adds_trackers
        self._with_tracker: set[HostVisit] = set()
        self._tracker_errors: dict[HostVisit, ZlbError] = {}
        self._added: dict[HostVisit, AddedHost] = {}

    def set_up(self, visit: HostVisit) -> None:
        self._install(visit)
        host = self._admit_and_start(visit)
        self._added[visit] = host
        self._record(visit, host)
        remember_peer(self._grid, host.endpoints)
        # Now as well as at the end, in case the user gives up on a slower host.
        visit.session.send(self._list_addresses())
        visit.say("its peer runs")

    def set_up_trackers(self, visits: Sequence[HostVisit]) -> None:
        running = [visit for visit in visits if visit.report.error is None]
        hosts = [TrackerHost(visit, self._added[visit], visit in self._with_tracker) for visit in running]
        hosts = [host for host in hosts if host.is_installed or self._adds_trackers]
        if hosts:
            set_up_trackers(self._grid, hosts, self._adds_trackers)
        self._tracker_errors = {host.visit: host.error for host in hosts if host.error is not None}

    def finish(self, visit: HostVisit) -> None:
        """Tell a host of all others, so that they find each other without this machine."""
        visit.session.send(self._list_addresses())
        visit.session.end_input()
        visit.session.receive(dialogue.HostDone)
        if error := self._tracker_errors.get(visit):
            raise ZlbError(f"its peer runs, but it is not a working tracker: {error}", error.exit_code)

    def tell_closed_hosts(self, visits: Sequence[HostVisit], on_step: OnStep) -> None:
        """A new host introduces itself to the earlier ones. Those that admit only SSH have to dial it instead."""
        new = [visit.report for visit in visits if visit.report.outcome == "added"]
        if not new:
            return
        visited = {visit.report.destination for visit in visits}
        closed = {host.destination for host in read_current_hosts(self._grid) if host.needs_ssh}

        def tell(visit: HostVisit) -> None:
            visit.say("telling it of the new hosts")
            visit.session.send(
                HostOrder("meet", self._order.grid, self._folders.get(visit.report.destination, ""))
            )
            visit.session.receive(AgentReady)
            self.finish(visit)

        with visit_hosts(sorted(closed - visited), on_step) as others:
            run_step(others, tell)
        if untold := " ".join(other.report.destination for other in others if other.report.error is not None):
            for report in new:
                report.notes.append(f"some hosts could not be told of it: later, run zlb grid add {untold}")

    def check_peers(self, visits: Sequence[HostVisit], on_step: OnStep) -> None:
        """Report how this machine reaches each peer, or why it does not."""
        met_at = time.monotonic() + MEET_S
        reports = {self._added[one]: one.report for one in visits if one.report.error is None}
        silent = find_silent(self._grid, reports, APPEAR_S)
        for host, error in diagnose(self._grid, silent, on_step).items():
            report = reports.pop(host)
            report.outcome = "unreachable"
            report.error = error
        routes = find_routes(self._grid)
        routes.finish_checks({host.curve for host in reports})
        for host, report in reports.items():
            if routes.uses_ssh(host):
                store_host(self._grid, replace(host, needs_ssh=True))
                report.notes.append("its port does not answer from here, so zlb reaches it through SSH")
        if reports and len(routes.list_peers()) > 1:  # or the next --detach would say that they cannot meet
            time.sleep(max(0, met_at - time.monotonic()))

    def _install(self, visit: HostVisit) -> None:
        visit.session.send(replace(self._order, folder=self._folders.get(visit.report.destination, "")))
        message = visit.session.receive(FileWanted, AgentReady)
        while isinstance(message, FileWanted):
            visit.session.send_files(self._provide(message, visit))
            message = visit.session.receive(FileWanted, AgentReady)
        assert isinstance(message, AgentReady)
        visit.report.python = message.python
        if message.python != self._order.python:
            lack = f"it runs commands, but your functions need Python {self._order.python}, which it cannot fetch"
            visit.report.notes.append(f"{lack}: install that there, and repeat zlb grid add")

    def _provide(self, wanted: FileWanted, visit: HostVisit) -> list[Path]:
        try:
            return self._supply.provide(wanted)
        except ZlbError as error:
            if wanted.name != "python":
                raise
            visit.report.notes.append(str(error))  # the host may have another version, which runs commands
            return []

    def _admit_and_start(self, visit: HostVisit) -> AddedHost:
        session = visit.session
        report = visit.report
        session.send(self._terms)
        application = session.receive(dialogue.HostApplication)
        curve = application.curve
        is_new = all(member.curve != curve for member in grid_owner.list_members(self._grid))
        role = GridRole.TRACKER if self._adds_trackers else GridRole.SUBMITTER
        member, reply = grid_owner.admit_own(self._grid, curve, application.request, role)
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
        if started.has_tracker:
            self._with_tracker.add(visit)
        candidates = self._list_candidates(started, session.address, curve)
        return AddedHost(
            report.destination,
            report.host,
            member.name,
            curve,
            member.expires_s,
            candidates,
            started.folder,
            started.local,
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
