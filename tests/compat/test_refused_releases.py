"""A node from before the previous release is refused by name, on each kind of link that has a greeting."""

import re

import pytest

from tests.compat.releases import CURRENT, TOO_OLD, ZLB, open_releases

pytestmark = pytest.mark.slow
REFUSAL = (
    r"upgrade zlb on (?:the connecting node )?([\w.-]+): it runs 0\.14\.0"
    r"(?:, but .* needs 0\.15\.0 or later| with protocol 2, but .* needs protocol 3)"
)
"""The second wording is that of an old listener."""
SEARCH = "submit", "--range", "0:1000000", "--difficulty", "8"
CALL = "import sys, zlb; print(*zlb.Grid(*sys.argv[1:]).map(abs, range(-3, 0)))"
REQUEST = "import sys, zlb; zlb.Grid(sys.argv[1], wait=2).options(balance=True).submit('double', 1).result()"
either_way = pytest.mark.parametrize(("dialler", "listener"), [(TOO_OLD, CURRENT), (CURRENT, TOO_OLD)])


@pytest.fixture
def releases(tmp_path_factory):
    with open_releases(tmp_path_factory) as opened:
        yield opened


def is_refusal(text):
    return re.search(REFUSAL, " ".join(text.split()))


@either_way
@pytest.mark.parametrize("role", ["peer", "tracker"])
def test_peers_and_searches(releases, dialler, listener, role):
    server = releases.install(listener).serve(role)
    client = releases.install(dialler)
    client.serve("peer", f"--{role}", server.endpoint).wait_for(REFUSAL)
    assert is_refusal(client.run(*SEARCH, f"--{role}", server.endpoint, code=5).err)
    if listener == CURRENT:
        server.wait_for(REFUSAL)


@either_way
@pytest.mark.parametrize("program", [CALL, REQUEST], ids=["calls", "requests"])
def test_programs(releases, dialler, listener, program):
    peer = releases.install(listener, "desk").serve("peer")
    answer = releases.install(dialler, "desk").python("-c", program, peer.endpoint)
    assert answer.code == 1 and is_refusal(answer.err), answer.err


def test_a_program_uses_the_other_peers(releases):
    client = releases.install(CURRENT, "desk")
    old = releases.install(TOO_OLD, "desk").serve("peer")
    assert client.python("-c", CALL, old.endpoint, client.serve("peer").endpoint).out == "3 2 1\n"


@either_way
def test_feeds(releases, dialler, listener):
    source = releases.install(listener, "desk").start(*ZLB, "feed", "publish", "t", "--command", "echo one")
    source.wait_for(" at tcp")
    follower = releases.install(dialler, "desk").start(*ZLB, "feed", "follow", "t")
    (source if listener == CURRENT else follower).wait_for(REFUSAL)


@either_way
def test_gateways(releases, dialler, listener):
    words = "gateway", "--listen=127.0.0.1:0", "--backend=127.0.0.1:1"
    first = releases.install(listener).start(*ZLB, *words, "--gossip=tcp://127.0.0.1:*")
    gossip = first.wait_for(r"(tcp://127\.0\.0\.1:\d+)")[1]
    releases.install(dialler).start(*ZLB, *words, "--peer", gossip).wait_for(REFUSAL)


def test_commands_that_only_look(lab):
    lab.start_keeper(TOO_OLD)
    client = lab.install_submitter(CURRENT)
    for words in ("top", "--once"), ("peers",), ("doctor",):
        answer = client.python(*ZLB, *words)
        assert answer.code and is_refusal(answer.out + answer.err), (words, answer)
