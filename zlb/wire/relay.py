"""Forwards circuits between two neighbours that cannot dial each other.

A circuit is the byte stream of an ordinary CURVE connection between its ends, so the relay can drop it, but cannot
read, change or replay it. The ends control the flow; the relay closes a circuit that exceeds its window.
No machine gets more than half of the relay's circuits and buffers, or of the circuits that a target can have.

Relays forward bytes, not messages, so roles are checked as on any link and zlb needs no cryptography of its own. The
price is that relayed data is encrypted twice.
"""

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice

from zlb.core import endpoints, limits
from zlb.core.ids import Endpoint, NodeId, find_machine
from zlb.wire.transport_messages import CircuitAck, CircuitData, CircuitMessage, CircuitOpen


@dataclass(slots=True)
class _Flow:
    """One direction of a circuit."""

    receiver: NodeId
    opener: str
    """The machine that has opened the circuit, and whose quota it uses."""
    target: NodeId
    active_at: int
    forwarded: int = 0
    acked: int = 0


class Relay:
    """The circuits that pass through node `me`."""

    def __init__(self, me: NodeId, send: Callable[[NodeId, CircuitMessage], None]) -> None:
        self._me, self._send = me, send
        self._targets: dict[NodeId, Endpoint] = {}
        self._services: set[NodeId] = set()
        """Further targets, which are never mentioned: they are not peers."""
        self._trusted: set[NodeId] = set()
        """The targets that any program can use. Others work only for those that ask for volunteers."""
        self._untold: dict[NodeId, dict[NodeId, None]] = {}
        """For each neighbour that has had the whole list, the targets that have come since."""
        self._flows: dict[tuple[NodeId, int], _Flow] = {}
        """By sender and circuit."""
        self._circuits_of: Counter[NodeId] = Counter()
        self._opened_by: Counter[str] = Counter()
        self._opened_to: Counter[tuple[str, NodeId]] = Counter()
        """Circuits by opener, and by opener and target."""
        self._unacked = 0
        self._unacked_of: Counter[str] = Counter()
        """By opener."""

    def __len__(self) -> int:
        return len(self._flows) // 2

    def add_target(self, node: NodeId, key: bytes, is_trusted: bool = False) -> None:
        """Offer circuits to a neighbour that accepts them."""
        if node not in self._targets:
            for untold in self._untold.values():
                if len(untold) < limits.RELAYED_TOLD_MAX:
                    untold[node] = None
        if is_trusted:
            self._trusted.add(node)
        self._targets[node] = endpoints.join_relayed(endpoints.Relayed(key, self._me, node))

    def add_service(self, node: NodeId) -> None:
        self._services.add(node)

    def mention_targets(self, asker: NodeId) -> tuple[Endpoint, ...]:
        """Return the endpoints of some targets. Successive calls cycle through all, which makes up for lost news.

        The `asker` also gets all those that it has not heard of, the trusted ones first in case it cannot dial all.
        """
        nodes = list(islice(self._targets, limits.NEIGHBOURS_TOLD_MAX))
        for node in nodes:
            self._targets[node] = self._targets.pop(node)
        untold = filter(self._targets.__contains__, self._untold.get(asker, self._targets))
        nodes = sorted(dict.fromkeys((*untold, *nodes)), key=lambda node: node not in self._trusted)
        self._untold[asker] = {}
        return tuple(self._targets[node] for node in nodes[: limits.RELAYED_TOLD_MAX])

    def on_message(self, now: int, src: NodeId, message: CircuitMessage) -> None:
        """Forward a message, or close its circuit."""
        flow = self._flows.get((src, message.circuit))
        if isinstance(message, CircuitOpen):
            self._open(now, src, message)
        elif flow is None:
            if isinstance(message, CircuitData) and message.data:
                self._send(src, CircuitData(message.circuit))
        elif isinstance(message, CircuitAck):
            reverse = self._flows[flow.receiver, message.circuit]
            if reverse.acked < message.offset <= reverse.forwarded:
                self._count_unacked(flow, reverse.acked - message.offset)
                reverse.acked = message.offset
                self._send(flow.receiver, message)
        elif message.data and message.offset == flow.forwarded and self._has_room(flow, len(message.data)):
            flow.active_at = now
            flow.forwarded += len(message.data)
            self._count_unacked(flow, len(message.data))
            self._send(flow.receiver, message)
        else:
            self._close(src, message.circuit)

    def on_lost(self, node: NodeId) -> None:
        """Close the circuits of a neighbour whose link has ended."""
        self._targets.pop(node, None)
        self._services.discard(node)
        self._trusted.discard(node)
        self._untold.pop(node, None)
        if node in self._circuits_of:
            for key in [key for key in self._flows if key[0] == node]:
                self._close(*key)

    def close_idle(self, now: int) -> None:
        """Close circuits whose ends have vanished without closing them."""
        for key, flow in list(self._flows.items()):
            if now - flow.active_at >= limits.CIRCUIT_IDLE_NS and key in self._flows:
                self._close(*key)

    def _has_room(self, flow: _Flow, size: int) -> bool:
        return (
            flow.forwarded + size - flow.acked <= limits.CIRCUIT_WINDOW_BYTES
            and self._unacked + size <= limits.RELAY_BYTES_MAX
            and self._unacked_of[flow.opener] + size <= limits.RELAY_BYTES_MAX // 2
        )

    def _count_unacked(self, flow: _Flow, size: int) -> None:
        self._unacked += size
        _add(self._unacked_of, flow.opener, size)

    def _open(self, now: int, src: NodeId, message: CircuitOpen) -> None:
        target, circuit = NodeId(message.target), message.circuit
        opener = find_machine(src)
        is_full = (
            len(self) >= limits.RELAY_CIRCUITS_MAX
            or self._circuits_of[src] >= limits.CIRCUITS_MAX
            or self._opened_by[opener] >= limits.RELAY_CIRCUITS_MAX // 2
            or self._opened_to[opener, target] >= limits.CIRCUITS_MAX // 2
        )
        is_taken = (src, circuit) in self._flows or (target, circuit) in self._flows
        is_target = target in self._targets or target in self._services
        if is_full or is_taken or target == src or not is_target:
            self._send(src, CircuitData(circuit))
            return
        self._flows[src, circuit] = _Flow(target, opener, target, now)
        self._flows[target, circuit] = _Flow(src, opener, target, now)
        self._opened_by[opener] += 1
        self._opened_to[opener, target] += 1
        self._circuits_of.update((src, target))
        self._send(target, message)

    def _close(self, end: NodeId, circuit: int) -> None:
        flow = self._flows[end, circuit]
        ends = end, flow.receiver
        _add(self._opened_by, flow.opener, -1)
        _add(self._opened_to, (flow.opener, flow.target), -1)
        for node in ends:
            _add(self._circuits_of, node, -1)
            flow = self._flows.pop((node, circuit))
            self._count_unacked(flow, flow.acked - flow.forwarded)
            self._send(node, CircuitData(circuit))


def _add[Key](counts: Counter[Key], key: Key, amount: int) -> None:
    """Change a count, and keep no entry for zero."""
    counts[key] += amount
    if not counts[key]:
        del counts[key]
