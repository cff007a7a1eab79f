"""Forwards circuits between two neighbours that cannot dial each other.

A circuit is the byte stream of an ordinary CURVE connection between its ends, so the relay can drop it, but cannot
read, change or replay it. The ends control the flow; the relay closes a circuit that exceeds its window.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from itertools import islice

from zlb.core import endpoints, limits
from zlb.core.ids import Endpoint, NodeId
from zlb.wire.transport_messages import CircuitAck, CircuitData, CircuitMessage, CircuitOpen


@dataclass(slots=True)
class _Flow:
    """One direction of a circuit."""

    receiver: NodeId
    active_at: int
    forwarded: int = 0
    acked: int = 0


class Relay:
    """The circuits that pass through node `me`."""

    def __init__(self, me: NodeId, send: Callable[[NodeId, CircuitMessage], None]) -> None:
        self._me, self._send = me, send
        self._targets: dict[NodeId, Endpoint] = {}
        self._flows: dict[tuple[NodeId, int], _Flow] = {}
        """By sender and circuit."""
        self._circuits_of: Counter[NodeId] = Counter()
        self._unacked = 0

    def __len__(self) -> int:
        return len(self._flows) // 2

    def add_target(self, node: NodeId, key: bytes) -> None:
        """Offer circuits to a neighbour that accepts them."""
        self._targets[node] = endpoints.join_relayed(endpoints.Relayed(key, self._me, node))

    def mention_targets(self) -> tuple[Endpoint, ...]:
        """Return the endpoints of some targets. Successive calls cycle through all of them."""
        nodes = list(islice(self._targets, limits.NEIGHBOURS_TOLD_MAX))
        for node in nodes:
            self._targets[node] = self._targets.pop(node)
        return tuple(self._targets[node] for node in nodes)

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
                self._unacked -= message.offset - reverse.acked
                reverse.acked = message.offset
                self._send(flow.receiver, message)
        elif message.data and message.offset == flow.forwarded and self._has_room(flow, len(message.data)):
            flow.active_at = now
            flow.forwarded += len(message.data)
            self._unacked += len(message.data)
            self._send(flow.receiver, message)
        else:
            self._close(src, message.circuit)

    def on_lost(self, node: NodeId) -> None:
        """Close the circuits of a neighbour whose link has ended."""
        self._targets.pop(node, None)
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
        )

    def _open(self, now: int, src: NodeId, message: CircuitOpen) -> None:
        target, circuit = NodeId(message.target), message.circuit
        is_full = len(self) >= limits.RELAY_CIRCUITS_MAX or self._circuits_of[src] >= limits.CIRCUITS_MAX
        is_taken = (src, circuit) in self._flows or (target, circuit) in self._flows
        if is_full or is_taken or target == src or target not in self._targets:
            self._send(src, CircuitData(circuit))
            return
        self._flows[src, circuit], self._flows[target, circuit] = _Flow(target, now), _Flow(src, now)
        self._circuits_of.update((src, target))
        self._send(target, message)

    def _close(self, end: NodeId, circuit: int) -> None:
        ends = end, self._flows[end, circuit].receiver
        self._circuits_of -= Counter(ends)
        for node in ends:
            flow = self._flows.pop((node, circuit))
            self._unacked -= flow.forwarded - flow.acked
            self._send(node, CircuitData(circuit))
