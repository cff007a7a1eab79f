"""Sends questions to any member of a replicated tracker, follows it to the leader, and repeats them until answered.

```
 ask ─► waiting ─► sent to the leader, or whom we take for it ─► DONE, or a final refusal ─► Answered
           ▲                     │
           └── no answer, NOT_LEADER, UNKNOWN, BUSY: the same ask again, elsewhere
```

What is asked in one wake-up travels together. A repeated command happens twice unless it belongs to a session: those
that would do harm are given `once`, and are then sent one after the other (Ongaro 2014, §6.3).
"""

from collections import Counter, deque
from collections.abc import Sized
from dataclasses import dataclass

from zlb.core.effects import Effect
from zlb.core.events import Answered, NoTracker
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import ASKS_BYTES_MAX, ASKS_PER_MESSAGE_MAX, BULK_STALL_NS, MS, SECOND
from zlb.core.node import Core
from zlb.core.timers import NEVER, Backoff
from zlb.protocols.membership.cluster_identity import NO_CLUSTER, ClusterIdentity, explain_conflict
from zlb.protocols.raft.sessions import command, open_session, read_session_number, repeatable
from zlb.wire.tracker_messages import Ask, AskKind, AskOutcome, TrackerReply, TrackerRequest
from zlb.wire.transport_messages import TransferProgress

SILENCE = "no tracker answers"
RETRY_NS_MIN, RETRY_NS_MAX = 250 * MS, 2 * SECOND
"""First wait for an answer before another tracker is asked, and the longest: it doubles. Shorter: faster failover, more
commands sent twice to a leader that is merely slow."""
ELSEWHERE_NS = 50 * MS
"""The time after which a client asks again that has heard that nobody leads."""
ASK_BYTES = 16
"""The bytes of an ask without its payload."""


@dataclass(slots=True)
class _PendingAsk:
    """An ask without a final answer, and when to send it again."""

    ask: Ask
    send_at: int
    backoff: Backoff[int]
    sent_at: int = NEVER
    """When it was sent last."""


