"""Decides which links of a bus carry relay circuits, from the offers in their greetings. `tunnels` moves the bytes."""

from collections.abc import Callable

import msgspec
import zmq

from zlb.core import endpoints
from zlb.core.ids import Address, Endpoint, NodeId
from zlb.core.message import Message
from zlb.core.routes import Routes
from zlb.drivers.bus.link_guard import Guard, Route, Socket, Tunnelled
from zlb.drivers.bus.sockets import LINGER_MS, PolledSockets
from zlb.drivers.bus.tunnels import Tunnels, choose_local_endpoint
from zlb.wire.messages import Goodbye, Hello, Welcome


class BusCircuits:
    """The part of a bus that uses relays, and is one. `routes` is the bus's live table of links."""

    def __init__(
        self,
        me: NodeId,
        sockets: PolledSockets,
        guard: Guard,
        routes: Routes[Route],
        send: Callable[[Address, Message], None],
    ) -> None:
        self._sockets = sockets
        self._guard = guard
        self._routes = routes
        self._send = send
        self.tunnels = Tunnels(me, sockets.poller, send, self._listen)
        self.router: Socket | None = None
        """Apart from the bus's own ROUTER, because the addresses of its connections say nothing about their senders."""
        self._dealers: dict[Socket, endpoints.Relayed] = {}
        """Those that are connected through a relay, and where they lead."""
        self._accepts_circuits = False
        """Whether our node has offered that in a greeting."""
        self._held_goodbyes: dict[Address, Message] = {}
        """A relay closes our circuits at GOODBYE, so it gets that after the nodes behind it have had theirs."""
        self._hello: tuple[Route, Hello] | None = None
        self._welcome: tuple[Route, Welcome] | None = None
        """These two are the latest greetings, which the node is handling."""

    def is_tunnel(self, route: Route) -> bool:
        return isinstance(route, Tunnelled) or route in self._dealers

    def find_relay_key(self, route: Route) -> bytes:
        """Return the key at the other end of a link that may carry circuits: a direct one with a member. Else empty."""
        node = self._routes.nodes.get(route)
        if node is None or self.is_tunnel(route):
            return b""
        return self._guard.find_relay_key(node)

    def can_relay(self, node: NodeId) -> bool:
        route = self._routes.to.get(node)
        return route is not None and bool(self.find_relay_key(route))

    # -- greetings

    def on_received(self, route: Route, message: Message) -> None:
        if isinstance(message, Hello):
            self._hello = route, message
        elif isinstance(message, Welcome):
            self._welcome = route, message

    def on_own_hello(self, hello: Hello) -> None:
        self._accepts_circuits |= hello.accepts_circuits or hello.is_service

    def complete_welcome(self, route: Route, welcome: Welcome) -> Welcome:
        """Take up the offers of the HELLO that our node accepts. Add whom its sender can reach through us."""
        self._accepts_circuits |= welcome.accepts_circuits
        if self._hello is None:
            return welcome
        greeted_route, hello = self._hello
        if greeted_route != route or not self.find_relay_key(route):
            return welcome
        node = self._routes.nodes[route]
        if hello.accepts_circuits:
            self._add_target(node, route)
        if hello.is_service:
            self.tunnels.relay.add_service(node)
        if not hello.wants_circuits:
            return welcome
        return msgspec.structs.replace(welcome, relayed=self.tunnels.relay.mention_targets(node))

    def on_link(self, node: NodeId, route: Route) -> None:
        """Take up the offer of the WELCOME that has led to this link."""
        if self._welcome is None:
            return
        greeted_route, welcome = self._welcome
        if greeted_route is route and welcome.accepts_circuits:
            self._add_target(node, route)

    def _add_target(self, node: NodeId, route: Route) -> None:
        if key := self.find_relay_key(route):
            self.tunnels.relay.add_target(node, key, self._guard.may_return_pickles(node))

    def hold_goodbye(self, to: Address, goodbye: Goodbye) -> bool:
        """Keep a GOODBYE back if we have circuits through its receiver. Return whether it was kept."""
        if not self.tunnels.uses(to):
            return False
        self._held_goodbyes[to] = goodbye
        return True

    def on_lost(self, who: Address) -> None:
        self.tunnels.on_lost(NodeId(who))
        if who in self._held_goodbyes:
            self._send(who, self._held_goodbyes.pop(who))

    # -- sockets

    def open_entrance(self, dealer: Socket, relayed: Endpoint) -> Endpoint:
        """Return the local endpoint to which `dealer` has to connect. Raises `OSError`."""
        self._dealers[dealer] = endpoints.split_relayed(relayed)
        return self.tunnels.open_entrance(self._dealers[dealer])

    def forget_dealer(self, dealer: Socket) -> None:
        if dealer in self._dealers:
            self.tunnels.close_entrance(self._dealers.pop(dealer))

    def close(self) -> None:
        """Call this while the links with the relays are still open."""
        for socket in (self.router, *self._dealers):
            if socket is not None:
                socket.close(LINGER_MS)
        self.tunnels.close(LINGER_MS / 1000)
        while self._held_goodbyes:
            self._send(*self._held_goodbyes.popitem())

    def _listen(self) -> Endpoint | None:
        """Return the local endpoint at which incoming circuits end; None if our node accepts none."""
        if self._guard.keys is None or not self._accepts_circuits:
            return None
        if self.router is None:
            self.router = self._sockets.open_router()
            self._guard.protect_listener(self.router, None)
        if not self.router.last_endpoint:
            self.router.bind(choose_local_endpoint())
        return Endpoint(self.router.getsockopt_string(zmq.LAST_ENDPOINT))
