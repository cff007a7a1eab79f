"""Runs of Python calls in the simulator."""

import random

import pytest

from tests.sim_harness.call_hosts import CheckedHost
from tests.sim_harness.calls import SLOTS, Call, CallsScenario, Data, run
from zlb.calls.host.function_owners import PYTHON, FunctionOwners
from zlb.core.effects import Emit
from zlb.core.events import FunctionsAnswered
from zlb.core.limits import (
    CALL_BYTES_IN_FLIGHT_MAX,
    MS,
    RUN_BACKLOG_BYTES_MAX,
    RUN_GRACE_NS,
    SECOND,
)
from zlb.membership.signing_key import own_key
from zlb.nodes.call_submitter import CallSubmitter
from zlb.nodes.peer import Peer
from zlb.protocols.calls.attempt_endings import AttemptEndings
from zlb.protocols.calls.channel import CallChannel
from zlb.protocols.calls.host.driver import ThrottleSession
from zlb.wire.call_batches import Died, Finished
from zlb.wire.call_messages import (
    JOB_MOVED,
    BlobNearby,
    CallFrame,
    CallOutput,
    RunAck,
    RunClosed,
    RunOpen,
    derive_token,
    describe_opening,
)
from zlb.wire.function_messages import name_data, write_manifest
from zlb.wire.job_grant import JobGrant


def start(count, duration_ns, retries=0, **options):
    scenario = CallsScenario(1, [Call(duration_ns, retries) for _ in range(count)], **options)
    scenario.world.run(SECOND)
    return scenario


def finish_without_repeats(scenario):
    scenario.finish()
    assert {(type(call.outcome), call.starts, call.attempts) for call in scenario.calls} == {(Finished, 1, 1)}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(25))
@pytest.mark.sampled(3)
def test_every_call_ends_and_starts_no_more_often_than_allowed(seed):
    run(seed)


def test_the_scenario_finds_a_submitter_that_repeats_lost_batches(monkeypatch):
    monkeypatch.setattr(
        AttemptEndings,
        "lose",
        lambda self, _now, _session, attempt, _: self.take_back(attempt),
    )
    with pytest.raises(AssertionError, match="started twice"):
        list(map(run, range(25)))


@pytest.mark.slow
@pytest.mark.parametrize("retries", [0, 2])
@pytest.mark.parametrize("is_suspended", [True, False])
def test_a_submitter_reattaches(retries, is_suspended):
    scenario = start(12, 30 * SECOND, retries)
    if is_suspended:
        scenario.world.machines["s"].paused_until = 200 * SECOND
    scenario.isolate("s")
    scenario.world.run((205 if is_suspended else 590) * SECOND)
    finish_without_repeats(scenario)


def test_a_peer_forgets_a_run_after_the_grace_period():
    scenario = start(1, 2 * RUN_GRACE_NS, peers=1)
    scenario.world.machines["s"].paused_until = RUN_GRACE_NS + 10 * SECOND
    scenario.world.run(RUN_GRACE_NS)
    assert scenario.pools["p0"].running
    scenario.world.run(RUN_GRACE_NS + 10 * SECOND)
    assert not scenario.pools["p0"].running
    scenario.finish()
    assert isinstance(scenario.calls[0].outcome, Died)


@pytest.mark.slow
def test_prefetching_keeps_a_distant_peer_busy():
    scenario = CallsScenario(1, [Call(20 * MS, 2) for _ in range(1000)], peers=1)
    scenario.world.network.get_latency_ns = lambda *_: 50 * MS
    finish_without_repeats(scenario)
    assert scenario.world.now < 1000 * 20 * MS / SLOTS / 0.95


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize("size", [100_000, 1_200_000])
@pytest.mark.parametrize(("siblings", "machines"), [(0, 3), (2, 2), (3, 1)])
def test_large_data_travels_once_per_machine(size, siblings, machines):
    scenario = CallsScenario(1, [Call(SECOND, 0, Data(2, size)) for _ in range(12)], siblings=siblings)
    finish_without_repeats(scenario)
    assert all((1, 2) in pool.blobs for pool in scenario.pools.values())
    assert scenario.transferred_bytes == machines * size


