"""Tasks that move between peers: nothing is lost, each has one result (docs/protocol.md, "TASKS_MOVE")."""

import itertools
import random

import pytest
from msgspec.structs import replace

from tests.support.given_tasks import list_given
from zlb.core.config import BalancingConfig
from zlb.core.effects import Effect, Emit, Run, Send, Stop
from zlb.core.events import TaskEnded
from zlb.core.ids import NodeId, RunId
from zlb.core.limits import LOAD_NS_MAX, MS, SECOND, TASK_HOPS_MAX
from zlb.core.message import Message
from zlb.core.timers import NEVER
from zlb.core.work import Hit, Searched, SearchRange, Task, WorkFailed
from zlb.protocols.balancing.outbox import RETRY_NS_MAX
from zlb.protocols.balancing.policy import Policy
from zlb.protocols.balancing.policy_names import find_policy
from zlb.protocols.balancing.task_queue import NEAR_NS_MAX, TaskQueue
from zlb.protocols.balancing.task_table import REMINDER_NS
from zlb.wire.balancing_messages import (
    TaskResult,
    TasksCancel,
    TasksDone,
    TasksDoneAck,
    TasksMove,
    TasksMoved,
    TasksWanted,
)
from zlb.wire.messages import Hearsay

A, B, C, ME = map(NodeId, ("a", "b", "c", "me"))
CONFIG = BalancingConfig(suspect_ns=SECOND * 60)
COST = 10 * MS


def queue(policy: str = "least-loaded", slots: int = 1, me: NodeId = ME) -> TaskQueue:
    found = find_policy(policy) if policy else Policy()
    return TaskQueue(me, slots, found, CONFIG, itertools.count(1), random.Random(1))


def tasks(count: int, cost: int = COST, first: int = 1) -> list[Task]:
    return [Task(f"t{n}", SearchRange("sleep", b"", 0, 5, 4), cost) for n in range(first, first + count)]


def sent(effects: list[Effect], kind: type[Message]) -> list[tuple[str, Message]]:
    return [
        (effect.to, effect.message)
        for effect in effects
        if isinstance(effect, Send) and type(effect.message) is kind
    ]


def runs(effects: list[Effect]) -> list[RunId]:
    return [effect.run_id for effect in effects if isinstance(effect, Run)]


def ended(effects: list[Effect]) -> list[str]:
    return [
        effect.event.task
        for effect in effects
        if isinstance(effect, Emit) and isinstance(effect.event, TaskEnded)
    ]


def move(effects: list[Effect]) -> TasksMove:
    ((_, message),) = sent(effects, TasksMove)
    assert isinstance(message, TasksMove)
    return message


def given(*names: str, source: TaskQueue | None = None, hops: int = 1, offer: int = 0) -> TasksMove:
    giver = source or queue("", slots=0, me=A)
    giver.on_load(0, ME, 0)
    made = [Task(name, SearchRange("sleep", b"", 0, 5, 4), COST) for name in names]
    effects = giver.submit(0, made)
    if not sent(effects, TasksMove):
        giver.policy = find_policy("random")
        effects = giver.on_tick(giver.deadline())
    message = move(effects)
    return TasksMove(tuple(replace(task, hops=hops, offer=offer) for task in message.tasks))


def test_a_task_runs_here_and_ends_once() -> None:
    me = queue()
    (run_id,) = runs(me.submit(0, tasks(1)))
    effects = me.on_done(5, run_id, Searched(5, (Hit(3, b"x"),), 5))
    assert effects is not None and effects == [Emit(TaskEnded("t1", (Hit(3, b"x"),), "", ME, 5))]
    assert me.is_empty and me.on_done(6, run_id, Searched(5, (), 5)) is None


def test_a_failed_task_says_why() -> None:
    me = queue()
    (run_id,) = runs(me.submit(0, tasks(1)))
    effects = me.on_done(5, run_id, WorkFailed("unknown kernel"))
    assert effects is not None and effects == [Emit(TaskEnded("t1", (), "unknown kernel", ME, 5))]


def test_new_tasks_go_where_they_wait_least() -> None:
    me = queue()
    me.on_load(0, A, 15 * MS)
    me.on_load(0, B, 0)
    effects = me.submit(0, tasks(7))
    gone = {
        to: [task.task for task in message.tasks]
        for to, message in sent(effects, TasksMove)
        if isinstance(message, TasksMove)
    }
    assert len(runs(effects)) == 1 and {*gone} == {"a", "b"} and len(gone["a"]) + len(gone["b"]) == 4


