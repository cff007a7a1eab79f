"""Exchanges loads with other gateways and with agents, in a thread beside the proxy."""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

import zmq

from zlb.core.events import (
    EndpointSilent,
    Event,
    GatewayHeard,
    NameTaken,
    NeighbourLost,
    NeighbourRefused,
    NeighbourUp,
)
from zlb.core.ids import Endpoint, NodeId
from zlb.core.refusals import RefusalFilter
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor, ReactorThread
from zlb.membership.connections import open_bus
from zlb.nodes.gateway import GatewayNode
from zlb.protocols.gateway.router import Router
from zlb.protocols.membership.permissions import Operation
from zlb.wire.gateway_messages import GatewayLoad, ServerLoad


class GatewayLink:
    """Tells other gateways the work that servers have from us, and `router` what they and agents say.

    `say` gets a line about each gateway that comes or cannot be had, each gateway or agent that goes, and each agent
    of a server that the gateway does not have.
    """

    def __init__(
        self,
        gossip: Endpoint,
        peers: Iterable[Endpoint],
        state_dir: Path,
        router: Router,
        accept_agents: bool,
        say: Callable[[str], None],
    ) -> None:
        self._router, self._loop, self._say = router, asyncio.get_running_loop(), say
        self._accept_agents = accept_agents
        self._refused: set[NodeId] = set()
        self._refusals = RefusalFilter()
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        bus = open_bus(
            draw_node_id("g"), state_dir, peers, gossip, context=self._context, offers=Operation.GOSSIP
        )
        assert bus.listen is not None
        self.endpoint = bus.listen
        self.node = GatewayNode(bus.me, time.time_ns(), bus.listen, peers, random.Random())
        self._reactor = Reactor(self.node, bus, self._on_event)
        self._thread = ReactorThread(self._reactor, "gateway link")

    def tell(self) -> None:
        """Send our loads to all gateways, if they need to hear them."""
        if self.node.neighbours.linked and (load := self._router.report(time.monotonic_ns())) is not None:
            self._reactor.call(lambda _now: self.node.on_load(load))

    def try_dialling(self, endpoint: Endpoint) -> None:
        """Connect with another gateway that may listen there."""
        self._reactor.call(lambda now: self.node.try_dialling(now, endpoint))

    def close(self) -> None:
        """Leave the other gateways, and end the thread."""
        self._thread.join()
        self._context.term()

    def _on_event(self, event: Event) -> None:
        if self._refusals.is_repeated(event):
            return
        match event:
            case GatewayHeard():
                with suppress(RuntimeError):  # the event loop has ended
                    self._loop.call_soon_threadsafe(self._hear, event)
            case NeighbourUp(node) if self.node.neighbours.listen_of(node):
                self._say(f"{node} shares these servers")
            case NeighbourLost(node, reason):
                self._say(f"{node} is gone: {reason}")
            case NeighbourRefused(where, _, why):
                self._say(f"{where} refuses: {why}")
            case EndpointSilent(endpoint):
                self._say(f"no gateway answers at {endpoint}; still trying")
            case NameTaken(why):
                self._say(f"{why}: restart this gateway, or others will confuse the two")

    def _hear(self, event: GatewayHeard) -> None:
        now = time.monotonic_ns()
        match event.load:
            case GatewayLoad():
                self._router.hear(now, event.gateway, event.load)
            case ServerLoad(address=address):
                if self._accept_agents:
                    self._router.announce(now, event.gateway, address)
                elif address not in self._router.backends and event.gateway not in self._refused:
                    self._refused.add(event.gateway)
                    self._say(
                        f"{address} has an agent but gets no requests: add --backend {address}, or --accept-agents"
                    )
                self._router.hear_agent(now, event.gateway, event.load)
            case _:
                self._refused.discard(event.gateway)
                self._router.forget(now, event.gateway)
