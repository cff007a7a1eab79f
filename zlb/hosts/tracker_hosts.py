"""Keeps the grid's Raft membership in step with `zlb grid add` and `remove`, as `zlb tracker add` and `remove` would.

Hosts take turns, so that a majority runs throughout. The cluster alone knows who is a member. A command that was
interrupted, or a `zlb tracker remove` in between, is therefore put right by the next `zlb grid add`.
"""

import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Literal

from zlb.core import endpoints, humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.hosts.dialogue import TrackerOrder, TrackerReport
from zlb.hosts.visits import HostVisit
from zlb.membership import grid_owner
from zlb.membership.added_hosts import AddedHost
from zlb.membership.grid_membership import GridMembership, require_grid
from zlb.protocols.membership.permissions import Operation, permits
from zlb.protocols.tracker.admin import TrackerMember, TrackerState
from zlb.protocols.tracker.commands import OPEN
from zlb.search.search_notes import SearchNotes
from zlb.tracker import member_changes
from zlb.tracker.known_clusters import list_dissolved
from zlb.tracker.lookup import Endpoints, find_shared_trackers
from zlb.tracker.member_changes import MemberChange
from zlb.tracker.tracker_client import Trackers

CHANGE_NS = 30 * SECOND
"""How long a new member may take to be reached and to catch up."""
REGISTER_S, POLL_S = 10.0, 0.1
"""How long the hosts' peers may take to register."""
IF_NO_MAJORITY = "start the other trackers, or if they are gone for good, see docs/guides/trackers.md"


@dataclass
class TrackerHost:
    """A host whose peer runs, and which has a tracker or is to get one."""

    visit: HostVisit
    host: AddedHost
    is_installed: bool
    endpoint: str = ""
    """Where its tracker listens, once that runs with a log."""
    error: ZlbError | None = None

    def order(
        self, action: Literal["resume", "found", "join", "drop"], state: TrackerState | None = None
    ) -> None:
        """Have the host do that with its tracker. A new member needs the cluster's `state`. Raise `ZlbError`."""
        if not self.host.endpoints:
            raise ZlbError("its peer listens on loopback only, so it cannot run a tracker", ExitCode.FAILED)
        order = TrackerOrder(action, endpoints.parse(self.host.endpoints[0]).host)
        if state is not None:
            order.cluster = state.cluster
            order.members = {member.node: member.endpoint for member in state.members if member.endpoint}
        self.visit.session.send(order)
        report = self.visit.session.receive(TrackerReport)
        if report.error:
            raise ZlbError(report.error, ExitCode.FAILED)
        self.endpoint = report.endpoint
        if report.has_changed and self.visit.report.outcome == "unchanged":
            self.visit.report.outcome = "updated"

    @contextmanager
    def attempt(self) -> Iterator[None]:
        """Keep a failure for the report, so that the other hosts go on."""
        try:
            yield
        except ZlbError as error:
            self.error = error


def set_up_trackers(grid: GridMembership, hosts: Sequence[TrackerHost], adds_trackers: bool) -> None:
    """Restart the trackers that need it, and make members of the hosts that lack one. Errors are left in `hosts`."""
    grid = require_grid(grid.state_dir)
    known = find_shared_trackers(grid)
    if known or not list_dissolved(grid):
        known = _resume(hosts, known)
    else:  # what is still installed had left the cluster before that ended
        for host in hosts:
            if host.is_installed:
                with host.attempt():
                    _uninstall(host)
        if not adds_trackers:
            return
    if not known and not any(host.error for host in hosts):  # one that has failed may have a cluster's log
        known = _found(hosts)
    try:
        if not known:
            raise ZlbError("no tracker of the grid has started", ExitCode.FAILED)
        with _connect(grid, known) as trackers:
            for host in hosts:
                with host.attempt():
                    _settle(trackers, host, adds_trackers)
            _conclude(trackers, hosts)
    except ZlbError as error:
        for host in hosts:
            host.error = host.error or ZlbError(f"{error}; {IF_NO_MAJORITY}", error.exit_code)


