"""A faulty balancing policy must not end a peer."""

import random

import pytest

from zlb.protocols.balancing.policy import Candidate, Move, Policy, Position, Queue
from zlb.tasks.balancing_policies import guard_policy


@pytest.mark.parametrize("decide", [lambda: 1 / 0, lambda: 2, lambda: None])
def test_two_choices_decide_and_nothing_moves_when_a_policy_fails(decide, caplog):
    move = Move(lambda queue: 1 / 0, lambda queue, theirs_ns: [decide()])
    policy = guard_policy("mine", Policy(lambda *_: decide(), move))
    assert policy.route(Position([Candidate(9), Candidate(0)], 0), 1, random.Random(1)) == 1
    assert not policy.move.asks(Queue(1, [1], 1))
    assert policy.move.gives(Queue(1, [1], 1), 0) == []
    assert caplog.text.count("policy mine has failed") == 1
