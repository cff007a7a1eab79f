"""Policies by which a gateway chooses among servers, which it draws in random order.

All see the same servers: those that work, have room, and do not drain.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from operator import attrgetter, itemgetter
from typing import NamedTuple

from zlb.core.limits import GATEWAY_BACKENDS_MAX, SECOND
from zlb.protocols.gateway.backend import FAILED_SLOWNESS, Backend

HOT = 2**-0.25
"""`prequal`: share of the servers that have few requests."""
DRAWS_MAX = 128
"""`cooperative`: bounds the time of a choice among thousands of busy servers."""
IDLE_COMPARED = 8
"""`cooperative`: idle servers among which it looks for one that other gateways are unlikely to choose."""
SLACK = 0.5
"""`cooperative`: among competing gateways, waits that differ by less than this part of a request are equal."""
NORMAL_MIN, NORMAL_MAX = 0.7, 1.3
"""`cooperative`: servers with a slowness in this range are equal, so that light traffic is spread over all of them."""


class Request(NamedTuple):
    """A request that needs a server. Times in ns."""

    now: int
    cost_ns: int
    """The expected cost."""
    average_ns: int
    turnover_ns: int
    """See `RequestClasses`."""
    is_contested: bool = False
    """Whether other gateways keep many servers busy, and so compete for the idle ones."""


class GatewayPolicy(NamedTuple):
    """`choose` picks one of up to `draws` random servers. There is at least one; each is drawn on demand."""

    draws: int
    choose: Callable[[Iterable[Backend], Request], Backend]


def choose_soonest(drawn: Iterable[Backend], request: Request) -> Backend:
    """Return the server where the request would be done first, work of other gateways included.

    The search ends at the first idle server, unless gateways compete. They would then herd on the server that
    everybody has heard to be idlest. So among nearly equal servers each gateway prefers the one that answered it last,
    which the others still believe to be busier than it is.
    """
    now, cost_ns, average_ns, turnover_ns, is_contested = request
    slack_ns = SLACK * min(cost_ns, average_ns) if is_contested else 0.0
    idle_wanted = IDLE_COMPARED if is_contested else 1
    waits: list[tuple[float, Backend]] = []
    for backend in drawn:
        work_ns = backend.work_ns + backend.estimate_others(now, turnover_ns)
        work_ns += backend.count_held(now) * average_ns
        penalty = _find_penalty(backend.find_slowness(now) / backend.find_strength(now))
        waits.append(((work_ns + cost_ns) * penalty, backend))
        idle_wanted -= max(work_ns, waits[-1][0] - cost_ns) <= slack_ns
        if not idle_wanted:
            break
    shortest_ns, soonest = min(waits, key=itemgetter(0))
    if not is_contested:
        return soonest
    equals = (backend for wait_ns, backend in waits if wait_ns <= shortest_ns + slack_ns)
    return max(equals, key=attrgetter("answered_at"))


def _find_penalty(slowness: float) -> float:
    """Return the factor for a server's wait: 1.1 at slowness 2, 2 at 4, and 10 at 10.

    A slowness of 2 or 3 is often chance. Taken at face value, it would send requests past idle servers into queues.
    Values far below 1 are no chance: they belong to servers that work on many requests at once.
    """
    if slowness <= NORMAL_MAX:
        return min(1.0, slowness / NORMAL_MIN)
    return 1 + (slowness - 1) ** 2 / (FAILED_SLOWNESS - 1)


def _count_load(backend: Backend, request: Request) -> float:
    """Return the number of requests that a server has from all gateways, recent errors included."""
    return backend.count_requests(request.average_ns) + backend.count_held(request.now)


def choose_next(drawn: Iterable[Backend], _request: Request) -> Backend:
    """Return the server that has not got a request for longest."""
    return min(drawn, key=lambda one: one.last)


def choose_least_loaded(drawn: Iterable[Backend], request: Request) -> Backend:
    """Return the server with the fewest requests, whatever they cost: `leastconn` of HAProxy."""
    return min(drawn, key=lambda one: _count_load(one, request))


def choose_by_peaks(drawn: Iterable[Backend], request: Request) -> Backend:
    """Return the server with the least (requests + 1) * latency, where a latency rises at once and falls slowly.

    This is the balancer of Finagle and Linkerd (Jenson, "Beyond Round Robin: Load Balancing for Latency", 2016). A
    server without any answer yet gets one request to begin with.
    """

    def estimate(one: Backend) -> float:
        requests = _count_load(one, request)
        return (one.latency.find(request.now) or requests * SECOND) * (requests + 1)

    return min(drawn, key=estimate)


def choose_cold(drawn: Iterable[Backend], request: Request) -> Backend:
    """Return the fastest of the servers that have few requests compared with the others.

    Prequal calls the others hot (Wydrowski et al., "Load is not what you should balance", NSDI 2024). It sends probes
    to learn how many requests servers have; we know that from other gateways and from agents.
    """
    counted = sorted(((_count_load(one, request), one) for one in drawn), key=itemgetter(0))
    most = counted[int(HOT * (len(counted) - 1))][0]
    cold = [one for count, one in counted if count <= most]
    return min(cold, key=lambda one: one.latency.find(request.now))


COOPERATIVE = GatewayPolicy(DRAWS_MAX, choose_soonest)
DEFAULT_POLICY = "cooperative"
POLICIES = {
    DEFAULT_POLICY: COOPERATIVE,
    "peak-ewma": GatewayPolicy(2, choose_by_peaks),
    "prequal": GatewayPolicy(16, choose_cold),
    "least-loaded": GatewayPolicy(GATEWAY_BACKENDS_MAX, choose_least_loaded),
    "round-robin": GatewayPolicy(GATEWAY_BACKENDS_MAX, choose_next),
}
