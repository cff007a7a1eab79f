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


@pytest.mark.slow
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


def count_abandoned(policy, gap_ns, answer_ns=5 * MS, report_ns=5 * MS):
    """Run one client, which gives up on `BROKEN` 0.9 s after the usual time. One request in 20 is a report."""
    router, now, abandoned = Router(SERVERS, 256, random.Random(1), POLICIES[policy]), 0, 0
    for number in range(200):
        path, took_ns = ("/", answer_ns) if number % 20 else ("/report", report_ns)
        route = router.begin(now, "GET", path)
        is_hung = route.address == BROKEN
        now += took_ns + 900 * MS if is_hung else took_ns
        router.end(now, route, None if is_hung else Verdict.OK)
        abandoned += is_hung
        now += gap_ns
    return abandoned


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize(
    ("site", "most"),
    [((30 * MS,), 3), ((5 * SECOND,), 10), ((30 * MS, 5 * MS, 3 * SECOND), 5), ((0, 500 * MS, 500 * MS), 6)],
    ids=["fast", "quiet", "with a slow route", "slow"],
)
def test_a_hung_server_loses_its_share(policy, site, most):
    assert 1 <= count_abandoned(policy, *site) <= most, "its share is 50"


class Site:
    """Two servers, of which each request goes to the one that the test names."""

    def __init__(self):
        self.router, self.now = Router([BROKEN, "other:80"], 256, random.Random(1)), 0
        self.ask("other:80", 100 * MS, Verdict.OK)
        self.now += 1

    def begin(self, address):
        return self.router.begin(self.now, "GET", "/", preferred=address)

    def ask(self, address, took_ns, verdict=None):
        route = self.begin(address)
        self.now += took_ns
        self.router.end(self.now, route, verdict)

    def find_state(self, later_ns=0):
        return self.router.backends[BROKEN].describe_state(self.now + later_ns)


def test_a_server_is_avoided_only_while_others_answer():
    site = Site()
    for _ in range(10):
        site.ask(BROKEN, SECOND)
    assert site.find_state() == "up"
    site.ask("other:80", 100 * MS, Verdict.OK)
    site.ask(BROKEN, SECOND)
    assert site.find_state() == "silent"


def test_clients_that_leave_before_the_usual_time_have_no_server_avoided():
    site = Site()
    for _ in range(10):
        site.ask(BROKEN, MS)
        site.ask("other:80", 100 * MS, Verdict.OK)
    assert site.find_state() == "up"


def test_requests_that_were_in_flight_do_not_prolong_the_pause_and_one_answer_ends_it():
    site = Site()
    *lost, answered = [site.begin(BROKEN) for _ in range(10)]
    site.ask("other:80", SECOND, Verdict.OK)
    for route in lost:
        site.router.end(site.now, route, None)
    assert (site.find_state(9 * SECOND), site.find_state(10 * SECOND)) == ("silent", "up")
    site.router.end(site.now, answered, Verdict.OK)
    assert site.find_state() == "up"
    site.ask(BROKEN, 5 * SECOND)
    assert site.find_state() == "up", "the count has begun again"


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
