"""Simulates the network between machines, with connections and subscriptions like ZeroMQ's, and its faults.

As with ZeroMQ, the socket of a dialler reconnects by itself when the listener returns. To the listener, that is a new
connection, from an unknown node.
"""

import random
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field

from zlb.core.ids import Address, Connection, Endpoint, NodeId, is_endpoint
from zlb.core.limits import RECEIVE_QUEUE_MAX, SEND_QUEUE_MAX, SOCKETS_MAX
from zlb.core.message import Advert, Message
from zlb.core.routes import Routes
from zlb.sim.engine.bandwidth import Bandwidth
from zlb.sim.engine.faults import Faults
from zlb.wire.codec import attach_content, decode, detach_content, encode
from zlb.wire.messages import Hello, Welcome

CALM_DELAY_NS = 100_000
"""The latency when there are no faults: that of a local network."""
RESETS = 0.02
"""The share of lost messages with which their connection breaks, too. It is then made anew."""
Deliver = Callable[[int, NodeId, NodeId, Message, "SimulatedConnection | None"], None]
"""Called with the delay in ns, sender, receiver, message, and connection; None for publications."""


@dataclass(slots=True, eq=False)
class SimulatedConnection:
    """A connection between two machines. `name` is the address that the listener has for it."""

    dialler: NodeId
    listener: NodeId
    endpoint: Endpoint
    name: Connection
    is_open: bool = True
    in_flight: int = 0
    """The number of messages that have not arrived yet, in both directions. `World._arrive` subtracts each."""
    greeted: set[NodeId] = field(default_factory=set)
    """The ends that have paid for its handshake."""


