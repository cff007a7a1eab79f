"""Answers requests of a tracker's clients: it keeps what waits, and sends the replies of one step together.

```
 command ─► the replica's log, if it leads ─► applied ─┐
 query ─► the replica's ReadIndex ─► confirmed ─────────┼─► TRACKER_REPLY
 anything else, or not possible here ───────────────────┘
```
"""

from collections.abc import Callable, Iterable

from zlb.core.effects import Effect
from zlb.core.ids import NodeId
from zlb.core.limits import ASKS_BYTES_MAX, ASKS_PER_MESSAGE_MAX, ASKS_WAITING_MAX
from zlb.core.node import Core
from zlb.protocols.membership.permissions import Role, asks_own_credit, explain_ask_refusal
from zlb.protocols.raft.replica import Replica
from zlb.protocols.raft.sessions import SessionRefusal
from zlb.protocols.raft.state_machine import Refusal
from zlb.protocols.tracker import queries
from zlb.protocols.tracker.registry import Registry
from zlb.wire.tracker_messages import Ask, AskKind, AskOutcome, Reply, TrackerReply, TrackerRequest

DONE, COMMAND, QUERY = int(AskOutcome.DONE), int(AskKind.COMMAND), int(AskKind.QUERY)
"""Plain integers: an enumeration's member costs a tenth of a microsecond per ask."""
SESSION_OUTCOMES = {
    SessionRefusal.EXPIRED: AskOutcome.EXPIRED,
    SessionRefusal.STALE: AskOutcome.STALE,
    SessionRefusal.MALFORMED: AskOutcome.MALFORMED,
}
REFUSALS = {
    Refusal.NOT_LEADER: AskOutcome.NOT_LEADER,
    Refusal.TRANSFERRING: AskOutcome.BUSY,
    Refusal.TOO_LARGE: AskOutcome.TOO_LARGE,
}
"""Any other refusal is answered with `AskOutcome.IMPOSSIBLE`."""