def test_what_is_not_confirmed_is_sent_again() -> None:
    me = queue("random", slots=0)
    me.on_load(0, A, 0)
    first = move(me.submit(0, tasks(2)))
    assert move(me.on_tick(me.deadline())) == first
    me.on_message(me.deadline(), A, TasksMoved(("t1", "t2"), (), 0))
    assert me.deadline() >= REMINDER_NS, "only a late reminder is due"


def test_a_result_comes_back_the_way_the_task_went() -> None:
    me = queue("")
    (run_id,) = runs(me.on_message(0, A, given("t1")) or [])
    effects = me.on_done(5, run_id, Searched(5, (), 5)) or []
    ((to, done),) = sent(effects, TasksDone)
    assert to == A and isinstance(done, TasksDone) and done.results[0].task == "t1" and not ended(effects)
    again = sent(me.on_tick(me.deadline()), TasksDone)
    assert again == [(to, done)], "until it is acknowledged"
    assert not sent(me.on_message(6, A, given("t1")) or [], TasksDone) and me.is_empty, "it is not done twice"
    me.on_message(7, A, TasksDoneAck(("t1",)))
    assert me.deadline() > 1 << 60


def test_tasks_of_a_lost_peer_go_to_others_and_the_first_result_counts() -> None:
    me = queue("least-loaded", slots=0)
    me.on_load(0, A, 0)
    me.submit(0, tasks(1))
    me.on_message(1, A, TasksMoved(("t1",), (), 0))
    me.on_load(2, B, 0)
    effects = me.on_lost(3, A)
    assert [to for to, _ in sent(effects, TasksMove)] == [B]
    other = queue("", me=A)
    (run_id,) = runs(other.on_message(0, ME, move(effects)) or [])
    ((_, done),) = sent(other.on_done(9, run_id, Searched(5, (), 9)) or [], TasksDone)
    assert ended(me.on_message(10, A, done) or []) == ["t1"], "it lives after all"
    assert ended(me.on_message(11, B, done) or []) == [] and me.is_empty


def test_tasks_of_a_silent_peer_go_to_others_and_its_own_are_kept() -> None:
    me = TaskQueue(ME, 1, find_policy("random"), BalancingConfig(), itertools.count(1), random.Random(2))
    me.on_load(0, A, 0)
    given_away = [task for _, message in sent(me.submit(0, tasks(8)), TasksMove) for task in message.tasks]
    me.on_message(0, A, given("theirs"))
    me.on_message(0, A, TasksMoved(tuple(task.task for task in given_away), (), 0))
    unfinished = me.unfinished
    me.on_load(SECOND, B, 0)
    effects = me.on_tick(BalancingConfig().suspect_ns)
    assert {to for to, _ in sent(effects, TasksMove)} == {B} and me.unfinished > unfinished
    assert not me.is_empty and len(given_away) > 1
    effects = (
        me.on_message(2 * SECOND, A, TasksDone((TaskResult(given_away[0].task, (), 5, "", A),), 0)) or []
    )
    assert ended(effects) == [given_away[0].task], "the first result counts, whoever has it"


def test_a_task_that_its_taker_forgot_is_given_again() -> None:
    me = queue("random", slots=0)
    me.on_load(0, A, 0)
    me.submit(0, tasks(1))
    me.on_message(1, A, TasksMoved(("t1",), (), 0))
    at = me.deadline()
    assert at == REMINDER_NS and move(me.on_tick(at)).tasks[0].task == "t1"


def test_what_a_lost_peer_had_given_is_dropped() -> None:
    me = queue("")
    effects = me.on_message(0, A, given("t1", "t2")) or []
    assert [type(effect) for effect in me.on_lost(1, A)] == [Stop] and me.is_empty and len(runs(effects)) == 1


def test_what_a_lost_peer_had_given_ends_where_it_was_passed_on_to() -> None:
    me, other = queue(), queue(me=B)
    me.submit(0, tasks(1))
    me.on_load(0, B, 0)
    passed = move(me.on_message(0, A, given("x1", hops=0)) or [])
    (run_id,) = runs(other.on_message(0, ME, passed) or [])
    ((to, cancel),) = sent(me.on_lost(1, A), TasksCancel)
    effects = other.on_message(1, ME, cancel) or []
    assert to == B and Stop(run_id) in effects and other.is_empty


