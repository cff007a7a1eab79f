"""Policies by which a gateway chooses among servers, which it draws in random order.

All see the same servers: those that work, have room, and do not drain.
"""

from collections.abc import Callable, Iterable
from math import inf
from operator import attrgetter, itemgetter
from typing import NamedTuple

from msgspec import Struct

from zlb.core.limits import GATEWAY_BACKENDS_MAX, SECOND
from zlb.protocols.gateway.backend import Backend

HOT = 2**-0.25
"""`prequal`: share of the servers that have few requests."""
DRAWS_MAX = 128
"""`cooperative`: bounds the time of a choice among thousands of busy servers."""
IDLE_COMPARED = 8
"""`cooperative`: idle servers among which it looks for one that other gateways are unlikely to choose."""
SLACK = 0.5
"""`cooperative`: among competing gateways, waits that differ by less than this part of a request are equal."""


class Request(Struct, gc=False):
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
    now = request.now
    cost_ns = request.cost_ns
    slack_ns = 0.0
    idle_wanted = 1
    if request.is_contested:
        slack_ns = SLACK * min(cost_ns, request.average_ns)
        idle_wanted = IDLE_COMPARED
    shortest_ns = inf
    close: list[tuple[float, Backend]] = []  # each was within the slack of the best one so far
    for backend in drawn:
        if now >= backend.outlook_until:
            backend.update_outlook(now, request.average_ns, request.turnover_ns)
        work_ns = (backend.work_ns + backend.extra_work_ns) / backend.weight
        wait_ns = (work_ns + cost_ns) * backend.penalty
        if wait_ns < shortest_ns:
            shortest_ns = wait_ns
            close.append((wait_ns, backend))
        elif wait_ns < shortest_ns + slack_ns:
            close.append((wait_ns, backend))
        if work_ns <= slack_ns and wait_ns - cost_ns <= slack_ns:
            idle_wanted -= 1
            if not idle_wanted:
                break
    if not request.is_contested:
        return close[-1][1]
    return _choose_last_heard(close, shortest_ns + slack_ns)


def _choose_last_heard(waits: list[tuple[float, Backend]], longest_ns: float) -> Backend:
    equals = [backend for wait_ns, backend in waits if wait_ns <= longest_ns]
    return max(equals, key=attrgetter("answered_at"))


def _count_load(backend: Backend, request: Request) -> float:
    """Return the requests per weight that a server has from all gateways, recent errors included."""
    return (backend.count_requests(request.average_ns) + backend.count_held(request.now)) / backend.weight


def choose_next(drawn: Iterable[Backend], _request: Request) -> Backend:
    """Return the server whose turn is not over, or else the one that has not got a request for longest."""
    return min(drawn, key=lambda backend: (not backend.streak, backend.last))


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
