"""Which server a gateway chooses, and what that makes of slow and failing ones."""

import random
from collections import Counter

import pytest

from zlb.core.limits import MS, SECOND
from zlb.gateway.haproxy import HaproxyServer, observe
from zlb.protocols.gateway.backend import FAILURES_MAX, Backend
from zlb.protocols.gateway.policies import POLICIES, Request
from zlb.protocols.gateway.pools import name_session
from zlb.protocols.gateway.request_classes import RequestClasses, find_class
from zlb.protocols.gateway.router import Router
from zlb.protocols.gateway.verdicts import Verdict
from zlb.sim.scenarios.gateways import GatewayModel
from zlb.sim.studies.gateways import measure
from zlb.wire.gateway_messages import BackendUse, BackendWork, GatewayLoad, ServerLoad

SERVERS = [f"10.0.0.{number}:80" for number in range(1, 6)]


@pytest.mark.slow
def test_a_server_that_turns_slow_gets_next_to_nothing_and_returns_by_itself() -> None:
    model = GatewayModel(gateways=1)
    victim = model.servers[0]
    even = model.run(5, load=0.5)
    assert even[victim] == pytest.approx(even.total() / 5, rel=0.2)
    model.slow[victim] = 12
    model.run(1, load=0.5)
    slow = model.run(5, load=0.5)
    assert slow[victim] < 0.04 * slow.total()
    model.slow[victim] = 1
    model.run(5, load=0.5)
    again = model.run(5, load=0.5)
    assert again[victim] > 0.15 * again.total()


def test_simulated_clients_that_give_up_are_not_served() -> None:
    model = GatewayModel(1, servers=1, draw=lambda _rng: ("/", SECOND), queues=False, patience_ns=MS)
    model.run(1, load=0.5)
    backend = model.routers[0].backends["s1"]
    assert backend.in_flight < 5 < len(model.took_ns) and backend.served == 0


@pytest.mark.slow
def test_gateways_that_tell_each_other_are_faster_than_those_that_do_not() -> None:
    talking, silent = measure(8, 0.5, requests=2000), measure(8, None, requests=2000)
    assert talking.mean < 0.85 * silent.mean


def test_each_policy_chooses_by_its_own_measure() -> None:
    drawn = [Backend(address, 0) for address in SERVERS[:4]]
    for number, (took_ns, requests) in enumerate([(9 * MS, 0), (2 * MS, 9), (3 * MS, 1), (4 * MS, 1)]):
        drawn[number].latency.add(0, took_ns)
        for one in range(requests):
            drawn[number].begin(0, 10 * number + one, MS, MS)
    request = Request(0, MS, MS, MS)
    chosen = {name: drawn.index(policy.choose(drawn, request)) for name, policy in POLICIES.items()}
    assert chosen == {"cooperative": 0, "peak-ewma": 2, "prequal": 2, "least-loaded": 0, "round-robin": 0}


def test_a_slow_answer_counts_at_once_and_is_forgotten_slowly() -> None:
    latency = Backend(SERVERS[0], 0).latency
    for took_ns in (MS, 20 * MS, MS):
        latency.add(SECOND, took_ns)
    assert latency.find(SECOND) == 20 * MS
    latency.add(11 * SECOND, MS)
    assert latency.find(11 * SECOND) == pytest.approx(8 * MS, rel=0.01)


def test_a_new_server_gets_one_request_until_it_has_answered() -> None:
    router = Router(SERVERS[:2], 10, random.Random(1), POLICIES["peak-ewma"])
    router.backends[SERVERS[0]].latency.add(0, MS)
    got = Counter(route.address for _ in range(9) if (route := router.begin(0, "GET", "/")))
    assert got == {SERVERS[0]: 8, SERVERS[1]: 1}