def test_a_peer_gets_data_directly_once_its_sibling_is_lost():
    scenario = CallsScenario(1, [Call(SECOND, 1, Data(2, 3_000_000)) for _ in range(12)], peers=2, siblings=2)
    scenario.world.network.get_latency_ns = lambda *_: 50 * MS
    scenario.world.run(200 * MS)
    [waiting] = [
        session
        for session in scenario.world.machines["s"].node.calls.sessions.values()
        if session.blobs.awaited
    ]
    [sibling] = set(scenario.peers) - {waiting.node}
    scenario.isolate(sibling)
    scenario.world.run(30 * SECOND)
    assert all(isinstance(call.outcome, Finished) for call in scenario.calls)


def test_a_peer_gets_data_directly_if_it_cannot_use_its_siblings_file(monkeypatch):
    monkeypatch.setattr(
        "zlb.protocols.calls.session_blobs.BlobNearby", lambda blob, _: BlobNearby(blob, "p0 99 1")
    )
    scenario = CallsScenario(1, [Call(SECOND, 0, Data(2, 100_000)) for _ in range(8)], peers=2, siblings=2)
    finish_without_repeats(scenario)
    assert scenario.transferred_bytes == 200_000


def test_calls_avoid_a_peer_that_cannot_load_them_without_using_an_attempt():
    scenario = CallsScenario(1, [Call(SECOND, 0) for _ in range(40)])
    scenario.broken = ["p0", "p1"]
    finish_without_repeats(scenario)


def test_a_waiting_call_says_why_within_ten_seconds():
    scenario = start(1, 5 * SECOND, 1, peers=1)
    scenario.world.call(SECOND, "p0", lambda node, now: node.on_rest(now, "quiet hours"))
    scenario.world.run(11 * SECOND)
    assert scenario.reasons == ["p0: it is resting: quiet hours"]


def test_a_run_is_bound_to_its_submitter_and_peer(tmp_path):
    key, secret = own_key(tmp_path), bytes(16)
    host = CheckedHost("peer", check_opening=FunctionOwners([tmp_path]).check_opening)

    def ask(sender, message):
        return host.on_message(0, sender, message)[0].message

    def request(peer):
        return RunOpen(secret, key.public, PYTHON, key.sign(describe_opening(secret, "s", peer)))

    assert (
        ask("other", request("peer")).refusal
        == ask("s", request("other")).refusal
        == "the signature is wrong"
    )
    token = derive_token(secret + ask("s", request("peer")).nonce)
    assert isinstance(ack := ask("s", CallFrame(token, 0, 0, [])), RunAck)
    assert isinstance(ask("other", CallFrame(token, 0, 0, [])), RunClosed)
    assert isinstance(ask("s", CallFrame(ack.token, 0, 0, [])), RunClosed)


