"""Keeps a gateway's requests waiting until a backend has a slot that no gateway uses.

Gossip cannot enforce a limit: two gateways that hear of the same free slot both take it. Dividing the slots among the
gateways would leave most of them idle while one gateway is busy. So one gateway, the arbiter, hands out every slot.

    gateway ── SLOT_REPORT: my open requests, and the tickets of my oldest waiting ones ──► arbiter
    gateway ◄─ SLOT_GRANTS: ticket 17 may go to gpu2:8000 ───────────────────────────────── arbiter

Both messages carry the sender's whole state, and are repeated with each heartbeat. Losses and duplicates therefore do
no harm, and a new arbiter needs nothing from the old one. `arbiter_choice.py` says who the arbiter is, and `arbiter.py`
how it grants.

The limit rests on one invariant: **a gateway uses a grant only while its ticket is valid, and each report to the
arbiter lists all valid tickets.** So when a ticket disappears, the same report counts its request if it has started.

Raft would stop the minority of a partition, and one of two gateways; with an arbiter, the limit holds per side instead.
Leasing slots ahead would save a round trip, but one could idle at a gateway while an older request waits at another.
"""

from collections import Counter, OrderedDict, deque
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import islice
from typing import NamedTuple

from zlb.core.effects import Effect
from zlb.core.events import GatewayHeard, GatewayMet, Notice
from zlb.core.ids import NodeId
from zlb.core.limits import (
    GATEWAY_BACKENDS_MAX,
    GATEWAY_QUEUE_MAX,
    GATEWAY_QUEUE_RESERVE,
    GATEWAY_TICKETS_MAX,
    PAUSE_NS,
)
from zlb.core.node import Core
from zlb.protocols.gateway.arbiter import SlotArbiter
from zlb.protocols.gateway.arbiter_choice import HEARTBEAT_NS, ArbiterChoice
from zlb.protocols.gateway.backend import ALL_ROUTES, Backend
from zlb.protocols.gateway.pools import BackendPool
from zlb.protocols.gateway.request_classes import find_class
from zlb.protocols.gateway.router import Route, Router
from zlb.wire.gateway_messages import (
    ArbiterRank,
    BackendUse,
    GatewayTotals,
    SlotCandidate,
    SlotDemand,
    SlotGrants,
    SlotReport,
    SlotTicket,
)


class BackendNeed(NamedTuple):
    """What decides the backends that suit a request. Requests with equal needs wait in one line."""

    pool: BackendPool
    request_class: str
    """`ALL_ROUTES`, unless a backend has left this class unanswered."""
    avoided: tuple[str, ...]
    preferred: str | None


@dataclass(slots=True, eq=False)
class QueuedRequest[Owner]:
    """A request that waits for a slot. `owner` is the driver's own record of it."""

    owner: Owner
    arrived: int
    method: str
    path: str
    need: BackendNeed
    ticket: int = 0
    """Its latest ticket, which is valid while `SlotQueue._tickets` has it."""
    route: Route | None = None
    """Where it goes, once it has a slot."""