def test_an_idle_peer_asks_and_gets_half() -> None:
    busy, idle = queue("stealing", me=A), queue("stealing")
    busy.submit(0, tasks(7))
    idle.on_load(0, A, busy.estimate_wait_ns(0))
    busy.on_load(0, ME, 0)
    ((to, wanted),) = sent(idle.on_tick(idle.deadline()), TasksWanted)
    assert to == A
    message = move(busy.on_message(1, ME, wanted) or [])
    assert [task.task for task in message.tasks] == ["t5", "t6", "t7"]
    effects = idle.on_message(2, A, message) or []
    assert len(runs(effects)) == 1 and idle.unfinished == 3 and busy.unfinished == 4


def test_a_peer_that_claims_a_year_of_work_does_not_stop_others_from_sharing() -> None:
    node = queue("neighbour")
    for name, load_ns in ((A, LOAD_NS_MAX), (B, 0), (C, 2 * COST)):
        node.on_load(0, name, load_ns)
    node.submit(0, tasks(9))
    assert sent(node.on_message(0, B, TasksWanted(1, 0)), TasksMove)


def test_one_offer_has_one_acceptance() -> None:
    me = queue("neighbour")
    me.on_load(0, A, 500 * MS)
    me.on_load(0, B, 500 * MS)
    offers = sent(me.on_tick(me.deadline()), TasksWanted)
    assert [to for to, _ in offers] == [A, B]
    offer = offers[0][1].offer if isinstance(offers[0][1], TasksWanted) else 0
    for src, name, taken in ((A, "t1", True), (B, "t2", False), (A, "t1", True)):
        ((_, answer),) = sent(me.on_message(5, src, given(name, offer=offer)) or [], TasksMoved)
        assert isinstance(answer, TasksMoved) and bool(answer.taken) is taken


def test_a_refused_task_waits_where_it_was() -> None:
    me = queue("stealing")
    me.submit(0, tasks(3))
    me.on_load(0, A, 0)
    message = move(me.on_message(1, A, TasksWanted(1, 0)) or [])
    assert me.unfinished == 2
    me.on_message(2, A, TasksMoved((), tuple(task.task for task in message.tasks), 0))
    assert me.unfinished == 3 and me.refused == 1


def test_a_task_that_moved_often_stays() -> None:
    me = queue("stealing")
    me.on_load(0, B, 0)
    me.on_message(0, A, given("t1", "t2", "t3", hops=TASK_HOPS_MAX))
    assert not sent(me.on_message(1, B, TasksWanted(1, 0)) or [], TasksMove)


def test_a_task_may_return_to_where_it_was() -> None:
    owner, other = queue("least-loaded+stealing", me=A), queue("stealing")
    owner.on_load(0, ME, 0)
    other.on_load(0, A, 0)
    effects = owner.submit(0, tasks(5))
    other.on_message(1, A, move(effects))
    owner.on_message(1, ME, TasksMoved(tuple(task.task for task in move(effects).tasks), (), 0))
    back = move(other.on_message(2, A, TasksWanted(1, 0)) or [])
    before = owner.unfinished
    ((_, answer),) = sent(owner.on_message(3, ME, back) or [], TasksMoved)
    other.on_message(4, A, answer)
    assert owner.unfinished == before + len(back.tasks)
    assert owner.unfinished + other.unfinished == 5


def test_a_peer_that_rests_is_not_chosen_until_it_reports_again() -> None:
    me = queue("random", slots=0)
    me.on_load(0, A, 0)
    me.on_resting(1, A)
    assert sent(me.submit(2, tasks(1)), TasksMove) == []
    me.on_load(3, A, 0)
    assert move(me.on_tick(me.deadline())).tasks[0].task == "t1"


def test_a_peer_that_was_stopped_gives_tasks_back_as_others_have_got_them() -> None:
    me = TaskQueue(ME, 1, find_policy("random"), BalancingConfig(), itertools.count(1), random.Random(1))
    me.on_load(0, A, 0)
    me.on_message(0, A, given("theirs", "as well"))
    ((_, answer),) = sent(me.on_tick(60 * SECOND), TasksMoved)
    assert isinstance(answer, TasksMoved) and set(answer.refused) == {"theirs", "as well"} and me.is_empty


def test_a_resting_peer_gives_tasks_back_and_takes_none() -> None:
    me = queue("")
    me.on_message(0, A, given("t1", "t2"))
    ((to, answer),) = sent(me.on_rest(1), TasksMoved)
    assert to == A and isinstance(answer, TasksMoved) and {*answer.refused} == {"t1", "t2"}
    ((_, answer),) = sent(me.on_message(2, A, given("t3")) or [], TasksMoved)
    assert isinstance(answer, TasksMoved) and answer.refused == ("t3",)
    me.on_resume(3)
    me.on_done(3, RunId(1), Searched(0, (), 0))
    assert runs(me.on_message(4, A, given("t3")) or [])


