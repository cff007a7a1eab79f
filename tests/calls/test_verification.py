"""Verdicts of quorums and spot checks, without processes."""

from unittest.mock import Mock

import pytest

import zlb
from zlb.calls.client.answer_comparison import PeerAnswer
from zlb.calls.client.verification import Check, Referee
from zlb.calls.packing.call_batch import Returned
from zlb.calls.packing.volunteer_results import DataResults
from zlb.calls.worker.plain_data import encode_results
from zlb.drivers.state_dir import State
from zlb.protocols.verification.trust import PROBATION
from zlb.search.request import parse_call_verification

ME = "lab.mine.g-1"


def say(name, *values):
    return PeerAnswer(name, list(values), {})


@pytest.fixture
def referee(tmp_path):
    expelled = []
    referee = Referee(State(tmp_path), ME, lambda node: not node.startswith("lab"), expelled.append)
    yield referee
    referee.close()
    assert set(expelled) == referee.banned


def test_a_short_answer_settles_only_the_calls_that_it_has(referee):
    poll = Check(referee, 3, 0).open_poll()
    verdicts = [poll.add(answer) for answer in (say("ann", 1, 2), say("eve", 1), say("bob", 1, 3))]
    assert verdicts[:2] == [None, None] and verdicts[2].values == [1]


def test_the_vote_of_a_machine_that_was_banned_meanwhile_does_not_count(referee, tmp_path):
    first, second = (Check(referee, 2, 0).open_poll() for _ in range(2))
    second.add(say("eve.key.p-2", 0))
    for answer in (say("eve.key.p-1", 0), say("ann", 1), say("bob", 1)):
        first.add(answer)
    assert second.add(say("mallory", 0)) is None
    referee.close()
    assert Referee(State(tmp_path), ME, bool, print).is_banned("eve.key.p-3")


def test_volunteers_cannot_have_the_submitters_own_machine_banned(referee):
    poll = Check(referee, 2, 0).open_poll()
    for answer in (say("lab.mine.p-1", 1), say("eve", 0), say("mallory", 0)):
        poll.add(answer)
    assert not referee.banned


def test_a_spot_check_repeats_first_results_and_errors_and_holds_later_ones(referee):
    check, resumed = Check(referee, 1, 1e-30), []
    for _ in range(PROBATION):
        poll = check.open_poll()
        assert poll.add(say("eve", 1)) is None and poll.eligibility.needs_trust
        assert poll.add(say("lab", 1)).where == "lab"
        poll.close()
    sample, later = check.open_poll(), check.open_poll()
    assert not later.hold(verdict := later.add(say("eve", 2)), print) and later.is_unchecked
    assert sample.add(PeerAnswer("eve", [None], {0: OSError()})) is None
    assert later.hold(verdict, lambda: resumed.append(1)) and not resumed
    assert sample.add(say("lab", 3)).values == [3]
    sample.close()
    assert resumed and not referee.banned and not later.hold(verdict, print)


def test_a_map_redoes_the_waiting_and_the_held_results_of_a_caught_peer(referee, monkeypatch):
    def start(grid, feed, on_output):
        return Mock(is_remote=False, slots=1, referee=referee, take=feed)

    def answer(batch, where, value):
        batch.where, batch.data = where, DataResults(encode_results([value], {}, [], None))
        batch.end(Returned(b"", 1, False))

    monkeypatch.setattr(zlb.Grid, "_start", start)
    monkeypatch.setattr(referee, "is_on_probation", Mock(side_effect=[False, True, False, *[False] * 9]))
    with zlb.Grid(volunteers=True) as grid:
        results = grid.options(verify="spot:0.000000000000001", retries=0).map(abs, range(4))
        take = grid._calls._runner.take
        waiting, sampled, held, last = (take(0) for _ in range(4))
        for batch in (waiting, sampled, held):
            answer(batch, "eve", "forged")
        answer(take(0), "lab", "right")
        while batch := take(0):
            answer(batch, "ann", "right")
        answer(last, "eve", "forged")
        answer(take(0), "ann", "right")
        assert list(results) == ["right"] * 4 and referee.banned == {"eve"}


def test_verify_is_parsed():
    texts = "none", "quorum:3", "spot", "spot:.5", "spot:1"
    assert list(map(parse_call_verification, texts)) == [(1, 0), (3, 0), (1, 0.05), (1, 0.5), (1, 1)]


@pytest.mark.parametrize(
    "text", ["", "shares", "quorum", "quorum:1", "spot:", "spot:0", "spot:5", "spot:nan", 2]
)
def test_an_invalid_verify_is_refused(text):
    with pytest.raises(ValueError, match="not"):
        parse_call_verification(text)
