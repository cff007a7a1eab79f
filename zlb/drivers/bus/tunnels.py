"""The ends of relay circuits: pumps bytes between a local ZeroMQ connection and messages to a relay.

```
 DEALER ── local socket ── Tunnels ══ link ══ Relay ══ link ══ Tunnels ── local socket ── ROUTER
    └──────────────────────────────── CURVE, end to end ─────────────────────────────────────┘
```

libzmq runs CURVE only over its own connections, hence the local sockets. They carry ciphertext and confer no trust.
"""

import os
import selectors
import socket
import time
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

import zmq

from zlb.core import endpoints, limits
from zlb.core.endpoints import Relayed
from zlb.core.ids import Endpoint, NodeId, find_machine
from zlb.core.timers import NEVER
from zlb.drivers.bus.socket_poller import POLLOUT, SocketPoller
from zlb.drivers.system.sockets import HAS_ABSTRACT_SOCKETS, POLLIN, unix_family
from zlb.wire.relay import Relay
from zlb.wire.transport_messages import CircuitAck, CircuitData, CircuitMessage, CircuitOpen

READ_BYTES = 256 * 1024
ACK_BYTES = 64 * 1024
"""Consumed bytes are acknowledged in steps of at least this size."""
CONNECT_S = 1.0


@dataclass(slots=True, eq=False)
class _End:
    """Our end of one circuit. The counters are offsets in its two byte streams."""

    relay: NodeId
    circuit: int
    pipe: socket.socket
    heard_at: int
    sent: int = 0
    acked: int = 0
    received: int = 0
    reported: int = 0
    unwritten: bytearray = field(default_factory=bytearray)

    @property
    def credit(self) -> int:
        return limits.CIRCUIT_WINDOW_BYTES - (self.sent - self.acked)


def choose_local_endpoint() -> Endpoint:
    """Return an endpoint to bind that only this machine can reach. On Linux it takes neither a port nor a file."""
    return Endpoint(f"ipc://@zlb-{os.urandom(12).hex()}" if HAS_ABSTRACT_SOCKETS else "tcp://127.0.0.1:*")