def _resume(hosts: Sequence[TrackerHost], known: Endpoints) -> Endpoints:
    """Return where the `known` cluster listens now. If none is known, it is that of these hosts."""
    for host in hosts:
        if host.is_installed:
            with host.attempt():
                host.order("resume")
    resumed = {host.host.curve: Endpoint(host.endpoint) for host in hosts if host.endpoint}
    moved = tuple(resumed.get(endpoints.parse(member).key, member) for member in known)
    return moved or tuple(resumed.values())


def _uninstall(host: TrackerHost) -> None:
    host.order("drop")
    host.is_installed = False
    host.visit.report.notes.append("its former tracker had left the cluster, and was uninstalled")


def _found(hosts: Sequence[TrackerHost]) -> Endpoints:
    for host in hosts:
        with host.attempt():
            host.visit.say("starting its tracker")
            host.order("found")
            return (Endpoint(host.endpoint),)
    return ()


@contextmanager
def _connect(grid: GridMembership, known: Endpoints) -> Iterator[Trackers]:
    """Raise `ZlbError` unless a majority answers."""
    with Trackers(known, state_dir=grid.state_dir) as trackers:
        trackers.list_peers()  # unlike `state`, it waits for an election
        yield trackers


def _settle(trackers: Trackers, host: TrackerHost, adds_trackers: bool) -> None:
    """Make the host's tracker and the cluster's list of members agree."""
    member = _find_member(_read_state(trackers), host.host)
    if member is None and not adds_trackers:
        host.error = None
        _uninstall(host)
        return
    if member is not None and host.error is not None:
        return
    is_started_by_hand = member is not None and member.linked and not host.is_installed
    if member is not None and (host.endpoint or is_started_by_hand):
        if not host.endpoint:
            host.visit.report.notes.append("its tracker was started by hand, and zlb does not restart it")
        host.visit.report.is_tracker = True
        return
    host.error = None
    if member is not None:  # it has lost its log, and with that the votes that it has cast
        member_changes.remove_member(trackers, MemberChange(NodeId(member.node), CHANGE_NS))
    _join(trackers, host)
    host.visit.report.is_tracker = True


def _join(trackers: Trackers, host: TrackerHost) -> None:
    host.visit.say("starting its tracker")
    host.order("join", _read_state(trackers))
    endpoint = Endpoint(host.endpoint)
    try:
        member_changes.add_member(trackers, MemberChange(NodeId(host.host.name), CHANGE_NS), endpoint)
    except ZlbError as error:
        if _find_member(_read_state(trackers), host.host) is not None:
            raise  # the leader makes it a voter once it has caught up
        host.order("drop")
        if error.exit_code is not ExitCode.TIMEOUT:
            raise
        port = endpoints.parse(endpoint).port
        why = f"its tracker and the others cannot reach each other: open port {port} between the hosts"
        raise ZlbError(why, ExitCode.UNREACHABLE) from None


def _conclude(trackers: Trackers, hosts: Sequence[TrackerHost]) -> None:
    """Wait for the peers, so that the next search finds them, and say what the cluster is good for."""
    members = [host for host in hosts if host.visit.report.is_tracker]
    deadline = time.monotonic() + REGISTER_S
    while len(trackers.list_peers()) < len(members) and time.monotonic() < deadline:
        time.sleep(POLL_S)
    keeps = "Trackers keep searches; a detached zlb run or map needs --standby to outlive its keeper"
    note = f"{_describe_tolerance(_read_state(trackers))}. {keeps}"
    for host in members:
        host.visit.report.notes.append(note)


def _describe_tolerance(state: TrackerState) -> str:
    voters = [member for member in state.members if member.votes]
    text = f"the grid has {humanize.count(len(voters), 'tracker')}, and needs {len(voters) // 2 + 1} to be up"
    down = ", ".join(voter.node for voter in voters if not voter.linked)
    return f"{text} (down now: {down})" if down else text