def test_a_slow_machine_says_that_work_waits_longer() -> None:
    me = queue("")
    waiting = runs(me.submit(0, tasks(30)))
    for _ in range(20):
        waiting += runs(me.on_done(0, waiting.pop(0), Searched(5, (), 3 * COST)) or [])
    assert me.estimate_wait_ns(0) == pytest.approx(3 * 10 * COST, rel=0.2)


def test_a_second_task_lies_ready_at_a_slot_while_many_wait() -> None:
    me = queue("")
    first, second = runs(me.submit(0, tasks(6)))
    assert me.estimate_wait_ns(COST) == 5 * COST, "it has not begun"
    effects = me.on_done(COST, first, Searched(5, (), COST)) or []
    assert ended(effects) == ["t1"] and len(runs(effects)) == 1
    assert me.estimate_wait_ns(COST) == 5 * COST and me.estimate_wait_ns(2 * COST) == 4 * COST
    assert not runs(me.on_done(2 * COST, second, Searched(5, (), COST)) or []), (
        "few wait: they may still move"
    )


def test_no_task_lies_ready_behind_one_of_another_kind() -> None:
    """A Python function runs in a process, a kernel in a thread: both would run at once."""
    me = queue("")
    first, *others = tasks(6)
    assert (
        len(runs(me.submit(0, [first._replace(search=first.search._replace(kernel="spin")), *others]))) == 1
    )


def test_a_task_that_lies_ready_comes_back_when_the_others_have_moved() -> None:
    me = queue("stealing")
    _, ready = runs(me.submit(0, tasks(6)))
    me.on_load(0, A, 0)
    effects = me.cancel(1, ["t3", "t4", "t5", "t6"])
    assert Stop(ready) in effects and me.unfinished == 2
    assert me.on_done(2, ready, Searched(0, (), 0)) == [] and me.unfinished == 2
    assert [task.task for task in move(me.on_message(3, A, TasksWanted(1, 0)) or []).tasks] == ["t2"]


def test_a_task_that_had_ended_when_it_was_to_come_back_is_done() -> None:
    me = queue("stealing")
    _, ready = runs(me.submit(0, tasks(6)))
    me.cancel(1, ["t3", "t4", "t5", "t6"])
    assert ended(me.on_done(2, ready, Searched(5, (), COST)) or []) == ["t2"]


def test_a_peer_that_confirms_nothing_gets_its_tasks_taken_back() -> None:
    me = queue("stealing")
    me.submit(0, tasks(3))
    me.on_load(0, A, 0)
    me.on_message(1, A, TasksWanted(1, 0))
    assert me.unfinished == 2
    while me.deadline() <= REMINDER_NS + 1:
        me.on_tick(me.deadline())
    assert me.unfinished == 3


def test_a_cancelled_task_is_stopped_where_it_runs_and_ends_once() -> None:
    owner, peer = queue("random", slots=0, me=A), queue()
    owner.on_load(0, ME, 0)
    (run_id,) = runs(peer.on_message(0, A, move(owner.submit(0, tasks(1)))) or [])
    owner.cancel(1, ["t1"])  # this word is lost
    ((_, cancel),) = sent(owner.on_tick(RETRY_NS_MAX), TasksCancel)
    effects = peer.on_message(2, A, cancel) or []
    assert Stop(run_id) in effects
    ((_, done),) = sent(effects, TasksDone)
    assert ended(owner.on_message(3, ME, done) or []) == ["t1"]
    assert owner.is_empty and peer.is_empty
    assert not sent(owner.on_tick(10**12), TasksCancel)


def test_cancelling_ends_tasks_that_wait_here_or_that_the_other_side_never_had() -> None:
    me, other = queue(), queue(me=B)
    me.submit(0, tasks(2))
    assert ended(me.cancel(0, ["t2", "t1", "unknown"])) == ["t2", "t1"]
    ((_, done),) = sent(other.on_message(0, A, TasksCancel(("t9",))) or [], TasksDone)
    assert isinstance(done, TasksDone) and done.results[0].error == "cancelled"


def test_a_cancelled_task_ends_when_its_peer_is_lost() -> None:
    owner = queue("random", slots=0, me=A)
    owner.on_load(0, ME, 0)
    owner.submit(0, tasks(1))
    owner.cancel(0, ["t1"])
    assert ended(owner.on_lost(1, ME)) == ["t1"] and owner.is_empty


