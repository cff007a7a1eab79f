"""How streamed responses and errors count, and how the default policy spreads requests."""

import heapq
import math
import random
from collections import Counter

import pytest

from zlb.core.limits import MS, SECOND
from zlb.protocols.gateway.backend import FORGET_NS, PEAK_MEMORY_NS
from zlb.protocols.gateway.policies import POLICIES
from zlb.protocols.gateway.router import Router
from zlb.protocols.gateway.verdicts import Verdict, judge_status
from zlb.wire.gateway_messages import BackendWork, GatewayLoad

SERVERS = [f"10.0.0.{number}:80" for number in range(1, 5)]
BROKEN = SERVERS[0]


def count_routed(router, status, clients, requests=2_000, now=0):
    """Run closed-loop clients. `BROKEN` answers `status` in 1 ms, the others 200 in 100 ms."""
    got, ends = Counter(), []
    for number in range(requests):
        if len(ends) == clients:
            now, _, route = heapq.heappop(ends)
            router.end(now, route, judge_status(status if route.address == BROKEN else 200))
        route = router.begin(now, "GET", "/")
        got[route.address] += 1
        heapq.heappush(ends, (now + (MS if route.address == BROKEN else 100 * MS), number, route))
    return got


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("clients", [1, 12, 100])
@pytest.mark.parametrize("status", [500, 503, 429])
def test_a_server_that_fails_fast_gets_at_most_its_share(policy, clients, status):
    got = count_routed(Router(SERVERS, 256, random.Random(1), POLICIES[policy]), status, clients)
    assert got[BROKEN] <= (0.25 if policy == "round-robin" else 0.15) * got.total()


def test_a_server_that_refuses_a_working_route_gets_about_its_share():
    router = Router(SERVERS, 256, random.Random(1))
    router.classes.learn("GET /", 100 * MS)
    got = count_routed(router, 404, clients=12)
    assert got[BROKEN] < 0.32 * got.total()


def test_a_broken_route_ejects_nobody_and_is_soon_forgotten():
    router = Router(SERVERS[:1], 256, random.Random(1))
    backend = router.backends[BROKEN]
    router.end(0, router.begin(0, "GET", "/wp-admin"), judge_status(404))
    router.end(0, router.begin(0, "BREW", "/"), judge_status(501))
    assert backend.count_held(0) == 0
    for _ in range(50):
        router.end(0, router.begin(0, "GET", "/bug"), judge_status(500))
    assert 0 < backend.count_held(SECOND) < 50, "errors in a row count for ever longer"
    assert (backend.describe_state(0), backend.failed, backend.count_held(FORGET_NS)) == ("up", 50, 0)
    assert not router.classes.describe(), "errors teach no costs"


def test_a_long_response_counts_as_a_request_but_not_as_slowness():
    router, hour = Router(SERVERS[:1], 1, random.Random(1)), 3600 * SECOND
    backend, route = router.backends[BROKEN], router.begin(0, "GET", "/events")
    router.begin_body(2 * MS, route)
    assert router.begin(hour, "GET", "/") is None and router.report(hour).works
    assert backend.find_slowness(hour) == 1
    router.end(hour, route, Verdict.OK)
    assert (backend.in_flight, backend.work_ns, router.classes.estimate("GET /events")) == (0, 0, 2 * MS)
    assert backend.find_slowness(hour) <= 1


def test_downloads_are_spread_evenly():
    router = Router(SERVERS, 256, random.Random(1))
    for _ in range(40):
        router.begin_body(0, router.begin(0, "GET", "/download"))
    assert [backend.in_flight for backend in router.backends.values()] == [10] * 4


def test_the_downloads_of_other_gateways_count_for_longer_than_their_heads_took():
    router = Router(SERVERS[:2], 256, random.Random(1))
    for _ in range(100):
        route = router.begin(0, "GET", "/download")
        router.begin_body(MS, route)
        router.end(SECOND, route, Verdict.OK)
    router.hear(SECOND, "other", GatewayLoad(1, (BackendWork(SERVERS[0], 10 * MS),)))
    assert {router.begin(SECOND + 50 * MS, "GET", "/download").address for _ in range(6)} == {SERVERS[1]}


