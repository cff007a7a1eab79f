"""Verdicts of quorums and spot checks, without processes."""

import pytest

from zlb.calls.answers import Answer
from zlb.calls.verification import Check, Referee
from zlb.drivers.state_dir import State
from zlb.protocols.verification.trust import PROBATION
from zlb.search.request import parse_call_verification

ME = "lab.mine.g-1"


def say(name, *values):
    return Answer(name, list(values), {})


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
    assert sample.add(Answer("eve", [None], {0: OSError()})) is None
    assert later.hold(verdict, lambda: resumed.append(1)) and not resumed
    assert sample.add(say("lab", 3)).values == [3]
    sample.close()
    assert resumed and not referee.banned and not later.hold(verdict, print)


def test_verify_is_parsed():
    texts = "none", "quorum:3", "spot", "spot:.5", "spot:1"
    assert list(map(parse_call_verification, texts)) == [(1, 0), (3, 0), (1, 0.05), (1, 0.5), (1, 1)]


@pytest.mark.parametrize(
    "text", ["", "shares", "quorum", "quorum:1", "spot:", "spot:0", "spot:5", "spot:nan", 2]
)
def test_an_invalid_verify_is_refused(text):
    with pytest.raises(ValueError, match="not"):
        parse_call_verification(text)