class Tunnels:
    """The circuits that start or end at node `me`, and the `relay` for those that pass through it.

    `find_listener` returns the local endpoint at which incoming circuits end, or None to refuse them.
    """

    def __init__(
        self,
        me: NodeId,
        poller: SocketPoller,
        send: Callable[[NodeId, CircuitMessage], None],
        find_listener: Callable[[], Endpoint | None],
    ) -> None:
        self._me, self._poller, self._send, self._find_listener = me, poller, send, find_listener
        self.relay = Relay(me, send)
        self._entrances: dict[int, tuple[socket.socket, Relayed]] = {}
        """The local listeners that our DEALERs connect to, by descriptor. Each connection becomes a circuit."""
        self._ends: dict[tuple[NodeId, int], _End] = {}
        self._by_descriptor: dict[int, _End] = {}
        self.tick_at = NEVER
        """The time in ns at which to call `on_tick`."""

    def open_entrance(self, destination: Relayed) -> Endpoint:
        """Return a local endpoint that leads to `destination`. Raises `OSError`."""
        endpoint = choose_local_endpoint()
        family, address = _to_address(endpoint)
        listener = socket.create_server(address, family=family)
        listener.setblocking(False)
        self._entrances[listener.fileno()] = listener, destination
        self._poller.register_link(listener.fileno())
        return Endpoint(endpoint.replace("*", str(listener.getsockname()[1])))

    def close_entrance(self, destination: Relayed) -> None:
        """Open no more circuits to `destination`. The current one ends when its DEALER has sent everything."""
        for descriptor, (listener, leads_to) in list(self._entrances.items()):
            if leads_to == destination:
                del self._entrances[descriptor]
                self._poller.unregister(descriptor)
                listener.close()

    def uses(self, relay: str) -> bool:
        """Return whether one of our own circuits runs over the link with that node."""
        return any(end.relay == relay for end in self._ends.values())

    def on_ready(self, now: int, descriptor: int) -> None:
        """Serve a local socket that the poller has reported."""
        if descriptor in self._entrances:
            self._dial(now, *self._entrances[descriptor])
        elif end := self._by_descriptor.get(descriptor):
            self._pump(end)

    def on_message(self, now: int, src: NodeId, message: CircuitMessage) -> None:
        """Handle a message from a neighbour on a direct link with keys."""
        self.tick_at = min(self.tick_at, now + limits.CIRCUIT_IDLE_NS)
        end = self._ends.get((src, message.circuit))
        if end is None:
            if not (isinstance(message, CircuitOpen) and message.target == self._me):
                self.relay.on_message(now, src, message)
            elif not self._accept(now, src, message.circuit):
                self._send(src, CircuitData(message.circuit))
        elif isinstance(message, CircuitAck) and end.acked <= message.offset <= end.sent:
            end.acked = message.offset
            self._pump(end)
        elif (
            isinstance(message, CircuitData)
            and message.offset == end.received
            and 0 < len(message.data) <= limits.CIRCUIT_WINDOW_BYTES - len(end.unwritten)
        ):
            end.heard_at = now
            end.received += len(message.data)
            end.unwritten += message.data
            self._pump(end)
        else:
            self._close(end)

    def on_lost(self, node: NodeId) -> None:
        """Close the circuits that use the link with `node`."""
        self.relay.on_lost(node)
        for end in [end for end in self._ends.values() if end.relay == node]:
            self._close(end)

    def on_tick(self, now: int) -> None:
        """Close idle circuits."""
        self.relay.close_idle(now)
        for end in [end for end in self._ends.values() if now - end.heard_at >= limits.CIRCUIT_IDLE_NS]:
            self._close(end)
        self.tick_at = now + limits.CIRCUIT_IDLE_NS if self._ends or len(self.relay) else NEVER

    def close(self, linger_s: float) -> None:
        """Forward the last bytes of the ZeroMQ sockets, which must be closed already, and close all circuits."""
        for _, destination in list(self._entrances.values()):
            self.close_entrance(destination)
        deadline = time.monotonic() + linger_s
        while (ends := [end for end in self._ends.values() if end.credit]) and time.monotonic() < deadline:
            with selectors.DefaultSelector() as selector:
                for end in ends:
                    selector.register(end.pipe, selectors.EVENT_READ, end)
                ready = selector.select(deadline - time.monotonic())
            for key, _ in ready:
                self._pump(key.data)
        for end in list(self._ends.values()):
            self._close(end)

    def _dial(self, now: int, listener: socket.socket, destination: Relayed) -> None:
        try:
            pipe, _ = listener.accept()
        except OSError:  # The DEALER has gone, or will connect again.
            return
        if not self._make_room(destination.relay):
            pipe.close()
            return
        circuit = int.from_bytes(os.urandom(7))
        self._send(destination.relay, CircuitOpen(circuit, destination.target))
        self._add(_End(destination.relay, circuit, pipe, now))

    def _accept(self, now: int, relay: NodeId, circuit: int) -> bool:
        pipe = None
        try:
            listener = self._find_listener()
            if listener is None or not self._make_room(relay):
                return False
            family, address = _to_address(listener)
            pipe = socket.socket(family)
            pipe.settimeout(CONNECT_S)
            pipe.connect(address)
        except OSError, zmq.ZMQError:  # Out of descriptors.
            if pipe is not None:
                pipe.close()
            return False
        self._add(_End(relay, circuit, pipe, now))
        return True

    def _make_room(self, relay: NodeId) -> bool:
        """Return whether another circuit may run over `relay`. One relay may have all, but only while no other asks."""
        if len(self._ends) < limits.CIRCUITS_MAX:
            return True
        held = Counter(find_machine(end.relay) for end in self._ends.values())
        greediest, count = held.most_common(1)[0]
        if count <= held[find_machine(relay)] + 1:
            return False
        self._close(
            next(end for end in reversed(self._ends.values()) if find_machine(end.relay) == greediest)
        )
        return True

    def _add(self, end: _End) -> None:
        end.pipe.setblocking(False)
        if end.pipe.family == socket.AF_INET:
            end.pipe.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._ends[end.relay, end.circuit] = self._by_descriptor[end.pipe.fileno()] = end
        self._pump(end)

    def _pump(self, end: _End) -> None:
        try:
            self._write(end)
        except BlockingIOError:
            pass
        except OSError:  # The ZeroMQ socket is closed, but its last bytes may still be readable.
            end.unwritten.clear()
        try:
            self._read(end)
        except BlockingIOError:
            pass
        except OSError, EOFError:
            self._close(end)
            return
        events = (POLLIN if end.credit else 0) | (POLLOUT if end.unwritten else 0)
        self._poller.register_link(end.pipe.fileno(), events)

    def _write(self, end: _End) -> None:
        if end.unwritten:
            del end.unwritten[: end.pipe.send(end.unwritten)]
        consumed = end.received - len(end.unwritten)
        if consumed - end.reported >= ACK_BYTES:
            end.reported = consumed
            self._send(end.relay, CircuitAck(end.circuit, consumed))

    def _read(self, end: _End) -> None:
        if not end.credit:
            return
        data = end.pipe.recv(min(end.credit, READ_BYTES))
        if not data:
            raise EOFError
        self._send(end.relay, CircuitData(end.circuit, end.sent, memoryview(data)))
        end.sent += len(data)

    def _close(self, end: _End) -> None:
        del self._ends[end.relay, end.circuit], self._by_descriptor[end.pipe.fileno()]
        self._poller.unregister(end.pipe.fileno())
        end.pipe.close()
        self._send(end.relay, CircuitData(end.circuit))


def _to_address(endpoint: Endpoint) -> tuple[socket.AddressFamily, str | tuple[str, int]]:
    parts = endpoints.parse(endpoint)
    if parts.transport == "tcp":
        return socket.AF_INET, (parts.host, 0 if parts.port == "*" else int(parts.port))
    return unix_family(), "\0" + parts.address.removeprefix("@")
