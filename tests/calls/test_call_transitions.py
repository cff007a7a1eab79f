"""A call in the submitter under seeded orders of events, with its invariants checked after each step."""

import random
from concurrent.futures import Future
from types import SimpleNamespace
from typing import get_args

import pytest

from zlb.calls.client import call_states
from zlb.calls.client.call_queue import CallQueue
from zlb.calls.client.call_states import TRANSITIONS, WITH_RUNNER, BatchVerdict, CallState
from zlb.calls.client.lifecycle import Call, pack_spec
from zlb.calls.client.options import Options
from zlb.calls.exchange.plain_data import encode_results
from zlb.calls.exchange.results import pack_values
from zlb.calls.packing.call_batch import INTERRUPTED_END, NO_PROGRAM, Returned
from zlb.calls.packing.pickled_calls import pack_calls
from zlb.wire.call_batches import PEER_LEFT, Died, NotRun, Recalled, RunSetup

MISHAPS = Died("SIGKILL"), Died(PEER_LEFT), Died(PEER_LEFT), NotRun("no room"), Recalled(), INTERRUPTED_END


class ModelPoll:
    """A verification that confirms, delays and bans at random."""

    eligibility = fallback = None
    answers = ()
    is_unchecked = True

    def __init__(self, rng, pending):
        self.rng = rng
        self.pending = pending

    def open_poll(self):
        return self

    def add(self, answer):
        return self.rng.choice([answer, None])

    def hold(self, verdict, resume):
        self.pending.append(resume)
        return True

    def is_revoked(self, verdict):
        return self.rng.random() < 0.3

    def close(self): ...


class ModelCall(Call):
    """A call that plays its own queue and runner. `pending` has the steps that they have yet to take."""

    def __init__(self, queue, rng):
        self.rng = rng
        self.pending = []
        self.outcomes = []
        self.batches = 0
        check = rng.choice([None, ModelPoll(rng, self.pending)])
        self.results = encode_results([1], {}, [], None) if check else pack_values([1], {})
        self.count = 1 if check else rng.choice([1, 1, 3])
        argument = rng.choice([1, Future()])
        if isinstance(argument, Future):
            endings = (
                argument.cancel,
                lambda: argument.set_result(1),
                lambda: argument.set_exception(OSError()),
            )
            self.pending.append(rng.choice(endings))
        spec = pack_spec(queue, Options(retries=rng.randrange(3), check=check), abs)
        super().__init__(queue, spec, *pack_calls([(argument,)], {}, "abs"))
        self.pending.append(self.start)

    def take(self):
        if batch := self.make_batch(0):
            self.batches += 1
            batch.where = "peer"
            end = self.rng.choice([Returned(self.results, 1, False, done=1), self.rng.choice(MISHAPS)])
            self.pending.append(lambda: batch.end(end))

    def _enqueue(self, is_retry):
        self.pending.append(self.take)

    def _describe(self):
        return "the call"

    def _on_returned(self, batch, returned):
        self.outcomes.append("returned")

    def _on_answered(self, answer, is_unchecked):
        self.outcomes.append("answered")

    def _on_failed(self, error):
        self.outcomes.append("failed")

    def _on_cancelled(self):
        self.outcomes.append("cancelled")

    def _separate(self):
        self.outcomes.append("separated")


def play(call, rng):
    """Take the pending steps in any order, with cancellations between them. Yield each state."""
    batches_max = None
    is_interrupted = False
    while call.pending:
        if not call.outcomes and rng.random() < 0.15:
            running = rng.random() < 0.5
            is_interrupted |= running
            if running or call.state is not CallState.ACCEPTED:
                batches_max = call.batches
            call.cancel(running)
        else:
            call.pending.pop(rng.randrange(len(call.pending)))()
        call.validate_state()
        assert len(call.outcomes) == (call.state is CallState.ENDED)
        assert batches_max in (None, call.batches), "an attempt has started after a cancellation"
        yield call.state
    assert call.state is CallState.ENDED
    if is_interrupted:
        assert call.outcomes == ["cancelled"]


def test_a_call_has_one_outcome_in_any_order_of_events(monkeypatch):
    program = SimpleNamespace(capture=lambda *_: NO_PROGRAM, setup=RunSetup(), places={}, reports=None)
    queue = CallQueue(None, program)
    monkeypatch.setattr(queue, "capture", program.capture)
    monkeypatch.setattr(queue, "stop", lambda batch, running: None)
    monkeypatch.setattr("zlb.calls.client.lifecycle.ask_for_data", lambda program: program)
    states = set()
    outcomes = set()
    for seed in range(600):
        rng = random.Random(seed)
        call = ModelCall(queue, rng)
        states.update(play(call, rng))
        outcomes.update(call.outcomes)
    assert states == set(CallState)
    assert outcomes == {"returned", "answered", "failed", "cancelled", "separated"}


@pytest.mark.parametrize("state", sorted(WITH_RUNNER))
def test_the_table_lists_every_step_that_can_be_chosen(state):
    for verdict in get_args(BatchVerdict):
        for count in (1, 2):
            assert call_states.choose_next_step(state, verdict, count) in TRANSITIONS[state]
    for is_confirmed in (False, True):
        assert call_states.choose_answer_step(state, is_confirmed) in TRANSITIONS[state]