def test_a_task_that_stays_is_not_passed_on() -> None:
    owner, peer = queue("random", slots=0, me=A), queue("random")
    peer.on_load(0, B, 0)
    owner.on_load(0, ME, 0)
    staying = [task._replace(stays=True) for task in tasks(8)]
    assert not sent(peer.on_message(0, A, move(owner.submit(0, staying))) or [], TasksMove)
    assert owner.count_given() == {ME: 8} and list_given(owner, ME) == [task.id for task in staying]


def idle(node: str) -> Hearsay:
    return Hearsay(node, 1, 1, 0, 0)


def test_a_new_task_goes_through_a_neighbour_to_its_idle_neighbour() -> None:
    me = queue(slots=0)
    me.on_load(0, A, 2 * NEAR_NS_MAX)
    me.on_hearsay(A, (idle("far"),))
    message = move(me.submit(0, tasks(1)))
    assert message.tasks[0].to == "far"
    neighbour = queue(me=A)
    neighbour.on_load(0, NodeId("far"), 3 * NEAR_NS_MAX)  # it knows better, and does as it is asked
    assert [to for to, _ in sent(neighbour.on_message(0, ME, message) or [], TasksMove)] == ["far"]
    lonely = queue(me=A)
    assert runs(lonely.on_message(0, ME, message) or []), "it has lost that neighbour, and takes the task"


def test_hearsay_does_not_count_where_more_is_known() -> None:
    def choose(wait_ns: int, *events: str) -> str:
        me = queue(slots=0)
        me.on_load(0, A, wait_ns)
        me.on_load(0, B, wait_ns)
        me.on_hearsay(A, (idle("far"),))
        for event in events:
            if event == "silent":
                me.on_hearsay(A, ())
            elif event == "lost":
                me.on_lost(0, A)
            else:
                me.on_load(0, NodeId("far"), 5 * NEAR_NS_MAX)
                me.on_hearsay(A, (idle("far"),))
        return move(me.submit(0, tasks(1))).tasks[0].to

    assert choose(2 * NEAR_NS_MAX) == "far"
    assert choose(NEAR_NS_MAX // 2) == "", "neighbours are known better, and not busy"
    assert choose(2 * NEAR_NS_MAX, "silent") == choose(2 * NEAR_NS_MAX, "lost") == "", (
        "nobody tells of it now"
    )
    assert choose(2 * NEAR_NS_MAX, "reports itself") == ""


def test_what_was_sent_to_a_distant_peer_counts_until_there_is_news_of_it() -> None:
    me = queue(slots=0)
    me.on_load(0, A, 2 * NEAR_NS_MAX)
    me.on_hearsay(A, (idle("far"), idle("further")))
    assert {task.to for task in move(me.submit(0, tasks(2))).tasks} == {"far", "further"}


@pytest.mark.parametrize(("src", "counts"), [(A, True), (B, False)])
def test_only_a_node_that_had_a_task_supplies_its_result(src: NodeId, counts: bool) -> None:
    node = queue(slots=0)
    node.on_load(0, A, 0)
    move(node.submit(0, [Task("t1", SearchRange("sleep", b"", 0, 5, 4), COST)]))
    node.on_message(1, A, TasksMoved((), ("t1",), 0))
    effects = node.on_message(2, src, TasksDone((TaskResult("t1", (), 1, "", src),), 0))
    assert ended(effects) == ["t1"] * counts


def test_an_idle_peer_is_not_suspected_for_its_slow_heartbeat() -> None:
    config = BalancingConfig()
    me = TaskQueue(ME, 0, find_policy("random"), config, itertools.count(1), random.Random(2))
    me.on_load(0, A, 0)
    assert me.deadline() == NEVER
    me.on_tick(2 * config.suspect_ns)
    at = 3 * config.suspect_ns
    assert [to for to, _ in sent(me.submit(at, tasks(1)), TasksMove)] == [A]
    me.on_message(at, A, TasksMoved(("t1",), (), 0))
    me.on_load(at + SECOND, B, 0)
    assert B not in dict(sent(me.on_tick(at + config.suspect_ns - 1), TasksMove))
    assert B in dict(sent(me.on_tick(at + config.suspect_ns), TasksMove))


def test_a_busy_peer_is_watched_even_without_tasks_of_ours() -> None:
    config = BalancingConfig()
    me = TaskQueue(ME, 1, Policy(), config, itertools.count(1), random.Random(2))
    me.on_load(0, A, SECOND)
    assert me.deadline() == config.suspect_ns
