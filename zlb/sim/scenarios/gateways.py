"""Simulates gateways that distribute requests among servers, with the code by which `zlb gateway` chooses."""

import heapq
import random
from collections import Counter
from collections.abc import Callable

from zlb.core.limits import MS, SECOND
from zlb.protocols.gateway.policies import COOPERATIVE, GatewayPolicy
from zlb.protocols.gateway.router import PERIOD_NS, Route, Router
from zlb.protocols.gateway.verdicts import Verdict
from zlb.wire.gateway_messages import ServerLoad

REPORT_NS = 100 * MS
"""The time between two messages of an agent."""
Draw = Callable[[random.Random], tuple[str, float]]
"""Draws a request: its path, and how long it takes at a server that is not slow, in ns."""


def draw_exponential(mean_ns: int) -> Draw:
    """Return a function that draws requests of one kind, with exponential times of mean `mean_ns`."""
    return lambda rng: ("/", rng.expovariate(1 / mean_ns))


class GatewayModel:
    """`gateways` gateways that share `servers` equal servers, which do one request after the other.

    With `tells`, gateways report to each other every `period_ns`. Without `queues`, servers do all requests at the same
    time. With `agents`, servers report their CPU time. Clients give up after `patience_ns`.
    """

    def __init__(
        self,
        gateways: int,
        servers: int = 5,
        work_ns: int = 10 * MS,
        tells: bool = True,
        period_ns: int = PERIOD_NS,
        seed: int = 1,
        policy: GatewayPolicy = COOPERATIVE,
        draw: Draw | None = None,
        queues: bool = True,
        patience_ns: int = 3600 * SECOND,
        agents: bool = False,
    ) -> None:
        self.rng = random.Random(seed)
        self.servers = [f"s{number}" for number in range(1, servers + 1)]
        self.routers = [
            Router(self.servers, 1 << 30, random.Random(f"{seed}/{one}"), policy) for one in range(gateways)
        ]
        self.work_ns, self.tells, self.period_ns = work_ns, tells, period_ns
        self.slow = dict.fromkeys(self.servers, 1.0)
        """The factor by which requests take longer, for each server."""
        self.took_ns: list[int] = []
        """How long each request took, or would have taken if the client had not given up."""
        self.messages = 0
        """The number of messages between gateways."""
        self.now = 0
        self._draw, self._queues, self._patience_ns = draw or draw_exponential(work_ns), queues, patience_ns
        self._free_at = dict.fromkeys(self.servers, 0)
        self._used_ns = dict.fromkeys(self.servers, 0)
        self._report_at = 0 if agents else 1 << 62
        self._tell_at = 0
        self._ends: list[tuple[int, int, Router, Route, Verdict | None]] = []
        """A heap of the requests in flight. As in the proxy, one that its client abandons has no verdict."""

    def run(self, seconds: float, load: float) -> Counter[str]:
        """Simulate requests that come at random and need the part `load` of the servers' capacity.

        Return how many requests each server got.
        """
        until, got = self.now + int(seconds * SECOND), Counter[str]()
        every_ns = self.work_ns / len(self.servers) / load
        while self.now < until:
            self.now += round(self.rng.expovariate(1 / every_ns))
            while self._ends and self._ends[0][0] <= self.now:
                at, _, router, route, verdict = heapq.heappop(self._ends)
                router.end(at, route, verdict)
            if self.tells and self.now >= self._tell_at:
                self._tell()
            if self.now >= self._report_at:
                self._report()
            got[self._send(self.rng.choice(self.routers))] += 1
        return got

    def run_evenly(self, seconds: float, load: float) -> None:
        """Run until queues have their usual length, and then for `seconds`. `took_ns` has only the latter requests."""
        self.run(seconds / 4, load)
        self.took_ns.clear()
        self.run(seconds, load)

    def _send(self, router: Router) -> str:
        """Give a request to the server that `router` chooses."""
        path, needs_ns = self._draw(self.rng)
        route = router.begin(self.now, "GET", path)
        assert route is not None
        begins_at = max(self.now, self._free_at[route.address]) if self._queues else self.now
        ends_at = begins_at + round(needs_ns * self.slow[route.address])
        self._free_at[route.address] = ends_at
        self._used_ns[route.address] += ends_at - begins_at
        self.took_ns.append(ends_at - self.now)
        left_at = min(ends_at, self.now + self._patience_ns)
        verdict = Verdict.OK if left_at == ends_at else None
        heapq.heappush(self._ends, (left_at, len(self.took_ns), router, route, verdict))
        return route.address

    def _tell(self) -> None:
        self._tell_at = self.now + self.period_ns
        for sender, load in enumerate([router.report(self.now) for router in self.routers]):
            if load is None:
                continue
            self.messages += len(self.routers) - 1
            for receiver, router in enumerate(self.routers):
                if receiver != sender:
                    router.hear(self.now, f"g{sender}", load)

    def _report(self) -> None:
        """Report to all gateways how much CPU time each server has used."""
        self._report_at = self.now + REPORT_NS
        for server in self.servers:
            used_ns = self._used_ns[server] - max(0, self._free_at[server] - self.now)
            for router in self.routers:
                router.hear_agent(self.now, f"a{server}", ServerLoad(self.now, server, 0, 0, None, used_ns))