def test_a_server_that_fails_at_once_is_left_alone_for_a_while() -> None:
    router = Router(SERVERS[:3], 10, random.Random(1))
    now = failures = 0
    for _ in range(200):
        now += MS
        route = router.begin(now, "GET", "/")
        assert route is not None
        is_ok = route.address != SERVERS[0]
        failures += not is_ok
        router.end(now if not is_ok else now + MS, route, Verdict.OK if is_ok else Verdict.FAILED)
    assert failures <= FAILURES_MAX


def test_a_server_whose_machine_is_busy_or_out_of_memory_gets_fewer_requests() -> None:
    router = Router(SERVERS[:4], 1000, random.Random(1))
    for sequence, (cpu, memory) in enumerate([(0.1, 0.5), (0.1, 0.5), (0.9, 0.5), (0.1, 0.99)], 1):
        router.hear_agent(0, f"a{sequence}", ServerLoad(1, SERVERS[sequence - 1], cpu, memory, None))
    got = Counter(route.address for _ in range(400) if (route := router.begin(0, "GET", "/")))
    assert got[SERVERS[3]] == 0
    assert got[SERVERS[2]] < 0.1 * got.total()
    later = Counter(route.address for _ in range(400) if (route := router.begin(3 * SECOND, "GET", "/")))
    assert later[SERVERS[3]] > 0, "old reports no longer count"


def test_requests_that_no_gateway_has_sent_count_as_work() -> None:
    router = Router(SERVERS[:2], 1000, random.Random(1))
    busy = router.backends[SERVERS[0]]
    router.hear_agent(0, "a", ServerLoad(2, SERVERS[0], 0, 0, 5))
    assert busy.heard["a"] == (0, 5 * router.classes.average_ns)
    router.hear_agent(0, "a", ServerLoad(1, SERVERS[0], 0, 0, 9))
    assert busy.heard["a"] == (0, 5 * router.classes.average_ns), "late news are ignored"
    assert [router.begin(0, "GET", "/") for _ in range(3)][2] is not None
    router.hear(0, "g", GatewayLoad(1, (BackendWork(SERVERS[0], 5 * router.classes.average_ns),)))
    router.hear_agent(0, "a", ServerLoad(3, SERVERS[0], 0, 0, 5))
    assert "a" not in busy.heard, "another gateway has sent them"


def test_a_server_comes_and_goes_with_its_agent() -> None:
    router = Router(SERVERS[:1], 1000, random.Random(1))
    router.announce(0, "a", SERVERS[1])
    router.set_backends(0, SERVERS[2:3])
    assert list(router.backends) == [SERVERS[2], SERVERS[1]]
    router.forget(0, "a")
    assert list(router.backends) == [SERVERS[2]]


def test_a_draining_server_gets_requests_of_its_sessions_only() -> None:
    router = Router(SERVERS[:2], 10, random.Random(1))
    router.set_backends(0, SERVERS[:2], draining=SERVERS[:1])
    assert {route.address for _ in range(9) if (route := router.begin(0, "GET", "/"))} == {SERVERS[1]}
    named = router.pools.default.find_session(0, name_session(SERVERS[0]))
    route = router.begin(0, "GET", "/", preferred=named)
    assert route is not None and route.address == SERVERS[0]
    assert router.pools.default.find_session(0, "nonsense") is None


def test_clients_keep_their_server_when_another_goes() -> None:
    one, other = (Router(SERVERS, 10, random.Random(seed)) for seed in (1, 2))
    clients = [f"10.1.0.{number}" for number in range(250)]
    before = {client: one.pools.default.find_hashed(0, client) for client in clients}
    assert before == {client: other.pools.default.find_hashed(0, client) for client in clients}, (
        "gateways agree"
    )
    assert all(25 < count < 80 for count in Counter(before.values()).values())
    one.backends[SERVERS[0]].is_down = True
    moved = {client for client in clients if one.pools.default.find_hashed(0, client) != before[client]}
    assert moved == {client for client in clients if before[client] == SERVERS[0]}
    one.set_backends(0, [])
    assert one.pools.default.find_hashed(0, "10.1.0.1") is None


