"""A backend that hangs after its response head, or on one route, is avoided. Healthy ones are not."""

import random

import pytest

from zlb.core.limits import GATEWAY_CLASSES_MAX, GATEWAY_SILENCES_MAX, MS, SECOND
from zlb.protocols.gateway.policies import POLICIES
from zlb.protocols.gateway.router import Router
from zlb.protocols.gateway.verdicts import Verdict

SERVERS = BROKEN, OTHER, _ = "a:80", "b:80", "c:80"


class Site:
    """Three servers and one client. A response takes 10 ms, and the client gives up after a second."""

    def __init__(self, policy="round-robin"):
        self.router, self.now = Router(SERVERS, 256, random.Random(1), POLICIES[policy]), 0

    def begin(self, path, address=None):
        self.now += MS
        return self.router.begin(self.now, "GET", path, preferred=address)

    def answer(self, route):
        self.router.begin_body(self.now + MS, route)
        self.now += 10 * MS
        self.router.end(self.now, route, Verdict.OK)

    def hang_before_head(self, route):
        self.now += SECOND
        self.router.end(self.now, route, None)

    def time_out(self, route):
        self.now += SECOND
        self.router.end(self.now, route, Verdict.FAILED, SECOND)

    def hang_in_body(self, route, stalled_ns=SECOND):
        self.router.begin_body(self.now, route)
        self.now += SECOND
        self.router.end(self.now, route, None, stalled_ns)

    def find_used(self, path):
        return {self.begin(path).address for _ in SERVERS}


@pytest.mark.parametrize("policy", POLICIES)
@pytest.mark.parametrize("hang", [Site.hang_before_head, Site.time_out, Site.hang_in_body])
def test_a_server_that_hangs_on_one_route_loses_three_requests(policy, hang):
    site, lost = Site(policy), 0
    site.answer(site.begin("/cart", OTHER))
    for _ in range(90):
        route = site.begin("/cart")
        if route.address == BROKEN:
            lost += 1
            hang(site, route)
        else:
            site.answer(route)
        site.answer(site.begin("/cart", OTHER))
        site.answer(site.begin("/", BROKEN))
        for address in SERVERS[1:]:  # so that it is the broken server's turn again
            site.answer(site.begin("/", address))
    assert lost <= 3
    if policy == "round-robin":
        assert lost == 3
        assert BROKEN in site.find_used("/") - site.find_used("/cart")
        site.answer(site.begin("/cart", BROKEN))
        assert BROKEN in site.find_used("/cart")


def test_a_server_that_hangs_after_its_heads_is_avoided_on_all_routes():
    site = Site()
    for path in ("/a", "/b", "/c"):
        site.answer(site.begin(path, OTHER))
        site.hang_in_body(site.begin(path, BROKEN))
    assert BROKEN not in site.find_used("/new")


@pytest.mark.parametrize("case", ["slow download", "event stream", "no server finishes it now"])
def test_an_unfinished_body_need_not_be_the_servers_fault(case):
    site = Site()
    if case != "event stream":
        site.answer(site.begin("/body", OTHER))
    for _ in range(9):
        site.hang_in_body(site.begin("/body", BROKEN), 5 * MS if case == "slow download" else SECOND)
        site.answer(site.begin("/body" if case == "slow download" else "/", OTHER))
    assert site.find_used("/body") == set(SERVERS)


def test_a_response_head_restores_a_server_that_had_sent_none():
    site = Site()
    for _ in range(3):
        site.answer(site.begin("/", OTHER))
        site.hang_before_head(site.begin("/", BROKEN))
    assert BROKEN not in site.find_used("/")
    site.router.begin_body(site.now, site.begin("/", BROKEN))
    assert BROKEN in site.find_used("/")


def test_all_servers_get_a_route_on_which_most_hang():
    site = Site()
    for address in SERVERS[::2] * 3:
        site.answer(site.begin("/cart", OTHER))
        site.hang_before_head(site.begin("/cart", address))
        site.answer(site.begin("/", address))
    assert site.find_used("/cart") == set(SERVERS)


def test_clients_cannot_fill_the_memory_with_routes():
    site = Site()
    for number in range(2 * GATEWAY_CLASSES_MAX):
        path = "/" + chr(0x4E00 + number)
        site.answer(site.begin(path, OTHER))
        site.hang_before_head(site.begin(path, BROKEN))
    assert len(site.router.backends[BROKEN].silences) == GATEWAY_SILENCES_MAX
    assert len(site.router.classes.completions) == GATEWAY_CLASSES_MAX