class Network:
    """Decides which messages arrive, when, and how often. There are no faults once `faults` is None."""

    def __init__(
        self,
        faults: Faults | None,
        rng: random.Random,
        deliver: Deliver,
        coded_every: int = 1,
        clock: Callable[[], int] = int,
    ) -> None:
        self.faults = faults
        self.sent = 0
        """The number of messages that were sent. A publication counts once for each subscriber."""
        self.listeners: dict[Endpoint, NodeId] = {}
        """The node at each endpoint. `World` enters it when a machine is added or starts."""
        self.lost = 0
        """The number of messages that were sent and did not arrive."""
        self.unsent = 0
        """The number of messages for which there was no connection."""
        self.has_links = True
        """Whether nodes introduce themselves with HELLO. If not, receivers always know the sender."""
        self.is_cut: Callable[[NodeId, NodeId], bool] | None = None
        """Returns whether messages from one node to another are lost, because of a partition; None if there is none."""
        self.get_latency_ns: Callable[[NodeId, NodeId], int] | None = None
        """Returns the latency from one node to another when there are no faults; None for `CALM_DELAY_NS`."""
        self.bandwidth: Bandwidth[SimulatedConnection] | None = None
        """None while all bandwidth is unlimited, which is much faster to simulate."""
        self._clock = clock
        self._rng = rng
        self._deliver = deliver
        self._to_code = 0
        self._coded_every = coded_every
        """One of this many messages is encoded and decoded: every one, unless speed matters more."""
        self._dialled: defaultdict[NodeId, dict[Endpoint, SimulatedConnection]] = defaultdict(dict)
        """The connections that each machine has dialled."""
        self._routes: defaultdict[NodeId, Routes[SimulatedConnection]] = defaultdict(Routes)
        self._connections: dict[Connection, SimulatedConnection] = {}
        self._count = 0
        self._publishers: set[NodeId] = set()
        """Machines that accept subscribers. Others send their publications over all links."""
        self._subscribers: defaultdict[NodeId, dict[NodeId, None]] = defaultdict(dict)
        """The subscribers of each publisher, in the order in which they subscribed."""
        self._subscriptions: defaultdict[NodeId, dict[NodeId, NodeId]] = defaultdict(dict)
        """The publishers of each subscriber, by the ids that it knows them by."""

    def limit_uplink(self, machine: NodeId, bytes_per_s: float) -> None:
        """Limit how fast a machine sends. The first call turns on bulk lanes, and must precede all links."""
        self.bandwidth = self.bandwidth or Bandwidth(self._clock, self._transmit)
        self.bandwidth.bytes_per_s[machine] = bytes_per_s

    # -- effects

    def send(self, src: NodeId, to: Address, message: Message) -> None:
        """Send a message to a linked node, over a connection, or to an endpoint, which is dialled if necessary."""
        connection = self._routes[src].to.get(to) or self._find_connection(src, to)
        if isinstance(message, Hello | Welcome) and message.publish:
            self._publishers.add(src)
        if connection is None or not connection.is_open:
            self.unsent += 1
        elif self.bandwidth is None:
            self._transmit(src, connection, message)
        elif not self.bandwidth.send(src, connection, message):
            self.lost += 1

    def publish(self, src: NodeId, message: Message) -> None:
        """Send a message to all subscribers, or over the links if `src` does not accept subscribers."""
        message = self._encode_and_decode(message)
        if src in self._publishers:
            for subscriber in self._subscribers[src]:
                self._carry(src, subscriber, message, None)
        else:
            for node in self._routes[src].list_audience():
                connection = self._routes[src].to[node]
                self._carry(
                    src,
                    connection.listener if connection.dialler == src else connection.dialler,
                    message,
                    connection,
                )

    def link(
        self, machine: NodeId, node: NodeId, address: Address, publish: str, gets_adverts: bool = True
    ) -> None:
        """Perform the effect `Link` of `machine`."""
        connection = self._find_connection(machine, address)
        if connection is None:
            return
        self._routes[machine].link(node, connection, gets_adverts)
        if publish:
            self._unsubscribe(machine, node)
            publisher = connection.listener if connection.dialler == machine else connection.dialler
            self._subscribers[publisher][machine] = None
            self._subscriptions[machine][node] = publisher

    def hang_up(self, machine: NodeId, who: Address) -> None:
        """Perform the effect `HangUp` of `machine`."""
        connection = self._dialled[machine].pop(Endpoint(who), None)
        if connection is not None:
            self._routes[machine].close(connection)
            self._close(connection)
        for connection in self._routes[machine].forget(who):
            if self.bandwidth is not None:
                self.bandwidth.lanes_of(machine).forget(connection)
            if connection.dialler == machine:
                self.hang_up(machine, connection.endpoint)
        self._unsubscribe(machine, NodeId(who))

    # -- events

    def find_source(
        self, receiver: NodeId, src: NodeId, message: Message, connection: SimulatedConnection | None
    ) -> Address | None:
        """Return the address that the receiver of a message sees as its source; None if the message is dropped."""
        if not self.has_links:
            return src
        if connection is None:
            node = NodeId(message.node) if isinstance(message, Advert) else src
            return node if node in self._subscriptions[receiver] else None
        if receiver == connection.dialler and not connection.is_open:
            return None
        node = self._routes[receiver].nodes.get(connection, NodeId(""))
        if node and not isinstance(message, Hello | Welcome):
            return node
        return (
            connection.endpoint
            if receiver == connection.dialler and src == connection.listener
            else connection.name
        )

    def on_crash(self, machine: NodeId) -> None:
        """Close the connections that `machine` has dialled. Those to it stay, as diallers reconnect."""
        for connection in self._dialled.pop(machine, {}).values():
            self._close(connection)
        self._routes.pop(machine, None)
        if self.bandwidth is not None:
            self.bandwidth.on_crash(machine)
        for node in list(self._subscriptions[machine]):
            self._unsubscribe(machine, node)

    # -- helpers

    def _find_connection(self, machine: NodeId, address: Address) -> SimulatedConnection | None:
        """Return the connection for an address. An endpoint is dialled if there is no connection yet."""
        if not is_endpoint(address):
            return self._connections.get(Connection(address))
        dialled, endpoint = self._dialled[machine], Endpoint(address)
        listener = self.listeners.get(endpoint)
        if endpoint not in dialled and listener is not None and len(dialled) < SOCKETS_MAX:
            dialled[endpoint] = self._connect(machine, listener, endpoint)
        return dialled.get(endpoint)

    def _connect(self, dialler: NodeId, listener: NodeId, endpoint: Endpoint) -> SimulatedConnection:
        self._count += 1
        name = Connection(f"from {dialler} {self._count}")
        connection = self._connections[name] = SimulatedConnection(dialler, listener, endpoint, name)
        return connection

    def _close(self, connection: SimulatedConnection) -> None:
        connection.is_open = False
        del self._connections[connection.name]

    def _reset(self, connection: SimulatedConnection) -> None:
        """Replace a broken connection with a new one, as the dialler's socket does. To the listener it is unknown."""
        if not connection.is_open:
            return
        new = self._connect(connection.dialler, connection.listener, connection.endpoint)
        self._routes[connection.dialler].replace(connection, new)
        self._dialled[connection.dialler][connection.endpoint] = new
        self._close(connection)

    def _unsubscribe(self, machine: NodeId, node: NodeId) -> None:
        publisher = self._subscriptions[machine].pop(node, None)
        if publisher is not None:
            del self._subscribers[publisher][machine]

    def _encode_and_decode(self, message: Message) -> Message:
        """Return a message as its receiver decodes it, to find what the codec would lose."""
        self._to_code -= 1
        if self._to_code > 0:
            return message
        self._to_code = self._coded_every
        head, content = detach_content(message)
        return attach_content(decode(encode(head)), content)

    def _transmit(self, src: NodeId, connection: SimulatedConnection, message: Message) -> bool:
        if connection.is_open:
            receiver = connection.listener if connection.dialler == src else connection.dialler
            self._carry(src, receiver, self._encode_and_decode(message), connection)
        return connection.is_open

    def _carry(
        self, src: NodeId, receiver: NodeId, message: Message, connection: SimulatedConnection | None
    ) -> None:
        faults, rng = self.faults, self._rng
        self.sent += 1
        is_cut = self.is_cut is not None and self.is_cut(src, receiver)
        is_full = connection is not None and connection.in_flight >= SEND_QUEUE_MAX + RECEIVE_QUEUE_MAX
        if is_cut or is_full:
            self.lost += 1
            return
        queued_ns = 0 if self.bandwidth is None else self.bandwidth.occupy_uplink(src, message)
        if faults is None:
            if connection is not None:
                connection.in_flight += 1
            latency_ns = CALM_DELAY_NS if self.get_latency_ns is None else self.get_latency_ns(src, receiver)
            self._deliver(queued_ns + latency_ns, src, receiver, message, connection)
            return
        copies = 0 if rng.random() < faults.loss else 1 + (rng.random() < faults.double)
        if not copies:
            self.lost += 1
            if connection is not None and rng.random() < RESETS:
                self._reset(connection)
        if connection is not None:
            connection.in_flight += copies
        for _ in range(copies):
            self._deliver(
                queued_ns + rng.randint(faults.delay_ns_min, faults.delay_ns_max),
                src,
                receiver,
                message,
                connection,
            )