def _read_state(trackers: Trackers) -> TrackerState:
    trackers.list_peers()
    return trackers.state()


def _find_member(state: TrackerState, host: AddedHost) -> TrackerMember | None:
    for member in state.members:
        if member.node == host.name or (
            member.endpoint and endpoints.parse(member.endpoint).key == host.curve
        ):
            return member
    return None


class MajorityAtStake(ZlbError):
    """The other trackers need this one for a majority. Even --force does not override that."""


class TrackerRemoval:
    """The trackers' part of one `zlb grid remove`, which names `hosts`. Any thread may call `release`."""

    def __init__(self, grid: GridMembership, hosts: Sequence[AddedHost], force: bool) -> None:
        self._grid = grid
        self._force = force
        members = grid_owner.list_members(grid)
        permitted = {member.curve for member in members if permits(member.role, Operation.REPLICATE)}
        self._hosts = [host for host in hosts if host.curve in permitted]
        self._known = find_shared_trackers(grid) if self._hosts else ()
        self._lock = threading.Lock()

    def release(self, visit: HostVisit, host: AddedHost) -> None:
        """Take the host's tracker out of the cluster, if it has one. Raise `ZlbError` if the host has to stay."""
        with self._lock:
            if host not in self._hosts or not self._known:
                return
            try:
                with _connect(self._grid, self._known) as trackers:
                    self._remove(trackers, visit, host)
            except MajorityAtStake:
                raise
            except ZlbError as error:
                self._give_up(visit, host, error)
            self._hosts.remove(host)

    def _give_up(self, visit: HostVisit, host: AddedHost, error: ZlbError) -> None:
        """A revoked member never votes again. So one that cannot leave goes only with its whole cluster."""
        keys = {endpoints.parse(member).key for member in self._known}
        if host.curve not in keys:
            return
        why = f"its tracker cannot leave: {error}"
        if not keys <= {named.curve for named in self._hosts}:
            raise MajorityAtStake(f"{why}; {IF_NO_MAJORITY}", error.exit_code)
        if not self._force:
            raise ZlbError(why, error.exit_code)
        self._known = ()
        visit.report.notes.append("the grid's trackers are given up, and their searches are deleted")

    def _remove(self, trackers: Trackers, visit: HostVisit, host: AddedHost) -> None:
        state = trackers.state()
        self._known = _list_endpoints(state)
        member = _find_member(state, host)
        if member is None:
            return
        voters = {voter for voter in state.members if voter.votes}
        is_dissolved = voters <= {_find_member(state, named) for named in self._hosts}
        unread = ", ".join(_list_unread(trackers)) if is_dissolved else ""
        if unread and not self._force:
            why = f"no tracker would be left to keep {unread}: run zlb wait or zlb cancel"
            raise ZlbError(why, ExitCode.FAILED)
        if voters == {member}:
            self._known = ()
            visit.report.notes.append("it had the grid's last tracker, whose searches are deleted with it")
            return
        visit.say("removing its tracker from the cluster")
        try:
            state = member_changes.remove_member(trackers, MemberChange(NodeId(member.node), CHANGE_NS))
        except ZlbError as error:
            raise MajorityAtStake(str(error), error.exit_code) from None
        self._known = _list_endpoints(state)
        if not is_dissolved:
            visit.report.notes.append(f"without it, {_describe_tolerance(state)}")


def _list_endpoints(state: TrackerState) -> Endpoints:
    return tuple(Endpoint(member.endpoint) for member in state.members if member.endpoint)


def _list_unread(trackers: Trackers) -> list[str]:
    """Return the open searches, and those of this machine that it has not seen end."""
    notes = SearchNotes(trackers.state_dir)
    own = {note.job for note in notes.list_open()}
    return [line.job for line in trackers.list_jobs() if line.status in OPEN or line.job in own]
