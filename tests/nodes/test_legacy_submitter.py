"""Who gets batches of Python calls, and what becomes of them when a peer is lost."""

import random

import pytest

from zlb.core.effects import Effect, Emit, Send
from zlb.core.events import FunctionsAnswered, Notice, TaskEnded
from zlb.core.ids import Connection, NodeId
from zlb.core.limits import SECOND
from zlb.core.work import SearchRange, Task
from zlb.nodes.call_submitter import CallSubmitter
from zlb.nodes.legacy_submitter import LOST
from zlb.protocols.calls.submitter import RunSigner
from zlb.protocols.membership.permissions import GridRole, LocalRole
from zlb.wire.balancing_messages import TaskResult, TasksDone, TasksMove
from zlb.wire.call_messages import RunOpen
from zlb.wire.capabilities import CURRENT, UNANNOUNCED
from zlb.wire.function_messages import KERNEL, FunctionsAnswer, FunctionsAsk
from zlb.wire.messages import Goodbye, Hello

A, B = NodeId("a"), NodeId("b")
SIGNER = RunSigner(bytes(32), lambda _: bytes(64), "3.11")


def events(effects: list[Effect]) -> list[object]:
    return [effect.event for effect in effects if isinstance(effect, Emit)]


def receivers(effects: list[Effect], kind: type) -> list[str]:
    return [effect.to for effect in effects if isinstance(effect, Send) and type(effect.message) is kind]


def task(number: int) -> Task:
    return Task(f"t{number}", SearchRange(KERNEL, b"", 0, 1, 1), SECOND, stays=True)


def make_submitter(**slots: int) -> CallSubmitter:
    """One that is linked with peers of that many slots."""
    node = CallSubmitter(NodeId("me"), 1, (), SIGNER, lambda _: None, random.Random(1))
    node.on_start(0)
    for name, count in slots.items():
        effects = node.on_message(0, Connection(f"from {name}"), Hello(name, 1, "tcp://me:1", "", ""))
        assert receivers(effects, FunctionsAsk) == [name]
        answered = node.on_message(0, NodeId(name), FunctionsAnswer(count, "" if count else "no"))
        assert events(answered)[-1] == FunctionsAnswered(NodeId(name), count, "" if count else "no")
    return node


def test_peers_get_tasks_by_their_slots_and_those_that_refuse_get_none() -> None:
    node = make_submitter(a=1, b=3, c=0)
    got = [receivers(node.submit(0, task(number)), TasksMove)[0] for number in range(8)]
    assert sorted(got) == ["a"] * 2 + ["b"] * 6


def test_results_count_only_from_peers_that_run_functions() -> None:
    node = make_submitter(a=1, c=0)
    node.submit(0, task(1))
    done = TasksDone((TaskResult("t1", (), 1, "", "c", b"evil"),), 0)
    assert node.on_message(1, NodeId("c"), done) == []
    assert [event.value for event in events(node.on_message(1, A, done))] == [b"evil"]


def test_a_peer_that_does_not_answer_is_asked_again() -> None:
    node = CallSubmitter(NodeId("me"), 1, (), SIGNER, lambda _: None, random.Random(1))
    node.on_message(0, Connection("from a"), Hello("a", 1, "tcp://me:1", "", ""))
    assert receivers(node.on_tick(SECOND), FunctionsAsk) == ["a"]


def test_tasks_of_a_lost_peer_end_as_lost_and_others_go_on() -> None:
    node = make_submitter(a=1, b=1)
    given = {receivers(node.submit(0, task(number)), TasksMove)[0]: f"t{number}" for number in range(2)}
    ended = [
        event for event in events(node.on_message(1, A, Goodbye("stopped"))) if isinstance(event, TaskEnded)
    ]
    assert [(event.task, event.error) for event in ended] == [(given["a"], LOST)]
    assert receivers(node.submit(1, task(5)), TasksMove) == ["b"]


def test_the_first_old_peer_causes_a_warning() -> None:
    node = make_submitter(a=0, b=0)
    answers = [events(node.on_message(0, name, FunctionsAnswer(1, ""))) for name in (A, B)]
    assert [sum(isinstance(event, Notice) for event in answer) for answer in answers] == [1, 0]


@pytest.mark.parametrize("software", [CURRENT, UNANNOUNCED], ids=["current", "0.1.0"])
@pytest.mark.parametrize("role", [GridRole.WORKER, LocalRole.OTHER_ACCOUNT, LocalRole.INSECURE])
def test_an_untrusted_peer_is_not_asked_and_cannot_offer_itself(role, software) -> None:
    node = make_submitter()
    node.neighbours.role_of = lambda _: role
    effects = node.on_message(0, Connection("from a"), Hello("a", 1, "", "", "", software=software))
    assert not receivers(effects, FunctionsAsk) and not receivers(effects, RunOpen)
    assert events(effects)[-1].why
    assert node.on_message(1, A, FunctionsAnswer(4, "")) == []
    assert node.calls.count_slots() == 0