class RequestHandler(Core):
    """The core of a tracker that passes commands to `replica`, and answers queries from `registry`.

    `steer` handles requests about the cluster itself, such as adding a member. `why_no_leader` explains a refusal.
    """

    def __init__(
        self,
        replica: Replica,
        registry: Registry,
        steer: Callable[[int, NodeId, Ask], None],
        why_no_leader: Callable[[], str],
    ) -> None:
        super().__init__()
        self._replica = replica
        self._registry = registry
        self._steer = steer
        self._why_no_leader = why_no_leader
        self._commands: dict[int, tuple[int, NodeId, int]] = {}
        """By index in the log: its term, and the client and number of the ask."""
        self._queries: dict[int, tuple[int, NodeId, list[Ask]]] = {}
        """By token: when the queries came, and their clients."""
        self._asked = 0
        """Queries that wait."""
        self._token = 0
        self._replies: dict[NodeId, list[Reply]] = {}
        self._announced: NodeId | None = None
        self._clock: tuple[int, int] | None = None
        """Our clock and the log's time, when a command was applied last or a leader was known first."""

    @property
    def waiting(self) -> int:
        """How many asks are not answered yet."""
        return len(self._commands) + self._asked

    # -- asks

    def on_tracker_request(self, now: int, src: NodeId, role: Role, request: TrackerRequest) -> list[Effect]:
        """Begin to handle what `src` asks, as far as its `role` allows."""
        if asks_own_credit(request):
            self._answer_own_credit(src, request.asks[0])
            return self.flush()
        asked: list[Ask] = []
        for ask in request.asks:
            if why := explain_ask_refusal(role, ask, src):
                self.reply(src, ask.number, AskOutcome.IMPOSSIBLE, why.encode())
            elif self.waiting + len(asked) >= ASKS_WAITING_MAX:
                self.reply(src, ask.number, AskOutcome.BUSY)
            elif ask.kind in (COMMAND, QUERY) and not self._registry.history:
                self.reply(src, ask.number, AskOutcome.NOT_LEADER, self._why_no_leader().encode())
            elif ask.kind == COMMAND:
                self._on_command(now, src, ask)
            elif ask.kind == QUERY:
                asked.append(ask)
            else:
                self._steer(now, src, ask)
        if asked:
            self._on_queries(now, src, asked)
        return self.flush()

    def _answer_own_credit(self, src: NodeId, ask: Ask) -> None:
        """Answer without confirming the leader, so that guests cannot fill the room of asks that wait."""
        if self._replica.known_leader is None or not self._registry.history:
            self.refuse(src, ask.number, Refusal.NOT_LEADER)
        else:
            answer = queries.answer_own_credit(self._registry, ask.payload, src)
            self.reply(src, ask.number, AskOutcome.DONE, answer)

    def _on_command(self, now: int, src: NodeId, ask: Ask) -> None:
        placed = self._replica.propose(now, ask.payload)
        if isinstance(placed, Refusal):
            self.refuse(src, ask.number, placed)
        else:
            index, term = placed
            self._commands[index] = term, src, ask.number

    def _on_queries(self, now: int, src: NodeId, asks: list[Ask]) -> None:
        if self._replica.known_leader is None:
            for ask in asks:
                self.refuse(src, ask.number, Refusal.NOT_LEADER)
            return
        self._token += 1
        self._queries[self._token] = now, src, asks
        self._asked += len(asks)
        self._out += self._replica.read(now, self._token)

    # -- answers

    def on_applied(self, now: int, log_index: int, term: int, result: object) -> None:
        """Answer the command at that index with its result."""
        self._clock = now, self._registry.time_ns
        asked = self._commands.pop(log_index, None)
        if asked is None:
            return
        placed_in, src, number = asked
        if placed_in != term:  # another leader has overwritten our entry
            self.reply(src, number, AskOutcome.UNKNOWN)
        elif isinstance(result, bytes):
            self._replies.setdefault(src, []).append(Reply(number, DONE, result))
        else:
            assert isinstance(result, SessionRefusal)
            self.reply(src, number, SESSION_OUTCOMES[result])

    def estimate_log_time(self, now: int) -> int:
        """Log time goes on, though nothing is put into the log."""
        then, log_time_ns = self._clock or (now, 0)
        return log_time_ns + now - then

    def on_confirmed(self, now: int, token: int) -> None:
        """Answer the queries of that token, as everything committed before them is applied."""
        _, src, asks = self._queries.pop(token, (0, NodeId(""), []))
        self._asked -= len(asks)
        for ask in asks:
            answer = queries.answer(self._registry, ask.payload, self.estimate_log_time(now))
            self.reply(src, ask.number, AskOutcome.DONE, answer)

    def on_deposed(self) -> None:
        """Answer commands that wait with UNKNOWN: the next leader decides whether they stay in the log."""
        for _, src, number in self._commands.values():
            self.reply(src, number, AskOutcome.UNKNOWN)
        self._commands.clear()

    def on_leader(self, now: int, leader: NodeId | None, clients: Iterable[NodeId]) -> None:
        """Note the present leader. `clients` hear of a new one, as they may wait for answers of the former."""
        if leader is not None and leader != self._announced:
            self._clock = self._clock or (now, self._registry.time_ns)
            for client in clients:
                self._replies.setdefault(client, [])
        self._announced = leader

    def forget(self, before: int) -> bool:
        """Drop queries from before that time: their clients have asked again. Return whether others wait."""
        for token in [token for token, (came_at, _, _) in self._queries.items() if came_at <= before]:
            self._asked -= len(self._queries.pop(token)[2])
        return bool(self._queries)

    def refuse(self, src: NodeId, number: int, refusal: Refusal) -> None:
        """Answer that it cannot be done, or not here."""
        outcome = REFUSALS.get(refusal, AskOutcome.IMPOSSIBLE)
        why = refusal.value
        if outcome is AskOutcome.NOT_LEADER and self._replica.known_leader is None:
            why = self._why_no_leader()
        self.reply(src, number, outcome, why.encode())

    def reply(self, src: NodeId, number: int, outcome: AskOutcome, payload: bytes = b"") -> None:
        """Answer an ask with the next `settle`."""
        self._replies.setdefault(src, []).append(Reply(number, int(outcome), payload))

    def settle(self, where: str) -> list[Effect]:
        """Return all replies. The leader listens at `where`; empty if there is none."""
        leader = self._replica.known_leader or ""
        history = self._registry.history
        trackers = tuple(self._registry.trackers.values())
        replies, self._replies = self._replies, {}
        for src, all_of_it in replies.items():
            batch: list[Reply] = []
            size = 0
            for reply in all_of_it:
                size += len(reply.payload)
                if batch and (size > ASKS_BYTES_MAX or len(batch) >= ASKS_PER_MESSAGE_MAX):
                    self._send(src, TrackerReply(leader, where, tuple(batch), history, trackers))
                    batch = []
                    size = len(reply.payload)
                batch.append(reply)
            self._send(src, TrackerReply(leader, where, tuple(batch), history, trackers))
        return self.flush()
