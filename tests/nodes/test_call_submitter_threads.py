"""What a program's threads see of its peers. They may look between any two lines of the node's step, and be paused
between any two of their own, so these tests try each such moment."""

import itertools
import random
import sys
from contextlib import contextmanager

import pytest

from tests.support.one_account import in_one_account
from zlb.core.capacity import Needs
from zlb.core.effects import Send
from zlb.core.limits import SECOND
from zlb.nodes.call_submitter import CallSubmitter
from zlb.protocols.calls.program_peers import DISCOVERY_NS
from zlb.protocols.calls.scheduler_config import RunSigner, SchedulerConfig
from zlb.wire.call_messages import RunOpen, RunOpened, RunStatus, derive_token
from zlb.wire.capabilities import CURRENT
from zlb.wire.messages import Goodbye, Welcome

HUB, RELAYED = "tcp://hub:1", f"relay://{'A' * 43}@hub/far"
NOW = DISCOVERY_NS + SECOND // 10
ONLY_FAR = Needs(labels=("far",))


@contextmanager
def before_each_line(interrupt):
    def trace(frame, event, argument):
        if event == "line" and frame.f_globals["__name__"].startswith("zlb."):
            interrupt()
        return trace

    earlier = sys.gettrace()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(earlier)


def join(node, now, peer, endpoint, relayed=()):
    welcome = Welcome(peer, 1, endpoint, "", "", (), software=CURRENT, relayed=relayed)
    sent = [effect.message for effect in node.on_message(now, endpoint, welcome) if isinstance(effect, Send)]
    [request] = [message for message in sent if isinstance(message, RunOpen)]
    status = RunStatus(1, "", 1, labels=(peer,))
    node.on_message(now, peer, RunOpened(derive_token(request.secret), bytes(16), status, ""))


def hear_of_far():
    config = SchedulerConfig(RunSigner(bytes(32), lambda _: bytes(64), "3.11"))
    node = in_one_account(CallSubmitter("me", 1, [HUB], config, lambda _: None, random.Random(1)))
    node.on_start(0)
    join(node, 0, "hub", HUB, (RELAYED,))
    return node


def test_a_peer_is_awaited_until_its_slots_count():
    node = hear_of_far()
    seen = []
    with before_each_line(lambda: seen.append((node.calls.peers.is_discovering(), node.calls.count_slots()))):
        join(node, NOW, "far", RELAYED)
    assert [state for state, _ in itertools.groupby(seen)] == [(True, 1), (True, 2), (False, 2)]


def arrive(node):
    join(node, NOW, "far", RELAYED)


def leave(node):
    node.on_message(NOW, "far", Goodbye("stopped"))


def prepare(change):
    node = hear_of_far()
    if change is leave:
        arrive(node)
    return node


@pytest.mark.parametrize("change", [arrive, leave])
def test_a_call_is_not_refused_in_the_middle_of_a_change_of_its_only_peer(change):
    node = prepare(change)
    reasons = set()
    with before_each_line(lambda: reasons.add(node.calls.peers.explain_lasting_misfit(NOW, ONLY_FAR))):
        change(node)
    assert reasons == {""}
    assert "fits no peer" in node.calls.peers.explain_lasting_misfit(10 * NOW, Needs(labels=("other",)))


def ask_during(change, line):
    """Return the answer if the change happens before this line of the question; None if it has fewer lines."""
    node = prepare(change)
    lines = itertools.count()
    with before_each_line(lambda: next(lines) == line and change(node)):
        reason = node.calls.peers.explain_lasting_misfit(NOW, ONLY_FAR)
    return reason if next(lines) > line else None


@pytest.mark.parametrize("change", [arrive, leave])
def test_a_call_is_not_refused_if_its_only_peer_changes_in_the_middle_of_the_question(change):
    answers = (ask_during(change, line) for line in itertools.count())
    assert set(itertools.takewhile(lambda reason: reason is not None, answers)) == {""}
