"""The requests of one program: it sends each to a replica, follows referrals, and alone decides on retries.

```
 submit ──► backlog ──► attempt at a replica ──► result, exception or timeout ──► `RequestEnded`
              ▲  │               │ │
              │  └► `Unserved`   │ └─► referred: a new attempt at the peer that was named
              └──────────────────┘ handed back; or lost, with a retry left
```

The client only picks the peer that sees a request first, by two random choices. That peer's policy decides the rest.

When a request's queue timeout passes, the client recalls it, and refuses it only once the peer has handed it back. The
recall may come late, so the attempt also carries that time, on the peer's clock.
"""

import heapq
import random
from collections import Counter, OrderedDict
from enum import Enum, auto

from zlb.core import limits
from zlb.core.effects import Effect
from zlb.core.events import CallEvent, Notice
from zlb.core.ids import NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.task_origins import find_namesakes
from zlb.core.timers import NEVER
from zlb.core.work import Ending
from zlb.protocols.balancing.outbox import split_into_batches
from zlb.protocols.balancing.requests.desk import CONFIRM_NS
from zlb.protocols.balancing.requests.lanes import Lane, OpenRequest, Request
from zlb.protocols.balancing.requests.replicas import Absence, Replica, Wanted, explain_absence
from zlb.protocols.balancing.requests.windows import size_window
from zlb.protocols.balancing.routing_policies import choose_of_two
from zlb.protocols.balancing.task_table import PACE_GAIN
from zlb.wire.balancing_messages import TasksCancel, TasksDoneAck, TasksMoved
from zlb.wire.request_messages import (
    RequestReply,
    RequestsAsk,
    RequestsDone,
    RequestsOffer,
    RequestsSent,
    SentRequest,
    ServiceState,
)
from zlb.wire.transport_messages import TransferProgress

POLL_NS = 500 * MS
"""The period of asking the serving peers for their offers, and of looking after the requests that wait."""
UNKNOWN_NS = 2 * SECOND
"""How long a request waits for a task that no peer has offered. A client hears of a new peer within that time."""
CONNECT_NS = 5 * SECOND
"""No request gives up before the client has had this long to find the peers."""
SLOW_NS = 10 * SECOND
"""The user is told when requests have waited in the client for this long."""
ASK_FIRST_BYTES = 64 * 1024
"""Larger arguments are sent only once the policy has chosen the replica."""
IDLE_LANES_MAX = 1024
"""A program may use ever new combinations of labels, so the oldest records must give way."""


class Unserved(Enum):
    """Why the client has ended a request. Unless cancelled, it has never started, and the value is the reason."""

    CANCELLED = auto()
    NO_REPLICA = auto()
    TOO_LATE = auto()


class RequestEnded(CallEvent, frozen=True):
    """The end of a request, on the peer `node`. It is never `HANDED_BACK`, which ends only an attempt."""

    request: int
    ending: Ending | Unserved
    value: bytes
    node: str = ""