def test_health_checks_count_when_several_say_the_same() -> None:
    backend = Backend(SERVERS[0], 0)
    seen = []
    for is_ok in (False, False, True, False, False, False, True, False, True, True):
        backend.on_check(SECOND, is_ok)
        seen.append(backend.describe_state(SECOND))
    assert seen == 5 * ["up"] + 4 * ["down"] + ["up"]
    assert backend.since == SECOND, "it starts slowly"


def test_weights_tell_another_balancer_what_it_cannot_see() -> None:
    router = Router(SERVERS, 10, random.Random(1))
    average_ns = router.classes.average_ns
    for address in SERVERS:
        router.backends[address].observe(SECOND, 1, 0, average_ns, 1.0)
    assert set(router.find_weights(SECOND).values()) == {100}
    now = 60 * SECOND
    for served, address in enumerate(SERVERS, 1):
        router.backends[address].observe(now, 1, served, average_ns, 10.0 if served == 1 else 1.0)
    router.hear(now, "g", GatewayLoad(1, (BackendWork(SERVERS[1], 18 * average_ns),)))
    weights = router.find_weights(now)
    assert [weights.pop(SERVERS[0]), weights.pop(SERVERS[1])] == [30, 30]
    assert set(weights.values()) == {100}
    router.backends[SERVERS[1]].is_down = True
    assert router.find_drained(now) == {SERVERS[1]}
    for address in SERVERS[2:]:
        router.backends[address].ejected_until = now + 1
    assert router.find_drained(now) == {SERVERS[1]}, "most have failed: it is likely not their fault"


