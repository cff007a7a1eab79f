"""Simulates gateways that share the slots of their backends, with their real links, routers and queues."""

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from heapq import heappop, heappush

from zlb.core.effects import Effect
from zlb.core.events import Event, GatewayHeard, GatewayMet, Notice
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import SECOND
from zlb.core.timers import NEVER
from zlb.nodes.gateway import GatewayNode
from zlb.protocols.gateway.router import Route, Router
from zlb.protocols.gateway.slot_queue import SlotQueue
from zlb.protocols.gateway.verdicts import Verdict
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.world import World
from zlb.wire.gateway_messages import ArbiterRank


@dataclass(slots=True, eq=False)
class SimulatedRequest:
    """A request and its fate. Times in ns."""

    gateway: NodeId
    arrived: int
    work_ns: int
    preferred: str | None = None
    started: int = NEVER
    backend: str = ""
    is_refused: bool = False


class SimulatedGateway(GatewayNode):
    """A gateway whose proxy is a model: a request holds its slot for a given time.

    It sends no GATEWAY_LOAD, which under slots only breaks ties between equally busy backends.
    """

    def __init__(
        self, fleet: GatewayFleet, me: NodeId, incarnation: int, peers: Iterable[Endpoint], rng: random.Random
    ) -> None:
        super().__init__(me, incarnation, name_endpoint(me), peers, rng)
        self._fleet = fleet
        self.router = Router(fleet.backends, 1 << 30, rng, slots=fleet.slots)
        rank = ArbiterRank(me in fleet.undiallable, incarnation)
        self.queue: SlotQueue[SimulatedRequest] = SlotQueue(
            fleet.world.now, me, rank, self.router, fleet.timeout_ns
        )
        self.running: list[tuple[int, int, Route, SimulatedRequest]] = []
        """A heap, by the time at which each ends."""

    def on_request(self, now: int, request: SimulatedRequest) -> list[Effect]:
        pool = self.router.pools.default
        request.is_refused = (
            self.queue.enter(now, request, now, "GET", "/", pool, (), request.preferred) is None
        )
        return []

    def deadline(self) -> int:
        ends_at = self.running[0][0] if self.running else NEVER
        return min(super().deadline(), self.queue.deadline(), ends_at)

    def _tick_parts(self, now: int) -> None:
        if now >= self.neighbours.deadline():
            super()._tick_parts(now)
        while self.running and self.running[0][0] <= now:
            _, _, route, _ = heappop(self.running)
            self.router.end(now, route, Verdict.OK)
            self.queue.note_change()
        self._absorb(now, self.queue.on_tick(now))
        while self.queue.decided:
            queued = self.queue.decided.popleft()
            request = queued.owner
            if queued.route is None:
                request.is_refused = True
                continue
            request.started = now
            request.backend = queued.route.address
            heappush(self.running, (now + request.work_ns, queued.route.number, queued.route, request))
            if self._fleet.on_start is not None:
                self._fleet.on_start(request)

    def _emit(self, event: Event) -> None:
        if isinstance(event, GatewayHeard | GatewayMet):
            self.queue.on_link_event(self._fleet.world.now, event)
        else:
            super()._emit(event)


def name_endpoint(gateway: NodeId) -> Endpoint:
    return Endpoint(f"tcp://{gateway}:7501")


class GatewayFleet:
    """Gateways in front of equal backends. Each is given the endpoints of the first two.

    In a star, only the first can be dialled, as when the others keep the default of `--gossip`.
    """

    def __init__(
        self,
        seed: int,
        gateways: int,
        backends: int,
        slots: int,
        timeout_ns: int = 60 * SECOND,
        is_star: bool = False,
        on_start: Callable[[SimulatedRequest], None] | None = None,
    ) -> None:
        self.world = World(seed, None, self._watch, coded_every=17)
        self.names = [NodeId(f"g{number}") for number in range(gateways)]
        self.undiallable = self.names[1:] if is_star else []
        self.backends = [f"s{number}:80" for number in range(backends)]
        self.slots = slots
        self.timeout_ns = timeout_ns
        self.warnings: list[str] = []
        self.on_start = on_start
        """Called with each request that gets a slot."""
        for name in self.names:
            self._add(name)

    def send(self, at: int, gateway: NodeId, work_ns: int, preferred: str | None = None) -> SimulatedRequest:
        """Have a request arrive at that time. It is lost if the gateway is down."""
        request = SimulatedRequest(gateway, at, work_ns, preferred)
        self.world.call(at, gateway, lambda node, now: node.on_request(now, request))
        return request

    def _add(self, name: NodeId) -> None:
        peers = [name_endpoint(other) for other in self.names[:2] if other != name]
        self.world.add(
            name,
            lambda incarnation, _records, rng: SimulatedGateway(self, name, incarnation, peers, rng),
            lambda: Cpu(1, 1.0, {}),
            None if name in self.undiallable else name_endpoint(name),
            returns=False,
        )

    def _watch(self, _gateway: NodeId, event: Event) -> None:
        if isinstance(event, Notice):
            self.warnings.append(event.text)
