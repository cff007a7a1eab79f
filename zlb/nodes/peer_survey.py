"""Asks peers how far away and how busy they are."""

from collections.abc import Iterable
from dataclasses import dataclass

from zlb.core.effects import Effect, Link
from zlb.core.events import Stopped
from zlb.core.ids import Address, Endpoint, NodeId, RunId
from zlb.core.limits import MS
from zlb.core.load import Load
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.core.work import Outcome
from zlb.protocols.membership.distance import is_probe, make_probe, measure_round_trip
from zlb.wire.capabilities import CURRENT, explain_incompatibility
from zlb.wire.messages import Goodbye, Hello, LoadUpdate, Welcome

PROBES = 5
"""Round trips to each peer. The shortest counts: a slow answer means a busy machine, not a long way."""
REPEAT_NS = 100 * MS
"""The time between two probes to an endpoint that has not answered: it may still be looked up, or dialled."""


@dataclass(slots=True)
class PeerSeen:
    """What is known of the node that listens at `endpoint`. `load` is None until it has published one."""

    endpoint: Endpoint
    node: NodeId
    rtt_ns: int
    publishes: bool
    answers: int = 1
    load: Load | None = None
    is_tracker: bool = False
    full_at: int = 0
    """Its limit of links, if it has reached it."""
    refusal: str = ""
    """Which side to upgrade, if its release cannot link with ours. It answers probes all the same."""

    @property
    def is_complete(self) -> bool:
        """Whether everything is known."""
        return self.answers >= PROBES and (self.load is not None or self.is_tracker)


class Survey(Core):
    """Probes the nodes at `endpoints`, and hears their loads. Stops when all is known, or after `patience_ns`.

    With `only_who` it is enough that each has answered once.
    """

    def __init__(
        self,
        me: NodeId,
        incarnation: int,
        endpoints: Iterable[Endpoint],
        patience_ns: int,
        only_who: bool = False,
    ) -> None:
        super().__init__()
        self._only_who = only_who
        self.me, self.incarnation, self.patience_ns = me, incarnation, patience_ns
        self.seen: dict[Endpoint, PeerSeen] = {}
        self._endpoints = tuple(dict.fromkeys(endpoints))
        self._repeat_at = self._stop_at = NEVER

    def deadline(self) -> int:
        """Return the time in ns of the next repetition, or of the end."""
        return min(self._repeat_at, self._stop_at)

    def on_start(self, now: int) -> list[Effect]:
        """Probe all nodes."""
        self._stop_at = now + self.patience_ns
        return self.on_tick(now)

    def on_tick(self, now: int) -> list[Effect]:
        """Probe those again that have not answered. Stop when time is up."""
        for endpoint in self._endpoints:
            if endpoint not in self.seen:
                self._send(endpoint, make_probe(self.me, self.incarnation, now))
        self._repeat_at = now + REPEAT_NS
        return self.on_stop(now) if now >= self._stop_at else self._stop_if_complete(now)

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """Take in the answer to a probe, or a published load."""
        match message:
            case Welcome() if is_probe(message) and src in self._endpoints:
                self._on_answer(now, Endpoint(src), message)
            case LoadUpdate(node):
                for one in self.seen.values():
                    if one.node == node:
                        one.load = message.load
        return self._stop_if_complete(now)

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        """Never called: this node runs nothing."""
        raise AssertionError(f"a survey started no run {run_id}")

    def on_stop(self, _now: int) -> list[Effect]:
        """Stop with what is known."""
        self._repeat_at = self._stop_at = NEVER
        for one in self.seen.values():
            if self._needs_link(one):
                self._send(one.node, Goodbye("stopped"))
        self._emit(Stopped())
        return self.flush()

    def _on_answer(self, now: int, endpoint: Endpoint, answer: Welcome) -> None:
        rtt_ns = measure_round_trip(now, answer)
        if rtt_ns is None:
            return
        known = self.seen.get(endpoint)
        if known is None:
            node = NodeId(answer.node)
            known = self.seen[endpoint] = PeerSeen(
                endpoint, node, rtt_ns, bool(answer.publish), is_tracker=bool(answer.cluster)
            )
            known.full_at = answer.full_at
            known.refusal = explain_incompatibility("this node", node, answer.software)
            self._out.append(Link(node, endpoint, answer.publish))  # to hear what it publishes
            if self._needs_link(known):
                self._send(endpoint, Hello(self.me, self.incarnation, endpoint, "", "", software=CURRENT))
        else:
            known.answers += 1
            known.rtt_ns = min(known.rtt_ns, rtt_ns)
        if known.answers < PROBES:
            self._send(endpoint, make_probe(self.me, self.incarnation, now))

    def _needs_link(self, peer: PeerSeen) -> bool:
        """Return whether it tells its load to linked nodes only."""
        return not (peer.publishes or peer.is_tracker or self._only_who)

    def _stop_if_complete(self, now: int) -> list[Effect]:
        is_enough = self._only_who or all(one.is_complete for one in self.seen.values())
        if len(self.seen) == len(self._endpoints) and is_enough:
            return self.on_stop(now)
        return self.flush()
