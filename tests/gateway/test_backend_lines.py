"""What the lines of a backend list mean for routing."""

import random
from collections import Counter

import pytest

from tests.support.gateways import parse_request
from zlb.core.errors import ZlbError
from zlb.core.limits import MS, SECOND
from zlb.gateway.backend_lines import explain_inherited_headers
from zlb.gateway.backend_list import parse_backends
from zlb.protocols.gateway.path_readings import AmbiguousTarget
from zlb.protocols.gateway.policies import POLICIES
from zlb.protocols.gateway.router import Router
from zlb.protocols.gateway.verdicts import Verdict


def make_router(text, policy="cooperative"):
    router = Router((), 1000, random.Random(1), POLICIES[policy], slots=4)
    router.set_backends(-60 * SECOND, *parse_backends(text, "list"))
    return router


def test_lines_have_urls_options_and_comments():
    router = make_router("http://a/  # old\n\nhttps://[::1] drain slots=2\na:80 weight=3 path=/x")
    found = [
        (one.address, one.is_tls, one.is_draining, one.slots, one.weight) for one in router.backends.values()
    ]
    assert found == [("a:80", False, False, 4, 3), ("[::1]:443", True, True, 2, 1)]


@pytest.mark.parametrize(
    "line",
    [
        *("a", "a:80 b:80", "a:0", "a:99999", "::1:80", "u@a:80", ":80", "http://b/v1", "ftp://b:1"),
        *("b:1 slots=0", "b:1 weight=1.5", "b:1 slot=1", "b:1 host=*.org", "b:1 host=x:80", "b:1 host="),
        *("b:1 path=api", "b:1 path=/a/*", "b:1 path=/a path=/b", "a:80 slots=2", "https://a:80"),
        *("b:1 model=", "b:1 model=a,b", 'b:1 model="a"', "b:1 model=*", "b:1 host-header=a/b"),
    ],
)
def test_wrong_line_is_named(line):
    with pytest.raises(ZlbError, match=r"^list:2: "):
        parse_backends(f"a:80 slots=1\n{line}\n", "list")


@pytest.mark.parametrize(
    ("host", "target", "address"),
    [
        (b"x", "/api?q=/v2", "api:1"),
        (b"x", "/api/v2/users", "v2:1"),
        (b"x", "//%61pi/./v3/%2e%2e/x", "api:1"),
        (b"x", "/apis", None),
        (b"x", "/api/../..", None),
        (b"DOCS.org.:8080", "/api/v2", "docs:1"),
        (b"shop.org", "/cart", "v2:1"),
        (b"shop.org", "/api", "api:1"),
    ],
)
def test_most_specific_match_chooses_the_pool(host, target, address):
    router = make_router(
        "api:1 path=/api/\nv2:1 path=/api/v2\ndocs:1 host=Docs.org\nv2:1 host=shop.org path=/cart"
    )
    pool = router.pools.find(host, parse_request(target).path, target.encode())
    assert (pool and pool.backends[0].address) == address


@pytest.mark.parametrize("is_busy", [False, True])
@pytest.mark.parametrize("policy", POLICIES)
def test_weights_set_the_shares(policy, is_busy):
    router, got = make_router("a:1 weight=3\nb:1", policy), Counter()
    for _ in range(400):
        route = router.begin(0, "GET", "/")
        got[route.address] += 1
        if not is_busy:
            router.end(10 * MS, route, Verdict.OK)
    assert 270 < got["a:1"] < 330


def test_weights_apply_to_sticky_addresses():
    pool = make_router("a:1 weight=3\nb:1").pools.default
    assert 270 < [pool.find_hashed(0, str(client)) for client in range(400)].count("a:1") < 330


def test_down_backends_get_requests_only_if_all_are_down():
    router = make_router("a:1\nb:1\nc:1")
    router.backends["b:1"].is_down = router.backends["c:1"].is_down = True
    router.backends["a:1"].ejected_until = SECOND
    assert {router.begin(0, "GET", "/").address for _ in range(20)} == {"a:1"}
    assert router.begin(0, "GET", "/", avoided=["a:1"]) is None
    router.backends["a:1"].is_down = True
    assert len({router.begin(0, "GET", "/").address for _ in range(90)}) == 3


@pytest.mark.parametrize(
    "target",
    [
        "/a#/../v1",
        "/v1/a#",
        "/a/../v1",
        "/v1/%2e%2E/a",
        "/v1/..;x/a",
        "/v1/..\\a",
        "/v1/..%5ca",
        "/v1/a%2Fb/../../c",
        "/v1/;/../a",
    ],
)
def test_target_is_refused_only_if_paths_choose_the_pool(target):
    request = parse_request(target)
    assert make_router("a:1 host=a").pools.find(b"a", request.path, request.target)
    with pytest.raises(AmbiguousTarget):
        make_router("a:1 path=/v1\nb:1").pools.find(b"a", request.path, request.target)


def test_sessions_use_the_backends_that_other_requests_use():
    router = make_router("a:1\nb:1")
    pool, (first, second) = router.pools.default, router.backends.values()
    first.is_down = True
    assert not pool.has_room(0, first)
    second.is_down = True
    assert pool.has_room(0, first) and pool.find_hashed(0, "client")


@pytest.mark.parametrize("is_check_wrong", [False, True])
def test_sessions_leave_a_failing_majority(is_check_wrong):
    pool = make_router("a:1\nb:1\nc:1").pools.default
    for backend in pool.backends:
        backend.is_down = is_check_wrong
        backend.ejected_until = 0 if backend.address == "c:1" else SECOND
    assert [pool.has_room(0, backend) for backend in pool.backends] == [False, False, True]
    assert {pool.find_hashed(0, str(client)) for client in range(20)} == {"c:1"}


def test_backend_awaits_a_check_only_when_its_draining_ends():
    router = Router(["a:1"], 9, random.Random(1), slots=1, loading_ns=SECOND)
    router.backends["a:1"].on_check_status(0, 200)
    for draining, unready in (["a:1"], []), (["a:1"], []), ([], ["a:1"]):
        router.set_backends(0, ["a:1"], draining)
        assert router.pools.default.list_unready(0) == unready


def test_line_without_a_host_header_inherits_the_first_and_another_site_is_warned():
    text = "a:1 host=w\na:1 host=x host-header=one\na:1 host=x path=/p\na:1 host=y model=m host-header=two"
    router = make_router(text)
    pools = [router.pools.find(host, "/p", b"/p") for host in (b"w", b"x", b"y")]
    assert [pool.host_headers[router.backends["a:1"]] for pool in pools] == [b"one", b"one", b"two"]
    (warning,) = explain_inherited_headers(parse_backends(text, "list"))
    assert "requests for w/ inherit host-header=one" in warning


def test_lines_for_the_same_requests_cannot_state_different_host_headers():
    with pytest.raises(ZlbError, match=r"^list:4: "):
        parse_backends("a:1 host-header=x\na:1\na:1 host-header=x\na:1 host-header=y", "list")


@pytest.mark.parametrize("field", ["is_down", "is_draining", "ejected_until", "unready_until", "in_flight"])
def test_pool_is_up_while_a_backend_is_merely_busy(field):
    pool = make_router("a:1").pools.default
    assert not pool.is_up(0, ["a:1"])
    setattr(pool.backends[0], field, 1000)
    assert pool.is_up(0, []) == (field == "in_flight")
