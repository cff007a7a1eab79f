"""A peer that fails tasks which succeed elsewhere: whole grids of queues, connected without delay."""

import itertools
import random
from collections import Counter, deque

import pytest

from zlb.core.config import BalancingConfig
from zlb.core.effects import Emit, Run, Send
from zlb.core.events import Notice, TaskEnded
from zlb.core.ids import NodeId
from zlb.core.limits import MS, SECOND
from zlb.core.work import Oracle, Searched, SearchRange, Task, WorkFailed
from zlb.kernels import UnknownKernel
from zlb.protocols.balancing.failing_peers import LOOKUPS_MAX, PROBE_NS, RUNS_MAX, MissingKernels
from zlb.protocols.balancing.policy_names import find_policy
from zlb.protocols.balancing.task_queue import TaskQueue
from zlb.wire.balancing_messages import SentTask, TaskResult, TasksDone

OWNER = NodeId("owner")
STEP_NS = 50 * MS
MISSING = str(UnknownKernel("k", ("sha256",)))


class Network:
    """`errors` has the error of each peer, or "". A success takes one step, and a failure no time."""

    def __init__(self, errors, entries=None):
        self.errors, self.bad_tasks = dict(errors), set()
        self.now, self.numbers = 0, itertools.count()
        self.runs, self.ended, self.notices = Counter(), [], []
        self.pending, self.running = deque(), []
        self.entries = entries or list(errors)
        self.queues = {name: self.make_queue(name) for name in (OWNER, *errors)}
        self.step()

    def make_queue(self, name):
        def check(*_):
            return MISSING if self.errors.get(name) == MISSING else Oracle(lambda n: None)

        slots = int(name != OWNER)
        policy = find_policy("two-choices+stealing+trust" if slots else "two-choices+trust")
        return TaskQueue(
            name, slots, policy, BalancingConfig(), itertools.count(), random.Random(name), check
        )

    def perform(self, name, effects):
        self.pending += ((name, effect) for effect in effects)
        while self.pending:
            name, effect = self.pending.popleft()
            match effect:
                case Send(to, message):
                    self.pending += ((to, new) for new in self.queues[to].on_message(self.now, name, message))
                case Run(run, work):
                    self.runs[name] += 1
                    if error := self.errors[name] or "bad task" * (work.start in self.bad_tasks):
                        self.pending += (
                            (name, new) for new in self.queues[name].on_done(self.now, run, WorkFailed(error))
                        )
                    else:
                        self.running.append((name, run, Searched(work.stop, (), STEP_NS)))
                case Emit(TaskEnded() as ended):
                    self.ended.append(ended)
                case Emit(Notice(text)):
                    self.notices.append((name, text))

    def step(self):
        self.now += STEP_NS
        finished, self.running = self.running, []
        for name, run, outcome in finished:
            self.perform(name, self.queues[name].on_done(self.now, run, outcome))
        for name, queue in self.queues.items():
            for other in self.entries if name == OWNER else sorted(self.errors.keys() - {name}):
                self.perform(
                    name, queue.on_load(self.now, other, self.queues[other].estimate_wait_ns(self.now))
                )
            if self.now >= queue.deadline():
                self.perform(name, queue.on_tick(self.now))

    def submit(self, count):
        numbers = list(itertools.islice(self.numbers, count))
        tasks = [Task(str(n), SearchRange("k", b"", n, n + 1, 1), STEP_NS) for n in numbers]
        self.perform(OWNER, self.queues[OWNER].submit(self.now, tasks))

    def run(self, count):
        """Return the errors of that many new tasks."""
        self.ended, deadline = [], self.now + 60 * SECOND
        self.submit(count)
        while len(self.ended) < count:
            assert self.now < deadline, "tasks are stuck"
            self.step()
        assert len({ended.task for ended in self.ended}) == count
        return [ended.error for ended in self.ended if ended.error]

    def wait(self, duration_ns):
        for _ in range(duration_ns // STEP_NS):
            self.step()

    def list_warnings(self):
        return [text for name, text in self.notices if name == OWNER]


@pytest.mark.parametrize("error", [MISSING, "no such file: /data"])
def test_a_broken_peer_is_named_once_avoided_and_tried_again_later(error):
    grid = Network({"a": "", "b": "", "broken": error})
    assert grid.run(60) == []
    assert (grid.runs["broken"] == 0) == (error == MISSING), "without the kernel it refuses at once"
    grid.errors["broken"], grid.runs = "", Counter()
    assert grid.run(20) == [] and grid.runs["broken"] == 0
    grid.wait(4 * PROBE_NS)
    grid.run(60)
    assert grid.runs["broken"] > 10
    [warning] = grid.list_warnings()
    assert warning.startswith("broken fails tasks of k") and warning.endswith(error)


def test_a_peer_that_stays_broken_gets_single_probes_and_no_second_warning():
    grid = Network({"a": "", "broken": "no such file"})
    grid.run(10)
    grid.wait(PROBE_NS)
    before = grid.runs["broken"]
    assert grid.run(40) == []
    assert 1 <= grid.runs["broken"] - before <= 2, "one from the owner, and one from its neighbour"
    assert len(grid.list_warnings()) == 1


def test_a_task_finds_the_only_peer_that_has_its_kernel():
    grid = Network({f"p{number}": MISSING for number in range(9)} | {"z": ""})
    assert grid.run(1) == []


def test_a_peer_deals_with_a_broken_neighbour_that_steals_its_tasks():
    grid = Network({"a": "", "broken": "no such file"}, entries=["a"])
    assert grid.run(60) == []
    assert [name for name, _ in grid.notices] == ["a"]


def test_tasks_that_fail_everywhere_put_no_peer_out():
    grid = Network(dict.fromkeys("abc", ""))
    grid.bad_tasks = set(range(30))
    assert grid.run(60) == ["bad task"] * 30
    grid.runs.clear()
    assert grid.run(30) == []
    assert not grid.notices and grid.runs.keys() == set("abc")


def test_a_bad_task_is_repeated_once_on_proven_peers_and_a_few_times_on_others():
    """One more run is that of a peer that had passed the task on."""
    grid = Network(dict.fromkeys("abcdefgh", ""))
    grid.bad_tasks = {0, 101}
    assert grid.run(1) == ["bad task"] and grid.runs.total() in (RUNS_MAX, RUNS_MAX + 1)
    grid.run(100)
    grid.runs.clear()
    assert grid.run(1) == ["bad task"] and grid.runs.total() in (2, 3)


def test_tasks_fail_with_the_reason_if_no_peer_has_the_kernel():
    grid = Network(dict.fromkeys("abc", MISSING))
    assert grid.run(10) + grid.run(10) == [MISSING] * 20


def test_a_neighbour_cannot_put_another_one_out_by_naming_it():
    grid = Network({"liar": "", "victim": ""}, entries=["liar"])
    grid.submit(1)
    grid.entries.append("victim")
    owner = grid.queues[OWNER]
    owner.on_load(grid.now, NodeId("victim"), 0)
    for error in ("broken", ""):
        done = TasksDone((TaskResult("0", (), 0, error, "victim" if error else "liar"),), 0)
        effects = owner.on_message(grid.now, NodeId("liar"), done)
    assert [type(effect.event) for effect in effects if isinstance(effect, Emit)] == [TaskEnded]


def test_a_cancelled_task_is_not_repeated_after_an_error():
    grid = Network({"a": "", "b": ""})
    grid.submit(1)
    owner = grid.queues[OWNER]
    [holder] = owner.count_given()
    owner.cancel(grid.now, ["0"])
    owner.on_message(grid.now, holder, TasksDone((TaskResult("0", (), 0, "broken", holder),), 0))
    assert owner.is_empty


def test_a_peer_that_has_succeeded_since_a_failure_stays_in():
    grid = Network({"a": "", "b": ""}, entries=["a"])
    owner = grid.queues[OWNER]
    owner.submit(grid.now, [Task(name, SearchRange("k", b"", 0, 1, 1), STEP_NS) for name in "xy"])
    owner.on_load(grid.now, NodeId("b"), 0)
    effects = []
    for peer, task, error in ("a", "x", "a passing fault"), ("a", "y", ""), ("b", "x", ""):
        effects += owner.on_message(grid.now, peer, TasksDone((TaskResult(task, (), 0, error, peer),), 0))
    assert [type(effect.event) for effect in effects if isinstance(effect, Emit)] == [TaskEnded] * 2


def test_invented_kernel_names_cause_only_a_few_lookups_at_a_time():
    kernels = MissingKernels(lambda *_: MISSING)

    def is_refused(now, number):
        return bool(kernels.explain(now, SentTask("t", 0, 0, f"k{number}", b"", 0, 1, 1)))

    assert sum(is_refused(0, number) for number in range(2 * LOOKUPS_MAX)) == LOOKUPS_MAX
    assert is_refused(PROBE_NS, LOOKUPS_MAX)