class RequestClient(Core):
    """A core that ends each request with one `RequestEnded`, also a cancelled one.

    Without a replica, a request waits for `wait_ns`. If that is None, the wait depends on `Absence.may_end`.
    """

    def __init__(self, rng: random.Random, wait_ns: int | None = None) -> None:
        super().__init__()
        self._rng = rng
        self._wait_ns = wait_ns
        self._peers: dict[NodeId, None] = {}
        """The neighbours that may take part in requests."""
        self._replicas: dict[NodeId, Replica] = {}
        """Those of them that have sent an offer."""
        self._former: dict[NodeId, RequestsOffer] = {}
        self._open: dict[int, OpenRequest] = {}
        self._lanes: dict[Wanted, Lane] = {}
        """The lanes that have had requests since the last poll."""
        self._idle_lanes: OrderedDict[Wanted, Lane] = OrderedDict()
        """The others, longest idle first. They learn of changed peers only with their next request."""
        self._changes = 0
        """How often a peer has begun, changed or ended its service."""
        self.left_out = ""
        """Which limit keeps the program from linking with all peers; empty if none does."""
        self._expiries: list[tuple[int, int]] = []
        """A heap of `start_by` and the request's id. Outdated entries are dropped when they reach the top."""
        self._last_number = 0
        self._changed_lanes: dict[Lane, None] = {}
        self._changed_replicas: dict[NodeId, None] = {}
        """These two are what the end of this step has to look at."""
        self._to_acknowledge: dict[NodeId, list[str]] = {}
        self._acknowledge_at = NEVER
        self._poll_at = NEVER
        self._connected_by = 0

    @property
    def has_offers(self) -> bool:
        """Whether any peer has answered, with or without tasks."""
        return bool(self._replicas)

    def deadline(self) -> int:
        at = min(self._poll_at, self._acknowledge_at)
        if self._expiries:
            return min(at, self._expiries[0][0])
        return at

    def is_sent(self, request_id: int) -> bool:
        """Return whether a peer has the request. For any thread."""
        entry = self._open.get(request_id)
        return entry is not None and entry.attempt is not None

    # -- the program

    def on_start(self, now: int) -> None:
        self._poll_at = now + POLL_NS
        self._connected_by = now + CONNECT_NS

    def submit(self, now: int, requests: list[Request]) -> list[Effect]:
        for request in requests:
            lane = self._lanes.get(request.wanted) or self._open_lane(now, request.wanted)
            entry = self._open[request.id] = OpenRequest(request, lane, request.retries, now)
            lane.backlog[request.id] = entry
            self._begin_queue_timeout(entry, request.submitted_at)
            self._changed_lanes[lane] = None
        return self._end_step(now)

    def cancel(self, now: int, request_id: int) -> list[Effect]:
        """Keep a request from starting, if that is still possible."""
        if entry := self._open.get(request_id):
            entry.is_cancelled = True
            if entry.attempt is None:
                del entry.lane.backlog[request_id]
                self._finish(entry, Unserved.CANCELLED, b"")
            else:
                node, number = entry.attempt
                self._recall(node, [number])
        return self._end_step(now)

    # -- peers

    def on_peer(self, node: NodeId) -> list[Effect]:
        self._peers[node] = None
        self._send(node, RequestsAsk())
        return self.flush()

    def on_lost(self, now: int, node: NodeId, reason: str) -> list[Effect]:
        self._peers.pop(node, None)
        self._to_acknowledge.pop(node, None)
        self._end_session(now, node, Ending.LOST, f"the link to its peer was lost ({reason})")
        return self._end_step(now)

    def on_load(self, now: int, node: NodeId, load_ns: int) -> None:
        if replica := self._replicas.get(node):
            replica.note_load(now, load_ns)

    def on_message(self, now: int, src: NodeId, message: Message) -> list[Effect]:
        replica = self._replicas.get(src)
        match message:
            case RequestsDone(replies, load_ns) if replica:
                replica.note_load(now, load_ns)
                self._acknowledge_at = min(self._acknowledge_at, now + CONFIRM_NS)
                for reply in replies:
                    self._to_acknowledge.setdefault(src, []).append(str(reply.number))
                    if reply.ending is Ending.LOST and reply.number in replica.attempts:
                        # Its worker has died, so it has started in time. After a lost link, nobody knows that.
                        self._begin_queue_timeout(self._open[replica.attempts[reply.number]], now)
                    self._on_reply(now, src, replica, reply)
            case TasksMoved(taken, _, load_ns) if replica:
                replica.note_load(now, load_ns)
                for number in taken:
                    replica.unconfirmed.confirm(number)
            case RequestsOffer() if src in self._peers:
                self._on_offer(now, src, message)
            case TransferProgress(kind) if replica and kind is RequestsSent:
                replica.unconfirmed.on_progress(now)
        return self._end_step(now)

    def on_tick(self, now: int) -> list[Effect]:
        if now >= self._acknowledge_at:
            self._acknowledge_at = NEVER
            for node, numbers in self._to_acknowledge.items():
                for batch in split_into_batches(numbers):
                    self._send(node, TasksDoneAck(tuple(batch)))
            self._to_acknowledge.clear()
        if now >= self._poll_at:
            self._poll_at = now + POLL_NS
            self._poll(now)
            self._review_lanes(now)
        return self._end_step(now)

    def _on_offer(self, now: int, node: NodeId, offer: RequestsOffer) -> None:
        if known := self._replicas.get(node):
            if (offer.incarnation, offer.sequence) <= (known.offer.incarnation, known.offer.sequence):
                return
            if offer.session != known.offer.session:
                if not known.is_doubted:
                    # If this program has paused, all sessions are over. Finding that out must not cost a retry each.
                    for other in self._replicas.values():
                        other.doubt()
                self._end_session(now, node, Ending.LOST, "its peer has lost the link to this program")
        if offer.state is ServiceState.CLOSED:
            self._end_session(now, node, Ending.HANDED_BACK, "")
            return
        replica = self._replicas.get(node)
        has_changed = replica is None or _describe_service(replica.offer) != _describe_service(offer)
        if replica is None:
            replica = self._replicas[node] = Replica(now, offer)
        replica.on_offer(now, offer)
        if has_changed:
            self._remember(node, offer)
            self._changes += 1
            for lane in self._lanes.values():
                self._update_replica(now, lane, node)
        if offer.migrates and not offer.load_ns and not replica.attempts:
            self._recall_for(now, node)

    def _remember(self, node: NodeId, offer: RequestsOffer) -> None:
        if offer.tasks:
            self._former[node] = offer
        if len(self._former) > limits.PEERS_KNOWN_MAX:
            del self._former[next(iter(self._former))]

    def _end_session(self, now: int, node: NodeId, ending: Ending, why: str) -> None:
        replica = self._replicas.pop(node, None)
        if replica is None:
            return
        self._changed_replicas.pop(node, None)
        for number in reversed(list(replica.attempts)):  # each goes to the front of its backlog
            self._on_reply(now, node, replica, RequestReply(number, ending, why.encode()))
        self._changes += 1
        for lane in self._lanes.values():
            lane.health.forget(node)
            self._update_replica(now, lane, node)

    def _poll(self, now: int) -> None:
        """Ask for offers, and repeat the attempts and recalls that may have been lost."""
        backlogs: dict[NodeId, Counter[str]] = {node: Counter() for node in self._peers}
        for lane in self._lanes.values():
            if lane.backlog and lane.replicas:
                backlogs[next(iter(lane.replicas))][lane.wanted.task] += len(lane.backlog)
        for node, backlog in backlogs.items():
            if node not in self._replicas or self._replicas[node].offer.state is not ServiceState.NONE:
                self._send(node, RequestsAsk(tuple(backlog.items())))
        for node, replica in self._replicas.items():
            replica.unconfirmed.repeat_lost(now)
            self._changed_replicas[node] = None
            entries = ((number, self._open[key]) for number, key in replica.attempts.items())
            self._recall(node, [number for number, one in entries if one.is_cancelled or one.start_by <= now])

    def _recall_for(self, now: int, idle: NodeId) -> None:
        """Steal for an idle replica. It cannot do that itself if it is new, or has no link with the busy one."""
        lanes = {lane for lane in self._lanes.values() if lane.sent and idle in self._list_usable(now, lane)}
        longest: list[int] = []
        victim = idle
        for node, replica in self._replicas.items():
            if not (replica.offer.migrates and replica.load_ns) or replica.is_silent(now):
                continue
            numbers = [number for number, key in replica.attempts.items() if self._open[key].lane in lanes]
            if len(numbers) > len(longest):
                victim, longest = node, numbers
        self._recall(victim, longest[len(longest) // 2 :])

    def _recall(self, node: NodeId, numbers: list[int]) -> None:
        """Ask a peer to hand these attempts back, unless they have started."""
        for batch in split_into_batches(numbers):
            self._send(node, TasksCancel(tuple(map(str, batch))))

    # -- queue timeouts

    def _begin_queue_timeout(self, entry: OpenRequest, since: int) -> None:
        if entry.request.queue_timeout_ns:
            entry.start_by = since + entry.request.queue_timeout_ns
            heapq.heappush(self._expiries, (entry.start_by, entry.request.id))

    def _expire(self, now: int) -> None:
        """End the requests whose time is up if they are here, and else recall them."""
        recalled: dict[NodeId, list[int]] = {}
        while self._expiries:
            start_by, request_id = self._expiries[0]
            entry = self._open.get(request_id)
            if entry is not None and entry.start_by == start_by:
                if now < start_by:
                    break
                if entry.attempt is None:
                    del entry.lane.backlog[request_id]
                    self._finish_late(entry)
                else:
                    node, number = entry.attempt
                    recalled.setdefault(node, []).append(number)
            heapq.heappop(self._expiries)
        for node, numbers in recalled.items():
            self._recall(node, numbers)

    def _finish_late(self, entry: OpenRequest) -> None:
        lane = entry.lane
        if entry.loss:
            self._finish(
                entry, Ending.LOST, f"{entry.loss}, and no retry began within queue_timeout".encode()
            )
        elif lane.replicas:
            self._finish(entry, Unserved.TOO_LATE, b"no worker was free")
        elif not self._replicas:
            self._finish(entry, Unserved.TOO_LATE, b"")
        else:
            absence = explain_absence(lane.wanted, self._replicas, self._former)
            self._finish(entry, Unserved.TOO_LATE, absence.why.encode())

    # -- attempts

    def _list_usable(self, now: int, lane: Lane) -> list[NodeId]:
        answering = [node for node in lane.replicas if not self._replicas[node].is_silent(now)]
        return lane.health.select(now, answering or list(lane.replicas))

    def _send_backlog(self, now: int, lane: Lane) -> None:
        while lane.backlog and lane.has_room:
            entry = lane.take_next(now)
            usable = self._list_usable(now, lane)
            candidates = [self._replicas[node].see(now, int(lane.cost_ns)) for node in usable]
            node = usable[choose_of_two(candidates, 0, self._rng)]
            self._attempt(now, entry, node, usable, is_placed=len(usable) == 1)

    def _attempt(
        self, now: int, entry: OpenRequest, node: NodeId, usable: list[NodeId], is_placed: bool
    ) -> None:
        request, lane = entry.request, entry.lane
        self._last_number += 1
        number = self._last_number
        others = [other for other in usable if other != node]
        if len(others) > limits.REQUEST_REPLICAS_MAX:
            others = self._rng.sample(others, limits.REQUEST_REPLICAS_MAX)
        asks_first = len(request.params) > ASK_FIRST_BYTES and not is_placed
        params = b"" if asks_first else request.params
        replica = self._replicas[node]
        sent = SentRequest(
            number=number,
            task=request.wanted.task,
            params=params,
            timeout_ns=request.timeout_ns,
            hops=entry.hops,
            is_placed=is_placed,
            others=tuple(others),
            start_by=replica.translate_time(entry.start_by) if request.queue_timeout_ns else 0,
            feeds=request.feeds,
        )
        replica.begin_attempt(now, sent, request.id)
        self._changed_replicas[node] = None
        entry.attempt = node, number
        lane.sent += 1
        lane.sent_bytes += len(request.params)
        lane.health.on_sent(node, number)

    def _on_reply(self, now: int, node: NodeId, replica: Replica, reply: RequestReply) -> None:
        if reply.number not in replica.attempts:
            return
        entry = self._open[replica.end_attempt(reply.number)]
        entry.attempt = None
        lane = entry.lane
        lane.sent -= 1
        lane.sent_bytes -= len(entry.request.params)
        self._changed_lanes[lane] = None
        self._judge(now, node, lane, reply)
        if reply.ending is Ending.LOST and entry.retries_left and not entry.is_cancelled:
            entry.retries_left -= 1
            entry.loss = reply.value.decode(errors="replace") or "an attempt was lost"
            self._try_again(now, node, entry, reply)
        elif reply.ending is Ending.OVERLOADED and entry.loss:
            self._finish(entry, Ending.LOST, f"{entry.loss}, and the queue for its retry was full".encode())
        elif reply.ending is not Ending.HANDED_BACK:
            self._finish(entry, reply.ending, reply.value, node)
        elif entry.is_cancelled:
            self._finish(entry, Unserved.CANCELLED, b"")
        else:
            self._try_again(now, node, entry, reply)

    def _judge(self, now: int, node: NodeId, lane: Lane, reply: RequestReply) -> None:
        if reply.ending is Ending.RETURNED:
            lane.health.on_success(node)
            lane.cost_ns += PACE_GAIN * (max(reply.busy_ns, MS) - lane.cost_ns)
        elif reply.ending is Ending.HANDED_BACK:
            lane.health.on_unstarted(node, reply.number)
        elif lane.health.on_failure(now, node, reply.number):
            text = f"{node} keeps failing requests of {lane.wanted} while other replicas succeed"
            self._emit(Notice(f"{text}: it gets only a few until it works again"))

    def _try_again(self, now: int, node: NodeId, entry: OpenRequest, reply: RequestReply) -> None:
        """Follow the reply's referral, if it has one, and else put the request back."""
        if now >= entry.start_by:
            self._finish_late(entry)
            return
        if not reply.to:
            self._requeue(now, entry)
            return
        usable = self._list_usable(now, entry.lane)
        if reply.to not in usable:
            self._requeue(now, entry)
            return
        if reply.to != node:
            entry.hops = min(entry.hops + 1, limits.TASK_HOPS_MAX)
        self._attempt(now, entry, NodeId(reply.to), usable, reply.is_placed)

    def _requeue(self, now: int, entry: OpenRequest) -> None:
        entry.hops = 0
        entry.since = now
        entry.lane.backlog[entry.request.id] = entry
        entry.lane.backlog.move_to_end(entry.request.id, last=False)

    def _finish(self, entry: OpenRequest, ending: Ending | Unserved, value: bytes, node: str = "") -> None:
        del self._open[entry.request.id]
        self._emit(RequestEnded(entry.request.id, ending, value, node))

    def _end_step(self, now: int) -> list[Effect]:
        if self._expiries:
            self._expire(now)
        for lane in self._changed_lanes:
            self._send_backlog(now, lane)
        self._changed_lanes.clear()
        for node in self._changed_replicas:
            replica = self._replicas[node]
            for batch in replica.unconfirmed.take_due():
                self._send(node, RequestsSent(replica.offer.session, replica.unconfirmed.first_number, batch))
        self._changed_replicas.clear()
        return self.flush()

    # -- lanes

    def _open_lane(self, now: int, wanted: Wanted) -> Lane:
        lane = self._lanes[wanted] = self._idle_lanes.pop(wanted, Lane(wanted))
        if lane.changes_seen != self._changes:
            lane.health.keep_sessions({node: replica.began_at for node, replica in self._replicas.items()})
            for node in [*lane.origins, *self._replicas]:
                self._update_replica(now, lane, node)
        return lane

    def _update_replica(self, now: int, lane: Lane, node: NodeId) -> None:
        """Add a peer to a lane or remove it, as its present offer says."""
        was_ambiguous = lane.is_ambiguous
        lane.origins.pop(node, None)
        replica = self._replicas.get(node)
        if replica and lane.wanted.suits(replica.offer):
            lane.origins[node] = lane.wanted.find_origin(replica.offer)
        lane.is_ambiguous = find_namesakes(lane.origins.values()) is not None
        self._update_window(now, lane, node)
        if lane.is_ambiguous != was_ambiguous:
            for other in lane.origins:
                self._update_window(now, lane, other)

    def _update_window(self, now: int, lane: Lane, node: NodeId) -> None:
        if node in lane.replicas:
            lane.window = lane.window.add(lane.replicas.pop(node), -1)
            lane.served_until = now
        if node not in lane.origins or lane.is_ambiguous:
            return
        replica = self._replicas.get(node)
        if replica and replica.offer.state is ServiceState.READY:
            lane.replicas[node] = size_window(replica.offer, lane.wanted.task)
            lane.window = lane.window.add(lane.replicas[node])
            self._changed_lanes[lane] = None

    def _review_lanes(self, now: int) -> None:
        """Explain long waits, end hopeless ones, and put idle lanes aside."""
        for lane in list(self._lanes.values()):
            if not lane.backlog:
                lane.is_reported = False
                if not lane.sent:
                    lane.changes_seen = self._changes
                    self._idle_lanes[lane.wanted] = self._lanes.pop(lane.wanted)
            elif lane.replicas:
                why = f"all {lane.window.workers} workers are busy, and {len(lane.backlog):,} requests are queued here"
                self._report_wait(now, lane, why, SLOW_NS)
            else:
                absence = explain_absence(lane.wanted, self._replicas, self._former)
                if self.left_out:
                    absence = absence._replace(why=f"{absence.why}; but {self.left_out}")
                self._give_up_late(now, lane, absence)
                if lane.backlog and (absence.may_end or self._wait_ns):
                    self._report_wait(now, lane, absence.why, UNKNOWN_NS)
        while len(self._idle_lanes) > IDLE_LANES_MAX:
            self._idle_lanes.popitem(last=False)

    def _report_wait(self, now: int, lane: Lane, why: str, after_ns: int) -> None:
        first = next(iter(lane.backlog.values()))
        if not lane.is_reported and now - first.since >= after_ns:
            lane.is_reported = True
            self._emit(Notice(f"requests of {lane.wanted} are waiting: {why}"))

    def _give_up_late(self, now: int, lane: Lane, absence: Absence) -> None:
        has_all_offers = self._replicas and len(self._replicas) == len(self._peers)
        if now < self._connected_by and not has_all_offers:
            return
        patience_ns = self._wait_ns
        if patience_ns is None:
            patience_ns = limits.NO_PEER_NS_MAX if absence.may_end else UNKNOWN_NS
        for entry in list(lane.backlog.values()):
            if now - max(entry.since, lane.served_until) < patience_ns:
                continue
            del lane.backlog[entry.request.id]
            if not entry.loss:
                self._finish(entry, Unserved.NO_REPLICA, absence.why.encode())
            else:
                self._finish(entry, Ending.LOST, f"no replica is left for a retry: {absence.why}".encode())


def _describe_service(offer: RequestsOffer) -> tuple[object, ...]:
    """Return the fields of an offer that decide which requests the peer gets."""
    return offer.state, offer.tasks, offer.workers, offer.batches, offer.origins