def test_weights_follow_a_server_that_ends_nothing_but_no_single_long_request() -> None:
    router = Router(SERVERS[:2], 10, random.Random(1))
    weights = []
    for now in range(SECOND, 11 * SECOND, SECOND // 5):
        for served, address in enumerate(SERVERS[:2]):  # the second ends ten each second
            router.backends[address].observe(now, 1, served * now // (SECOND // 10), 10 * MS, 1.0)
        weights.append(router.find_weights(now)[SERVERS[0]])
    assert weights[:10] == 10 * [100] and weights[-1] < 10
    stuck, working = router.report(now).works
    assert stuck.work_ns > 100 * working.work_ns


@pytest.mark.parametrize("has_ended", [False, True])
def test_a_server_that_was_removed_while_busy_starts_slowly_once_it_was_idle(has_ended):
    router = Router(SERVERS[:1], 10, random.Random(1))
    route = router.begin(0, "GET", "/")
    router.set_backends(SECOND, SERVERS[1:2])
    if has_ended:
        router.end(2 * SECOND, route, Verdict.OK)
    router.set_backends(60 * SECOND, SERVERS[:2])
    returned = router.backends[SERVERS[0]]
    assert (returned.in_flight, returned.find_strength(60 * SECOND)) == ((0, 0.1) if has_ended else (1, 1.0))


def test_the_websockets_of_a_removed_server_still_count():
    router = Router(SERVERS[:2], 10, random.Random(1))
    router.backends[SERVERS[0]].websockets = 2
    router.set_backends(SECOND, SERVERS[1:2])
    assert router.list_uses() == (BackendUse(SERVERS[0], 0, 2),)


@pytest.mark.parametrize("last_seen", [[], [0]], ids=["deleted", "idle"])
def test_haproxys_requests_at_a_removed_server_are_followed_to_their_end(last_seen):
    def describe(requests):
        return HaproxyServer("zlb-one", SERVERS[0], "UP", 100, requests, 0, 0, 2)

    router = Router(SERVERS[:2], 10, random.Random(1))
    observe(router, SECOND, [describe(2)])
    router.set_backends(SECOND, SERVERS[1:2])
    observe(router, 2 * SECOND, [describe(1)])
    assert router.list_uses() == (BackendUse(SERVERS[0], 1, 0),)
    observe(router, 3 * SECOND, [describe(requests) for requests in last_seen])
    assert router.list_uses() == ()
    router.set_backends(60 * SECOND, SERVERS[:2])
    assert router.find_weights(60 * SECOND) == {SERVERS[0]: 10, SERVERS[1]: 100}


def test_if_most_servers_fail_all_are_used() -> None:
    router = Router(SERVERS, 10, random.Random(1))
    for backend in router.backends.values():
        backend.ejected_until = SECOND
    assert router.begin(0, "GET", "/") is not None


def test_a_request_that_finds_all_servers_full_is_not_taken() -> None:
    router = Router(SERVERS[:2], 1, random.Random(1))
    routes = [router.begin(0, "GET", "/") for _ in range(3)]
    assert [route is None for route in routes] == [False, False, True]
    assert routes[0] is not None
    router.end(MS, routes[0], Verdict.OK)
    assert router.begin(MS, "GET", "/", avoided=[routes[0].address]) is None
    assert router.begin(MS, "GET", "/") is not None


def test_retries_end_when_everything_fails() -> None:
    router = Router(SERVERS, 10, random.Random(1))
    for _ in range(1000):
        router.begin(0, "GET", "/", avoided=SERVERS)
    assert [router.may_retry() for _ in range(12)] == 10 * [True] + 2 * [False]


@pytest.mark.parametrize(
    ("method", "path", "name"),
    [
        ("GET", "/", "GET /"),
        ("GET", "/users/17/cart?x=1", "GET /users/*/cart"),
        ("POST", "/reports/9f86d081884c7d659a2feaa0c55ad015", "POST /reports/*"),
        ("GET", "/a/b/c/d/e/f/g/h", "GET /a/b/c/d/e/f"),
    ],
)
def test_requests_of_one_route_are_one_class(method: str, path: str, name: str) -> None:
    assert find_class(method, path) == name


def test_the_cpu_time_of_each_class_is_learned_from_that_of_the_machine() -> None:
    classes, dice, true_ms = RequestClasses(), random.Random(1), {"GET /page": 1, "GET /report": 100}
    for name in true_ms:
        classes.learn(name, 200 * MS)
    for _ in range(300):
        answered = {"GET /page": dice.randrange(200), "GET /report": dice.randrange(10)}
        used_ms = sum(count * true_ms[name] for name, count in answered.items())
        classes.learn_cpu(answered, (used_ms + 50) * MS, SECOND)  # 50: other programs
    assert classes.estimate("GET /report") == pytest.approx(100 * MS, rel=0.1)
    assert classes.estimate("GET /page") == 10 * MS, "it waits for something, and takes a place meanwhile"


@pytest.mark.slow
def test_cpu_time_is_shared_with_other_gateways_by_their_work() -> None:
    router = Router(SERVERS[:1], 1000, random.Random(1))
    total_ns = now = 0
    for sequence in range(1, 400):
        now += 500 * MS
        routes = [router.begin(now, "GET", "/") for _ in range(10)]
        router.hear(
            now, "g", GatewayLoad(sequence, (BackendWork(SERVERS[0], router.backends[SERVERS[0]].work_ns),))
        )
        router.hear_agent(now, "a", ServerLoad(2 * sequence, SERVERS[0], 0, 0, None, total_ns))
        for route in routes:
            assert route is not None
            router.end(now + 20 * MS, route, Verdict.OK)
        total_ns += 2 * 10 * 5 * MS
    assert router.classes.estimate("GET /") == pytest.approx(5 * MS, rel=0.1)


def test_a_new_route_is_known_after_a_few_requests() -> None:
    classes = RequestClasses()
    for _ in range(100):
        classes.learn("GET /", MS)
    assert classes.estimate("GET /report") == pytest.approx(MS, rel=0.01)
    for _ in range(3):
        classes.learn("GET /report", SECOND)
    assert classes.estimate("GET /report") == pytest.approx(SECOND)
