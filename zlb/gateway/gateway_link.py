"""Connects a gateway with other gateways and with agents.

A thread beside the proxy keeps the links, and only passes messages on. The router and the queue live in the proxy's
event loop, so a gateway whose loop hangs stops reporting, and loses its slots.
"""

import asyncio
import random
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

import zmq

from zlb.core import endpoints
from zlb.core.effects import Effect
from zlb.core.events import (
    EndpointSilent,
    Event,
    GatewayHeard,
    GatewayMet,
    NameTaken,
    NeighbourLost,
    NeighbourRefused,
    Notice,
)
from zlb.core.ids import Endpoint, NodeId
from zlb.core.refusals import RefusalFilter
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor, ReactorThread
from zlb.gateway.queue_driver import QueueDriver
from zlb.membership.connections import open_bus
from zlb.nodes.gateway import GatewayNode
from zlb.protocols.gateway.router import Router
from zlb.protocols.gateway.slot_queue import SlotQueue
from zlb.protocols.membership.permissions import Operation
from zlb.wire.gateway_messages import ArbiterRank, GatewayLoad, ServerLoad


class GatewayLink:
    """Tells other gateways the work that servers have from us, and `router` what they and agents say.

    It also carries the messages of `queue`. `say` gets a line about each gateway that comes, and each gateway or agent
    that goes. `complain` gets one about whatever keeps them from cooperating.
    """

    def __init__(
        self,
        gossip: Endpoint,
        peers: Iterable[Endpoint],
        state_dir: Path,
        router: Router,
        accept_agents: bool,
        queue_timeout_ns: int,
        say: Callable[[str], None],
        complain: Callable[[str], None],
    ) -> None:
        self._router, self._loop, self._say = router, asyncio.get_running_loop(), say
        self._complain = complain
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
        rank = ArbiterRank(endpoints.is_local(bus.listen), time.time_ns())
        self.queue = QueueDriver(
            SlotQueue(time.monotonic_ns(), bus.me, rank, router, queue_timeout_ns), router, self._perform
        )
        self._reactor = Reactor(self.node, bus, self._on_event)
        self._thread = ReactorThread(self._reactor, "gateway link")

    @property
    def has_failed(self) -> bool:
        """Whether the thread has ended with an error, which `close` raises."""
        return self._thread.failure is not None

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

    def _perform(self, effects: list[Effect]) -> None:
        self._reactor.call(lambda _now: effects)

    def _on_event(self, event: Event) -> None:
        if self._refusals.is_repeated(event):
            return
        match event:
            case GatewayHeard() | GatewayMet():
                with suppress(RuntimeError):  # the event loop has ended
                    self._loop.call_soon_threadsafe(self._hear, event)
            case Notice(text):
                self._complain(text)
            case NeighbourLost(node, reason):
                self._say(f"{node} is gone: {reason}{self._explain_limit()}")
            case NeighbourRefused(where, _, why):
                self._complain(f"{where} refuses: {why}{self._explain_limit()}")
            case EndpointSilent(endpoint):
                self._complain(f"no gateway answers at {endpoint}; still trying{self._explain_limit()}")
            case NameTaken(why):
                self._complain(f"{why}: restart this gateway, or others will confuse the two")

    def _explain_limit(self) -> str:
        return "; slots are shared only among connected gateways" if self._router.limits_digest else ""

    def _hear(self, event: GatewayHeard | GatewayMet) -> None:
        now = time.monotonic_ns()
        self.queue.core.on_link_event(now, event)
        self.queue.schedule()
        if isinstance(event, GatewayMet):
            self._say(f"{event.gateway} shares these servers")
            return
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
            case None:
                self._refused.discard(event.gateway)
                self._router.forget(now, event.gateway)