@pytest.mark.parametrize(("busy_elsewhere", "used"), [(1, 3), (2, 1)])
def test_light_traffic_is_spread_until_gateways_compete_for_idle_servers(busy_elsewhere, used):
    router, dice, got = Router(SERVERS, 256, random.Random(1)), random.Random(1), Counter()
    works = tuple(BackendWork(address, SECOND) for address in SERVERS[:busy_elsewhere])
    for number in range(1, 300):
        now = number * 20 * MS
        router.hear(now, "other", GatewayLoad(number, works))
        route = router.begin(now, "GET", "/")
        router.end(now + dice.randrange(9 * MS, 11 * MS), route, Verdict.OK)
        got[route.address] += 1
    assert len(got) == used and min(got.values()) > 70


def test_the_only_idle_server_of_many_is_found():
    servers = [f"s{number}" for number in range(100)]
    router = Router(servers, 256, random.Random(1))
    assert {router.begin(0, "GET", "/").address for _ in servers} == set(servers)


def test_loads_are_reported_when_they_change_or_would_fade():
    router = Router(SERVERS, 256, random.Random(1))
    router.classes.set_average(80 * MS)

    def list_reports(start_ms, stop_ms):
        return [ms for ms in range(start_ms, stop_ms, 20) if router.report(ms * MS) is not None]

    assert list_reports(0, 300) == [0, 200]
    route = router.begin(290 * MS, "GET", "/")
    assert list_reports(300, 400) == [300, 340, 380]
    router.end(390 * MS, route, None)
    assert list_reports(400, 700) == [400, 600]


def count_abandoned(policy, gap_ns, requests=200):
    """Run one client, which waits 1.5 s for `BROKEN` in vain. The others answer in 5 ms."""
    router, now, abandoned = Router(SERVERS, 256, random.Random(1), POLICIES[policy]), 0, 0
    for _ in range(requests):
        route = router.begin(now, "GET", "/")
        is_hung = route.address == BROKEN
        now += 1500 * MS if is_hung else 5 * MS
        router.end(now, route, None if is_hung else Verdict.OK)
        abandoned += is_hung
        now += gap_ns
    return abandoned


@pytest.mark.parametrize("policy", ["cooperative", "peak-ewma", "prequal"])
@pytest.mark.parametrize(("gap_ns", "most"), [(30 * MS, 3), (5 * SECOND, 16)])
def test_a_hung_server_loses_its_share_also_on_a_quiet_site(policy, gap_ns, most):
    assert 1 <= count_abandoned(policy, gap_ns) <= most, "its share is 50"


def test_a_hung_server_is_not_ejected_and_one_answer_restores_it():
    router = Router([BROKEN], 256, random.Random(1))
    backend = router.backends[BROKEN]
    for second in range(100):
        router.end((second + 1) * SECOND, router.begin(second * SECOND, "GET", "/"), None)
    assert (backend.describe_state(100 * SECOND), backend.failed) == ("up", 0)
    assert backend.find_slowness(110 * SECOND) > 9
    router.end(110 * SECOND + MS, router.begin(110 * SECOND, "GET", "/"), Verdict.OK)
    assert backend.find_slowness(111 * SECOND) < 1.01


@pytest.mark.parametrize("client", ["is impatient", "stops its upload", "stops its download"])
def test_what_the_client_has_caused_does_not_count_against_a_server(client):
    router = Router([BROKEN], 256, random.Random(1))
    backend = router.backends[BROKEN]
    backend.latency.add(0, 5 * MS)
    route = router.begin(0, "GET", "/")
    if client == "stops its download":
        router.begin_body(MS, route)
    now = MS if client == "is impatient" else SECOND
    router.end(now, route, Verdict.INCOMPLETE if client == "stops its upload" else None)
    assert (backend.find_slowness(now), backend.in_flight) == (1, 0)
    assert backend.latency.find(now) == pytest.approx(5 * MS * math.exp(-now / PEAK_MEMORY_NS))
