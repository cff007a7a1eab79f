"""False hits in task results: the task runs again, and the link that delivered them is distrusted."""

import itertools
import random

import pytest

from tests.support.given_tasks import list_given
from zlb.core.config import BalancingConfig
from zlb.core.effects import Emit, Run, Send
from zlb.core.events import TaskEnded
from zlb.core.ids import NodeId
from zlb.core.limits import MS, SECOND, TASK_HOPS_MAX
from zlb.core.work import Oracle, SearchRange, Task, cannot_check
from zlb.protocols.balancing.load_view import DISTRUST_NS
from zlb.protocols.balancing.policy_names import find_policy
from zlb.protocols.balancing.task_queue import TaskQueue
from zlb.wire.balancing_messages import SentTask, TaskResult, TasksDone, TasksMove, TasksMoved, TasksWanted

ME, OWNER, FORGER, HONEST = map(NodeId, ("me", "owner", "forger", "honest"))
TRUE, FALSE = ((7, b"hit"),), ((3, b"hit"),)


def check_sevens(*_):
    return Oracle(lambda n: b"hit" if n % 10 == 7 else None)


def make_queue(slots, policy="least-loaded+trust", checker=check_sevens):
    config = BalancingConfig(suspect_ns=10 * DISTRUST_NS)
    return TaskQueue(ME, slots, find_policy(policy), config, itertools.count(1), random.Random(1), checker)


def make_task(name):
    return Task(name, SearchRange("k", b"", 0, 10, 1), MS)


def answer(queue, src, hits, task="t", worker=HONEST):
    return queue.on_message(0, src, TasksDone((TaskResult(task, hits, 5, "", worker),), 0))


def list_sent(effects, kind):
    return [(one.to, one.message) for one in effects if isinstance(one, Send) and type(one.message) is kind]


def list_ended(effects):
    return [one.event for one in effects if isinstance(one, Emit) and isinstance(one.event, TaskEnded)]


def make_submitter(**options):
    """Return a queue without slots that has given the task `t` to the forger."""
    queue = make_queue(0, **options)
    queue.on_load(0, FORGER, 0)
    queue.submit(0, [make_task("t")])
    return queue


def make_relay(**options):
    """Return a peer that has forwarded the owner's task `t` to the forger."""
    queue = make_queue(1, **options)
    queue.on_load(0, FORGER, 0)
    forward(queue, "t")
    assert list_given(queue, FORGER) == ["t"]
    return queue


def forward(queue, task):
    queue.on_message(0, OWNER, TasksMove((SentTask(task, 0, MS, "k", b"", 0, 10, 1, 0, FORGER),)))


@pytest.mark.parametrize("hits", [FALSE, ((17, b"hit"),), ((7, b"other"),), TRUE + FALSE])
def test_the_link_is_blamed_whatever_worker_the_result_names(hits):
    queue = make_submitter()
    queue.on_load(0, HONEST, SECOND)
    ((to, move),) = list_sent(answer(queue, FORGER, hits, worker=HONEST), TasksMove)
    assert (to, move.tasks[0].hops) == (HONEST, TASK_HOPS_MAX), "and it may not be passed on"
    assert not list_sent(answer(queue, FORGER, hits), TasksMove), "a retransmission changes nothing"
    assert list_ended(answer(queue, HONEST, TRUE))[0].hits == TRUE


def test_a_task_outlasts_any_number_of_forgers():
    queue = make_submitter()
    for number in range(5):
        queue.on_load(0, NodeId(f"forger{number}"), 0)
    queue.on_load(0, HONEST, SECOND)
    for _ in range(6):
        (holder,) = queue.count_given()
        assert not list_ended(answer(queue, holder, FALSE))
    assert list_given(queue, HONEST) == ["t"]


def test_peers_take_turns_when_all_are_distrusted():
    queue = make_submitter()
    queue.on_load(0, HONEST, SECOND)
    answer(queue, FORGER, FALSE)
    answer(queue, HONEST, FALSE)
    assert list_given(queue, FORGER) == ["t"]
    queue.submit(0, [make_task("next")])
    assert queue.count_given().total() == 2, "new tasks still go out"
    assert "not a hit" in list_ended(answer(queue, FORGER, FALSE))[0].error


def test_distrust_survives_reconnecting_and_good_searches_but_expires():
    queue = make_submitter()
    answer(queue, FORGER, FALSE)
    queue.on_load(0, HONEST, 10 * DISTRUST_NS)
    queue.on_lost(0, FORGER)
    queue.on_load(DISTRUST_NS - 1, FORGER, 0)
    queue.submit(DISTRUST_NS - 1, [make_task("after reconnecting")])
    queue.on_trust(FORGER, 1.0)
    queue.submit(DISTRUST_NS - 1, [make_task("after a search")])
    queue.on_load(DISTRUST_NS, FORGER, 0)
    queue.submit(DISTRUST_NS, [make_task("later")])
    assert list_given(queue, FORGER) == ["later"]


def test_a_peer_reruns_the_task_instead_of_passing_a_false_result_on():
    effects = answer(make_relay(), FORGER, FALSE)
    assert not list_sent(effects, TasksDone) and any(isinstance(one, Run) for one in effects)


def test_a_task_that_waits_for_its_rerun_cannot_be_stolen_back():
    queue = make_relay(policy="stealing")
    queue.submit(0, [make_task("running")])
    answer(queue, FORGER, FALSE)
    assert not list_sent(queue.on_message(0, FORGER, TasksWanted(1, 0)), TasksMove)


def test_a_resting_peer_returns_the_task_instead():
    queue = make_relay()
    queue.on_rest(0)
    ((to, moved),) = list_sent(answer(queue, FORGER, FALSE), TasksMoved)
    assert (to, moved.refused) == (OWNER, ("t",))


@pytest.mark.parametrize(("policy", "is_avoided"), [("stealing+trust", True), ("stealing", False)])
def test_with_trust_a_forger_can_neither_steal_tasks_nor_have_them_forwarded(policy, is_avoided):
    queue = make_relay(policy=policy)
    answer(queue, FORGER, FALSE)
    forward(queue, "forwarded")
    assert list_given(queue, FORGER) == ([] if is_avoided else ["forwarded"])
    queue.submit(0, [make_task(f"t{number}") for number in range(3)])
    assert bool(list_sent(queue.on_message(0, FORGER, TasksWanted(1, 0)), TasksMove)) != is_avoided


@pytest.mark.parametrize("checker", [cannot_check, lambda *_: Oracle(lambda n: 1 / 0)])
def test_what_a_peer_cannot_check_is_left_to_the_owner(checker):
    ((_, done),) = list_sent(answer(make_relay(checker=checker), FORGER, TRUE), TasksDone)
    assert done.results[0].hits == TRUE
    (ended,) = list_ended(answer(make_submitter(checker=checker), FORGER, TRUE))
    assert ended.hits == () and "kernel k" in ended.error