def test_a_full_peer_says_so_and_accepts_the_run_later(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("zlb.core.limits.RUNS_MAX", 0)
        scenario = start(1, MS, peers=1)
    assert FunctionsAnswered("p0", 0, "it is serving too many programs") in scenario.answers
    finish_without_repeats(scenario)


def test_a_peer_that_stops_gives_up_its_calls():
    scenario = start(2 * SLOTS, 100 * SECOND, 1, peers=2)
    scenario.world.call(SECOND, "p0", Peer.on_stop)
    scenario.world.run(2 * SECOND)
    assert not scenario.pools["p0"].running
    assert sum(call.attempts for call in scenario.calls) == SLOTS


@pytest.mark.slow
def test_a_call_without_retries_waits_for_its_silent_peer_although_another_is_free():
    scenario = start(1, 10 * SECOND, peers=2)
    scenario.isolate(next(name for name, pool in scenario.pools.items() if pool.running))
    scenario.world.run(RUN_GRACE_NS - 10 * SECOND)
    finish_without_repeats(scenario)


def test_output_is_throttled_while_the_submitter_does_not_take_it():
    scenario = start(1, 100 * SECOND, peers=1)
    output = CallOutput(0, 1, bytes(RUN_BACKLOG_BYTES_MAX // 64))
    effects = scenario.pools["p0"].node.on_call_reports(SECOND, [(1, output, None)] * 65)
    assert Emit(ThrottleSession(1, is_suspended=False, is_congested=True)) in effects


def test_bytes_in_flight_are_bounded():
    channel = CallChannel(bytes(16))
    channel.put_blob(Data(1, 2 * CALL_BYTES_IN_FLIGHT_MAX))
    assert sum(len(piece.data) for piece in channel.poll(0)) == CALL_BYTES_IN_FLIGHT_MAX


@pytest.mark.slow
@pytest.mark.parametrize("is_fetched", [True, False])
@pytest.mark.parametrize("end", ["release", "stop"])
def test_a_peer_drops_its_copy_of_a_blob_that_is_no_longer_needed(end, is_fetched):
    data = Data(2, 1_200_000)
    scenario = CallsScenario(1, [Call(SECOND, 0, data) for _ in range(6)])
    name = name_data(write_manifest(data.to_bytes()))
    stores = [lambda peer=peer: scenario.pools[peer].node.data for peer in scenario.peers]
    while not any(
        store().find(0, name) if is_fetched else store().is_fetching for store in stores if scenario.pools
    ):
        scenario.world.run(scenario.world.now + MS // 10)
    if end == "release":  # only on the peers, so that fetches which have begun still complete
        for session in scenario.world.machines["s"].node.calls.sessions.values():
            session.blobs.release([data.id])
        scenario.world.call(scenario.world.now, "s", CallSubmitter.dispatch)
    else:
        scenario.world.call(scenario.world.now, "s", CallSubmitter.on_stop)
    scenario.world.run(scenario.world.now + 500 * MS)
    assert not any(store().find(0, name) for store in stores)


@pytest.mark.parametrize(
    ("key", "replaces", "refusal", "is_kept"),
    [
        (b"a", ("old",), "", False),
        (b"b", ("old",), "", True),
        (b"a", ("x",), "", True),
        (b"a", ("old",), "no", True),
    ],
    ids=["replaced", "another key", "another node", "refused"],
)
def test_only_its_own_key_replaces_a_run(key, replaces, refusal, is_kept):
    host = CheckedHost(check_opening=lambda request, signed: refusal if request.replaces else "")
    host.on_message(0, "old", RunOpen(b"1" * 16, b"a" * 32, PYTHON, bytes(64)))
    host.on_message(0, "new", RunOpen(b"2" * 16, key * 32, PYTHON, bytes(64), replaces=replaces))
    assert bool(host.find_terms(1)) == is_kept


@pytest.mark.parametrize(
    "other", [{}, {"job": "r-2"}, {"keeper": b"x" * 32, "expires_wall_ns": 1}, {"submitter": b"x" * 32}]
)
def test_any_keeper_replaces_the_earlier_run_of_the_same_job(other):
    rng = random.Random(1)
    host = CheckedHost()
    fields = {"job": "r-1", "submitter": b"s" * 32, "keeper": b"k" * 32, "expires_wall_ns": 0}
    for node, grant in {"old": JobGrant(**fields), "new": JobGrant(**fields | other)}.items():
        host.on_message(0, node, RunOpen(rng.randbytes(16), grant.keeper, PYTHON, bytes(64), grant=grant))
    assert bool(host.find_terms(1)) == ("job" in other or "submitter" in other)


@pytest.mark.parametrize("is_linked", [True, False])
def test_a_standby_replaces_the_run_of_its_keeper_only_if_that_is_gone(is_linked):
    host = CheckedHost()
    for node, key in ("keeper", b"k" * 32), ("standby", b"b" * 32):
        grant = JobGrant("r-1", b"s" * 32, key, 1)
        host.on_message(0, node, RunOpen(key[:16], key, PYTHON, bytes(64), grant=grant))
        host.on_link(0, "keeper", is_linked)
    assert bool(host.find_terms(1)) == is_linked
    assert host.find_terms(2)


@pytest.mark.parametrize(("job", "is_kept"), [("r-1", True), ("r-1.mirror", False)])
def test_the_run_of_a_lost_mirror_ends_soon(job, is_kept):
    host = CheckedHost()
    grant = JobGrant(job, b"s" * 32, b"k" * 32, 1)
    host.on_message(0, "standby", RunOpen(bytes(16), grant.keeper, PYTHON, bytes(64), grant=grant))
    host.on_link(0, "standby", False)
    host.on_tick(60 * 10**9)
    assert bool(host.find_terms(1)) == is_kept


def test_former_keeper_is_refused_and_leaves_the_present_ones_run_alone():
    rng = random.Random(1)
    host = CheckedHost()
    for key, expires in (b"n" * 32, 2), (b"o" * 32, 1):
        request = RunOpen(
            rng.randbytes(16), key, PYTHON, bytes(64), grant=JobGrant("r-1", b"s" * 32, key, expires)
        )
        effects = host.on_message(0, key[:1].decode(), request)
    assert [effect.message.refusal for effect in effects] == [JOB_MOVED]
    assert host.find_terms(1)