class SlotQueue[Owner](Core):
    """One gateway's part of the queue that all gateways share.

    Other methods only note what has changed, and bring `deadline` forward. `on_tick` then sends one report for all
    changes. After each tick, the driver empties `decided`.
    """

    def __init__(self, now: int, me: NodeId, rank: ArbiterRank, router: Router, timeout_ns: int) -> None:
        super().__init__()
        self._me = me
        self._rank = rank
        self._router = router
        self.timeout_ns = timeout_ns
        self.choice = ArbiterChoice(now, me, rank)
        self._arbiter = SlotArbiter()
        """Every gateway counts the others' requests in one, but only the chosen one gets tickets."""
        self._neighbours: dict[NodeId, None] = {}
        """The linked gateways."""
        self._unaware: dict[NodeId, None] = {}
        """Neighbours that get a report before the next heartbeat, because they are new."""
        self._lines: dict[BackendNeed, OrderedDict[QueuedRequest[Owner], None]] = {}
        """Oldest first. No line is empty."""
        self.waiting = 0
        self._tickets: dict[int, QueuedRequest[Owner]] = {}
        self._received: list[tuple[int, str]] = []
        """Grants that have arrived since the last tick."""
        self.decided: deque[QueuedRequest[Owner]] = deque()
        """Requests that have left the queue: with a route, or without one after the timeout."""
        self._serial = now
        """The last number of a ticket or report. A restarted gateway does not repeat one."""
        self._has_changed = False
        """Whether our requests have changed since the last report."""
        self._ticked_at = now
        self._heartbeat_at = now
        self._due_at = now

    # -- requests

    def enter(
        self,
        now: int,
        owner: Owner,
        arrived: int,
        method: str,
        path: str,
        pool: BackendPool,
        avoided: Iterable[str] = (),
        preferred: str | None = None,
    ) -> QueuedRequest[Owner] | None:
        """Queue a request. Return None if the queue is full, or if no backend would take it or is restarting."""
        name = find_class(method, path, pool.match.host)
        if not any(name in backend.silences for backend in pool.backends):
            name = ALL_ROUTES
        need = BackendNeed(pool, name, tuple(avoided), preferred)
        if self.waiting >= GATEWAY_QUEUE_MAX and self._is_full_for(pool):
            return None
        if not self._router.list_suitable(now, *need) and not pool.expects_backend(now, need.avoided):
            return None
        request = QueuedRequest(owner, arrived, method, path, need)
        line = self._lines.setdefault(need, OrderedDict())
        is_overtaking = bool(line) and next(reversed(line)).arrived > arrived  # a retry keeps its age
        line[request] = None
        if is_overtaking:
            self._lines[need] = OrderedDict.fromkeys(sorted(line, key=lambda queued: queued.arrived))
        self.waiting += 1
        self.note_change()
        return request

    def _is_full_for(self, pool: BackendPool) -> bool:
        """Each pool has its reserve, and all share the rest. So the same requests fit again after a reload."""
        lengths: Counter[BackendPool] = Counter()
        for need, line in self._lines.items():
            lengths[need.pool] += len(line)
        if lengths[pool] < GATEWAY_QUEUE_RESERVE:
            return False
        shared = sum(max(0, length - GATEWAY_QUEUE_RESERVE) for length in lengths.values())
        return shared >= GATEWAY_QUEUE_MAX - GATEWAY_QUEUE_RESERVE

    def leave(self, request: QueuedRequest[Owner]) -> None:
        """Remove a waiting request."""
        line = self._lines[request.need]
        del line[request]
        if not line:
            del self._lines[request.need]
        self._tickets.pop(request.ticket, None)
        self.waiting -= 1
        self.note_change()

    def list_waiting(self) -> list[QueuedRequest[Owner]]:
        """Return the waiting requests, oldest first."""
        requests = [request for line in self._lines.values() for request in line]
        return sorted(requests, key=lambda request: request.arrived)

    def note_change(self) -> None:
        """Have the arbiter told at once. The driver calls this when a request frees its slot."""
        self._has_changed = True
        self._due_at = 0

    # -- other gateways

    def on_link_event(self, now: int, event: GatewayMet | GatewayHeard) -> None:
        """Take in what the gateway's node has emitted."""
        match event:
            case GatewayHeard(gateway, SlotReport() as report):
                self._on_report(now, gateway, report)
            case GatewayHeard(_, SlotGrants(grants)):
                self._received += grants
                self._due_at = 0
            case GatewayHeard(gateway, None):
                self._forget(gateway)
            case GatewayMet(gateway):
                self._neighbours[gateway] = None
                self._unaware[gateway] = None
                self._due_at = 0

    def _forget(self, gateway: NodeId) -> None:
        """Free the slots of a gateway whose link has ended."""
        self._neighbours.pop(gateway, None)
        self._unaware.pop(gateway, None)
        self.choice.forget(gateway)
        self._arbiter.forget(gateway)
        self._due_at = 0

    def _on_report(self, now: int, gateway: NodeId, report: SlotReport) -> None:
        former = self.choice.reports.get(gateway)
        if former is not None and report.sequence <= former.sequence:
            return
        self.choice.hear(now, gateway, report)
        self._arbiter.hear(now, gateway, report.uses, report.demands)
        if former is None or former.arbiter != report.arbiter or self.choice.is_arbiter:
            self._due_at = 0

    def count_totals(self) -> GatewayTotals:
        """Return the arbiter's totals. A follower may not hear all gateways, and its reports differ in age."""
        reports = self.choice.reports
        for report in reports.values():
            if report.totals is not None and report.arbiter == self.choice.arbiter:
                return report.totals
        uses = list(self._router.list_uses())
        for gateway, report in reports.items():
            uses += report.uses
            uses += [BackendUse(address, 1, 0) for _, address in self._arbiter.list_grants(gateway)]
        requests: Counter[str] = Counter()
        websockets: Counter[str] = Counter()
        for use in uses:
            requests[use.address] += use.requests
            websockets[use.address] += use.websockets
        sums = tuple(BackendUse(address, count, websockets[address]) for address, count in requests.items())
        waiting = self.waiting
        for gateway, report in reports.items():
            waiting += max(0, report.waiting - len(self._arbiter.list_grants(gateway)))
        return GatewayTotals(1 + len(reports), waiting, sums[:GATEWAY_BACKENDS_MAX])

    def list_free(self, now: int, pool: BackendPool) -> list[Backend]:
        """Return the working backends of a pool that have a free slot, according to the latest reports."""
        taken = {use.address: use.requests for use in self.count_totals().uses}
        suitable = self._router.list_suitable(now, pool, ALL_ROUTES, (), None)
        return [one for one in suitable if not one.slots or taken.get(one.address, 0) < one.slots]

    def _warn_of_conflicts(self, now: int) -> None:
        for warning in self.choice.find_new_conflicts(now, self._router.limits_digest):
            self._emit(Notice(warning))

    # -- ticks

    def deadline(self) -> int:
        return self._due_at

    def on_tick(self, now: int) -> list[Effect]:
        is_heartbeat = now >= self._heartbeat_at
        if self._choose_arbiter(now):
            is_heartbeat = True
        self._use_grants(now, self._received)
        self._received = []
        self._expire(now)
        if is_heartbeat or self._has_changed or self._unaware:
            self._report(now, is_heartbeat)
        if self.choice.may_grant(now):
            self._grant(now, is_heartbeat)
        if is_heartbeat:
            self._heartbeat_at = now + HEARTBEAT_NS
            self._warn_of_conflicts(now)

        self._due_at = now if self._has_changed else self._heartbeat_at
        for line in self._lines.values():
            self._due_at = min(self._due_at, next(iter(line)).arrived + self.timeout_ns)
        return self.flush()

    def _choose_arbiter(self, now: int) -> bool:
        """Forget silent gateways, and follow the best arbiter. Return whether all gateways need to hear of it."""
        was_paused = now - self._ticked_at >= PAUSE_NS
        self._ticked_at = now
        if was_paused:  # the others may have given us up, and reused our slots
            self.choice.on_pause(now)
        for gateway in self.choice.drop_silent(now):
            self._arbiter.forget(gateway)
        has_switched = self.choice.update(now)
        if not (has_switched or was_paused):
            return False
        self._tickets.clear()
        return True

    def _expire(self, now: int) -> None:
        for line in list(self._lines.values()):
            while line and (oldest := next(iter(line))).arrived + self.timeout_ns <= now:
                self.leave(oldest)
                self.decided.append(oldest)

    def _use_grants(self, now: int, grants: Iterable[tuple[int, str]]) -> None:
        """Start the requests whose tickets are valid. One whose backend no longer suits it gets a new ticket."""
        had_changed = self._has_changed
        is_any_used = False
        for ticket, address in grants:
            request = self._tickets.pop(ticket, None)
            if request is None:
                continue
            is_any_used = True
            if self._router.backends.get(address) in self._router.list_suitable(now, *request.need):
                pool = request.need.pool
                request.route = self._router.begin(now, request.method, request.path, (), address, pool)
                self.leave(request)
                self.decided.append(request)
        if is_any_used:  # the arbiter counts these slots already, but must learn of the requests next in line
            self._has_changed = had_changed or self.waiting > len(self._tickets)

    def _report(self, now: int, is_heartbeat: bool) -> None:
        """Send our state to the arbiter, and without the tickets to other gateways that are due."""
        self._has_changed = False
        self._serial += 1
        arbiter = self.choice.arbiter
        uses = self._router.list_uses()
        state = self._serial, self._rank, arbiter, self._router.limits_digest, self.waiting, uses
        others = dict(self._neighbours if is_heartbeat else self._unaware)
        self._unaware.clear()
        if self.choice.is_arbiter:
            self._arbiter.hear(now, self._me, uses, self._list_demands(now))
        elif arbiter is not None:
            self._send(NodeId(arbiter.gateway), SlotReport(*state, self._list_demands(now)))
            others.pop(NodeId(arbiter.gateway), None)
        if others:
            totals = self.count_totals() if self.choice.is_arbiter else None
            self._multicast(tuple(others), SlotReport(*state, totals=totals))

    def _list_demands(self, now: int) -> tuple[SlotDemand, ...]:
        """Return tickets for as many requests of each line as could start at once. All other tickets become void."""
        valid: dict[int, QueuedRequest[Owner]] = {}
        demands = []
        room = GATEWAY_BACKENDS_MAX  # bounds the message; younger lines move up as older ones empty
        for need in sorted(self._lines, key=lambda need: next(iter(self._lines[need])).arrived):
            backends = self._router.list_suitable(now, *need)
            room -= len(backends)
            tickets_left = GATEWAY_QUEUE_MAX - len(valid)  # no message can grant more
            if room < 0 or not tickets_left:
                break
            if not backends:
                continue
            capacity = sum(backend.slots or GATEWAY_TICKETS_MAX for backend in backends)
            tickets = []
            for request in islice(self._lines[need], min(capacity, GATEWAY_TICKETS_MAX, tickets_left)):
                if request.ticket not in self._tickets:
                    self._serial += 1
                    request.ticket = self._serial
                valid[request.ticket] = request
                tickets.append(SlotTicket(request.ticket, now - request.arrived))
            demands.append(SlotDemand(self._list_candidates(now, backends), tuple(tickets)))
        self._tickets = valid
        return tuple(demands)

    def _list_candidates(self, now: int, backends: list[Backend]) -> tuple[SlotCandidate, ...]:
        """Describe the backends for the arbiter. The policy's favourite comes first, and so wins a tie."""
        favourite = self._router.find_favourite(now, backends)
        backends.remove(favourite)
        return tuple(
            SlotCandidate(backend.address, backend.slots, backend.weight, backend.count_held(now))
            for backend in (favourite, *backends)
        )

    def _grant(self, now: int, repeats: bool) -> None:
        """Act as the arbiter. With `repeats`, also send the unused grants again, in case they were lost."""
        receivers = self._arbiter.grant()
        if repeats:
            receivers = self._arbiter.list_grantees()
        for gateway in receivers:
            grants = self._arbiter.list_grants(gateway)
            if gateway == self._me:
                self._use_grants(now, grants)
            else:
                self._send(gateway, SlotGrants(grants))