class TrackerClient(Core):
    """A core that asks the trackers that `on_tracker` names. Each ask ends with one `Answered`, unless it is given up.

    `named` is how many of them were named or found. If they belong to several clusters, only the largest is asked.
    Emits `NoTracker` when asks wait because nobody leads or answers.
    """

    def __init__(self, named: int = 1) -> None:
        super().__init__()
        self.leader: NodeId | None = None
        """The tracker that we believe to lead."""
        self.cluster = NO_CLUSTER
        """The cluster that was chosen. Trackers of others are not asked."""
        self.members: tuple[Endpoint, ...] = ()
        """Where the members of that cluster listen, by its last reply. The user may have named fewer."""
        self.progress_at = 0
        """When a large request or reply last moved."""
        self._named = named
        self._clusters: dict[NodeId, ClusterIdentity] = {}
        """The clusters of all linked trackers."""
        self._choose_at = NEVER
        self._trackers: dict[NodeId, None] = {}
        self._next_number = 1
        self._waiting: dict[int, _PendingAsk] = {}
        self._fresh: list[_PendingAsk] = []
        """Asks to be sent with the next tick."""
        self._repeat_at = NEVER
        """At most the earliest repetition of all others. They are looked through when it has come."""
        self._heard_at = -NEVER
        """When the leader said anything."""
        self._moved_at: dict[str, int] = {}
        """When `_follow_leader` last sent all asks to each tracker."""
        self._session: int | None = None
        self._sequence = 0
        self._once: deque[tuple[int, bytes]] = deque()
        """Commands of our session, the first of them is asked."""
        self._opening = 0
        self._why = ""
        self._whys: dict[NodeId | None, str] = {}
        """The last explanation of each tracker. They are asked in turn, and may word the same trouble differently."""

    @property
    def trackers(self) -> list[NodeId]:
        """The linked trackers of our cluster."""
        return list(self._trackers)

    @property
    def is_replaced(self) -> bool:
        """Whether none of our cluster is linked, and an unrelated one has taken the place of most of its members."""
        if self._trackers or not self.cluster.history:
            return False
        others = [cluster for cluster in self._clusters.values() if explain_conflict(self.cluster, cluster)]
        return 2 * len(others) > max(self._named, len(self.members))

    def deadline(self) -> int:
        """Return the time in ns at which something is to be sent."""
        return min(self._choose_at, self._fresh[0].send_at if self._fresh else self._repeat_at)

    # -- asking

    def ask(self, now: int, kind: AskKind, payload: bytes) -> int:
        """Ask with the next tick. Return the number of the `Answered`. Commands have to be harmless to repeat."""
        if kind is AskKind.COMMAND:
            payload = repeatable(payload)
        return self._ask(now, self._number(), kind, payload)

    def once(self, now: int, payload: bytes) -> int:
        """Send a command that must not be executed twice. They are executed in the order of these calls."""
        number = self._number()
        self._once.append((number, payload))
        if len(self._once) == 1:
            self._send_next_once(now)
        return number

    def give_up(self, number: int) -> None:
        """Forget an ask. A command may be executed all the same."""
        asked = self._waiting.pop(number, None) is not None
        self._fresh = [waiting for waiting in self._fresh if waiting.ask.number != number]
        self._once = deque(pair for pair in self._once if pair[0] != number)
        if not (asked and self._once):
            return
        next_number, _ = self._once[0]
        if next_number not in self._waiting:  # it was queued behind the ask that is given up
            self._send_next_once(0)

    # -- events

    def on_tracker(self, now: int, node: NodeId, cluster: ClusterIdentity) -> list[Effect]:
        """Called when a tracker is linked, or has learned the id of its cluster."""
        self._clusters = self._clusters | {node: cluster}  # a copy, as another thread may ask `is_replaced`
        if self.cluster.name:
            self._use(now, node, cluster)
        elif len(self._clusters) >= self._named or 2 * self._size_of_largest_cluster() > self._named:
            self._choose_cluster(now)
        else:
            self._choose_at = min(self._choose_at, now + RETRY_NS_MIN)
        return self.flush()

    def on_found(self, trackers: Sized) -> None:
        """Count majorities among these trackers from now on. If the last one was revoked, any may take its place."""
        self._named = len(trackers) or min(self._named, 1)

    def leave_minority(self, node: NodeId, cluster: ClusterIdentity) -> bool:
        """Forget our cluster if, with `node`, most of the named trackers belong to another. Return whether they do.

        Only peers call this. A client must stay with its cluster, because earlier answers hold only there.
        """
        if not explain_conflict(self.cluster, cluster) or cluster.is_continued_by(self.cluster):
            return False
        size = Counter((self._clusters | {node: cluster}).values())[cluster]
        is_majority = self._named > 0 and 2 * size > self._named
        if not is_majority or size <= len(self._trackers):
            return False
        self.cluster = NO_CLUSTER
        self._trackers = {}
        self.leader = None
        return True

    def _size_of_largest_cluster(self) -> int:
        """Trackers that have no log yet may belong to any."""
        return max(
            Counter(cluster for cluster in self._clusters.values() if cluster.history).values(), default=0
        )

    def _choose_cluster(self, now: int) -> None:
        """Ask the linked trackers, those of the largest cluster first: we keep to that."""
        self._choose_at = NEVER
        sizes = Counter(self._clusters.values())
        for node, cluster in sorted(self._clusters.items(), key=lambda answer: -sizes[answer[1]]):
            self._use(now, node, cluster)

    def _use(self, now: int, node: NodeId, cluster: ClusterIdentity) -> None:
        """Ask a tracker from now on, if it belongs to our cluster."""
        if why := explain_conflict(self.cluster, cluster):
            if not self.cluster.is_continued_by(cluster):
                self._report_no_tracker(f"{node} is not asked: {why}")
                self._drop(now, node)
                return
            self._trackers = {}  # what is left of the former cluster cannot answer
            self.leader = None
        if cluster.history or not self.cluster.name:
            self.cluster = cluster
        if node not in self._trackers:
            self._trackers[node] = None
            if len(self._trackers) == 1:
                self._ask_all_again(now)

    def is_ours(self, now: int, src: NodeId, history: str) -> bool:
        """Return whether a tracker belongs to our cluster. It may have had no id yet when it was linked."""
        if src in self._trackers and history != self.cluster.history:
            self._use(now, src, self.cluster._replace(history=history))
        return src in self._trackers

    def on_lost(self, now: int, node: NodeId) -> list[Effect]:
        """Called when a tracker is gone. What it was asked is asked elsewhere at once."""
        if node in self._clusters:
            self._clusters = {other: cluster for other, cluster in self._clusters.items() if other != node}
        self._drop(now, node)
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        """Send what is due."""
        if now >= self._choose_at:
            self._choose_cluster(now)
        due, self._fresh = self._fresh, []
        if now >= self._repeat_at:
            self._postpone_repeats(now)
            again = [waiting for waiting in self._waiting.values() if waiting.send_at <= now]
            if any(waiting.backoff.wait > RETRY_NS_MIN for waiting in again):
                self._try_last(self._target())  # it was asked before, and is silent
                if not self._clusters:  # otherwise `_use` has explained why a linked tracker is not asked
                    self._report_no_tracker(SILENCE)
            due = again  # which includes the fresh asks
        for waiting in due:
            waiting.sent_at = now
            waiting.send_at = now + waiting.backoff.take()
            self._repeat_at = min(self._repeat_at, waiting.send_at)
        to = self._target()
        if to is not None:
            for chunk in chunks([waiting.ask for waiting in due]):
                self._send(to, TrackerRequest(chunk))
        if now >= self._repeat_at:
            self._repeat_at = min((waiting.send_at for waiting in self._waiting.values()), default=NEVER)
        return self.flush()

    def on_progress(self, now: int, src: NodeId, progress: TransferProgress) -> None:
        """Repeat nothing, and stay with this tracker, while a request or reply is in transit."""
        if progress.kind in (TrackerRequest, TrackerReply) and src in self._trackers:
            self.progress_at = now
            for waiting in self._waiting.values():
                if waiting.sent_at <= now and waiting.send_at > now:
                    waiting.send_at = max(waiting.send_at, now + BULK_STALL_NS)

    def on_tracker_reply(self, now: int, src: NodeId, message: TrackerReply) -> list[Effect]:
        """Take in answers. Late and repeated ones are ignored."""
        if not self.is_ours(now, src, message.history):
            return self.flush()
        if message.trackers:
            self.members = tuple(map(Endpoint, message.trackers))
        known = NodeId(message.leader) if message.leader else None
        moved = self._follow_leader(now, known)
        if src == self.leader:
            self._heard_at = now
        for reply in message.replies:
            waiting = self._waiting.get(reply.number)
            if waiting is None:
                continue
            outcome = AskOutcome(reply.outcome)
            if outcome.final:
                del self._waiting[reply.number]
                if known is None:
                    self._try_last(src)  # another one may know who leads
                self._on_answered(now, reply.number, outcome, reply.payload)
                continue
            if outcome is AskOutcome.NOT_LEADER and known in (None, src):
                self._try_last(src)
                self._report_no_tracker(reply.payload.decode(errors="replace"), src)
            if not moved:  # otherwise all asks are due already
                self._ask_again(waiting, now + ELSEWHERE_NS)
        return self.flush()

    # -- helpers

    def _follow_leader(self, now: int, leader: NodeId | None) -> bool:
        """Believe a reply that names the leader. Return whether all asks go there at once.

        During an election two trackers may name each other, so this happens at most once in `ELSEWHERE_NS` for each.
        """
        if leader == self.leader or leader not in self._trackers:
            return False
        self.leader = leader
        if now - self._moved_at.get(leader, -NEVER) < ELSEWHERE_NS:
            return False
        self._moved_at[leader] = now
        self._ask_all_again(now)  # the former leader may never answer
        return True

    def _drop(self, now: int, node: NodeId) -> None:
        if node in self._trackers:
            asked = node == self._target()
            del self._trackers[node]
            if node == self.leader:
                self.leader = None
            if asked:
                self._ask_all_again(now)

    def _number(self) -> int:
        self._next_number += 1
        return self._next_number - 1

    def _ask(self, now: int, number: int, kind: AskKind, payload: bytes) -> int:
        waiting = _PendingAsk(Ask(number, int(kind), payload), now, Backoff(RETRY_NS_MIN, RETRY_NS_MAX))
        self._waiting[number] = waiting
        self._fresh.append(waiting)
        return number

    def _target(self) -> NodeId | None:
        """Return the leader, or else the tracker to try next; None if there is none."""
        return self.leader if self.leader in self._trackers else next(iter(self._trackers), None)

    def _postpone_repeats(self, now: int) -> None:
        """Wait longer before repeating asks while the leader answers others, but not for ever."""
        silent_at = self._heard_at + RETRY_NS_MIN
        if self.leader is None or now >= silent_at:
            return
        for waiting in self._waiting.values():
            if waiting.sent_at < waiting.send_at <= now:
                waiting.send_at = min(silent_at, waiting.sent_at + RETRY_NS_MAX)

    def _try_last(self, node: NodeId | None) -> None:
        """Try all other trackers before `node`."""
        if node in self._trackers:
            self._trackers[node] = self._trackers.pop(node)
        if node == self.leader:
            self.leader = None

    def _ask_all_again(self, now: int) -> None:
        for waiting in self._waiting.values():
            self._ask_again(waiting, now)

    def _ask_again(self, waiting: _PendingAsk, at: int) -> None:
        waiting.send_at = at
        waiting.sent_at = NEVER
        waiting.backoff.reset()
        self._repeat_at = min(self._repeat_at, at)

    def _on_answered(self, now: int, number: int, outcome: AskOutcome, payload: bytes) -> None:
        self._why = ""
        if number == self._opening:
            self._opening = 0
            self._session = read_session_number(payload)
            self._sequence = 0
            self._send_next_once(now)
            return
        self._emit(Answered(number, int(outcome), payload))
        if self._once and self._once[0][0] == number:
            self._once.popleft()
            if outcome is AskOutcome.EXPIRED:
                self._session = None
            self._send_next_once(now)

    def _send_next_once(self, now: int) -> None:
        if not self._once or self._opening:
            return
        if self._session is None:
            self._opening = self._ask(now, self._number(), AskKind.COMMAND, open_session())
            return
        self._sequence += 1
        number, payload = self._once[0]
        self._ask(now, number, AskKind.COMMAND, command(self._session, self._sequence, payload))

    def _report_no_tracker(self, why: str, src: NodeId | None = None) -> None:
        if src is None or not self._why:
            self._whys.clear()
        is_repeated = why in (self._why, self._whys.get(src))
        self._whys[src] = why
        if not is_repeated:
            self._why = why
            self._emit(NoTracker(why))


def chunks(asks: list[Ask]) -> list[tuple[Ask, ...]]:
    """Yield the asks in parts that fit a message."""
    out: list[tuple[Ask, ...]] = []
    chunk: list[Ask] = []
    size = 0
    for ask in asks:
        size += len(ask.payload) + ASK_BYTES
        if chunk and (len(chunk) >= ASKS_PER_MESSAGE_MAX or size > ASKS_BYTES_MAX):
            out.append(tuple(chunk))
            chunk = []
            size = len(ask.payload) + ASK_BYTES
        chunk.append(ask)
    if chunk:
        out.append(tuple(chunk))
    return out
