"""The tasks of one node: it runs them or gives them to less busy neighbours, and ensures that each has one result.

```
 submit ──► route ──► waiting ──► running ──► result ──► the node that gave us the task, or `TaskEnded`
              │          ▲ │
              ▼          │ └──► moved on: a neighbour offers to take work, or is less busy
            given ───────┘ the neighbour is gone or silent, or refuses
```

A node answers for what it gave away until the result has come back the same way. If a neighbour is lost, its tasks go
to others. So no task is lost while its owner lives; a task may run twice, and its first result counts.
A result with a false hit does not count: the task runs again, and the neighbour that sent it is distrusted.
A task that fails on a neighbour runs again elsewhere: see `failing_peers.py`.
"""

import random
from collections import Counter
from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from zlb.core import limits
from zlb.core.capacity import Capacity
from zlb.core.config import BalancingConfig
from zlb.core.effects import Effect
from zlb.core.events import FalseResult, TaskEnded
from zlb.core.ids import NodeId, RunId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.core.work import Checker, Hit, Outcome, SearchRange, Task
from zlb.protocols.balancing.failing_peers import FailingPeers, Failure, MissingKernels
from zlb.protocols.balancing.held_work import HeldTask, HeldWork
from zlb.protocols.balancing.load_view import LoadView
from zlb.protocols.balancing.outbox import Outbox
from zlb.protocols.balancing.policy import Move, Policy, Position, Queue
from zlb.protocols.balancing.result_checks import ResultChecks, Unverifiable
from zlb.protocols.balancing.task_table import ERROR_LENGTH_MAX, TaskRuns, TaskTable
from zlb.protocols.membership.failure_detector import FailureDetector
from zlb.wire.balancing_messages import (
    SentTask,
    TaskResult,
    TasksCancel,
    TasksDone,
    TasksDoneAck,
    TasksMove,
    TasksMoved,
    TasksWanted,
)
from zlb.wire.messages import Hearsay
from zlb.wire.transport_messages import TransferProgress

JITTER = 0.1
"""A part of the period, so that neighbours do not look at each other's queues at the same time."""
CANCELLED = "cancelled"
"""The error of a task that nobody needed any more."""
NEAR_NS_MAX = SECOND
"""If new work would wait longer than this among neighbours, distant peers are candidates too. Their load is hearsay, up
to two reports old, so a shorter queue may be gone before its report arrives."""
FALSE_RESULTS_MAX = 3
"""A task fails after this many false results, once no trusted peer is left: the kernel is then the likely cause."""


class TaskQueue(Core):
    """The tasks of the node `me`, which runs `slots` at once. With 0 slots it only gives tasks to others.

    `run_ids` numbers runs. With a `capacity`, the slots are shared with work of other kinds. With a
    `checker`, the hits in results from neighbours are verified.
    """

    def __init__(
        self,
        me: NodeId,
        slots: int,
        policy: Policy,
        config: BalancingConfig,
        run_ids: Iterator[int],
        rng: random.Random,
        checker: Checker | None = None,
        capacity: Capacity | None = None,
    ) -> None:
        super().__init__()
        self.me, self.slots, self.policy, self.config = me, slots, policy, config
        self.refused = 0
        """Tasks that others refused."""
        self._calls_ns = 0
        """How long Python calls will occupy the slots. Searches do not count, because they yield after each slice."""
        self._rng = rng
        self._checks = None if checker is None else ResultChecks(checker)
        self._missing = None if checker is None else MissingKernels(checker)
        self._failing = FailingPeers(self)
        self._runs = TaskRuns(me, capacity or Capacity(slots), run_ids)
        self._results: Outbox[TaskResult] = Outbox()
        self._cancels: Outbox[str] = Outbox()
        self._view = LoadView(me if slots else None, self.estimate_wait_ns)
        self._tasks = TaskTable(self, self._view, has_slots=slots > 0)
        self._detector: FailureDetector[NodeId] = FailureDetector(config.suspect_ns, limits.PAUSE_NS)
        """Watches candidates. A silent one may only be slow: others get its tasks, and we keep those that it gave to
        us."""
        self._is_watching = False
        """Whether there are tasks here or at a neighbour. Otherwise load reports are too rare for `_detector`."""
        self._offer = 0
        self._answered_by: NodeId | None = None
        """Whose answer to our last offer was accepted."""
        self._move_at = NEVER
        self._rests = False

    @property
    def is_empty(self) -> bool:
        """Whether no task has to be seen to any more."""
        return not (self._tasks.held or self._tasks.requests)

    @property
    def unfinished(self) -> int:
        """How many tasks wait or run here."""
        return len(self._tasks.waiting) + len(self._runs)

    @property
    def moved(self) -> int:
        """How many tasks were given to others."""
        return self._tasks.moved

    def count_given(self) -> Counter[NodeId | None]:
        """Return how many tasks each node has from us."""
        return Counter(held.to for held in self._tasks.given.values())

    def measure_wait_ns(self, now: int, calls_ns: int) -> int:
        """Like `estimate_wait_ns`, with a new estimate for the Python calls, which later estimates use too."""
        self._calls_ns = calls_ns
        return self.estimate_wait_ns(now)

    def estimate_wait_ns(self, now: int) -> int:
        """Estimate how long a new task would wait here for others."""
        waiting_ns = self._runs.pace * self._tasks.waiting_ns + self._tasks.waiting_batches.cost_ns
        left_ns = waiting_ns + self._runs.count_left_ns(now)
        return min(int(left_ns / max(1, self.slots)) + self._calls_ns, limits.LOAD_NS_MAX)

    def deadline(self) -> int:
        """Return the time in ns at which something has to be repeated, or waiting tasks may move."""
        repeat_at = min(self._tasks.deadline(), self._results.retry_at, self._cancels.retry_at)
        return min(self._move_at, self._detector.deadline() if self._is_watching else NEVER, repeat_at)

    # -- events

    def submit(self, now: int, tasks: Sequence[Task]) -> list[Effect]:
        """Add new tasks. Each ends with one `TaskEnded`."""
        for task in tasks:
            if task.id not in self._tasks.held:
                self._route(now, self._tasks.hold(task, None, 0))
        return self._end_step(now)

    def cancel(self, now: int, tasks: Sequence[str]) -> list[Effect]:
        """End tasks, wherever they are. Each still has its `TaskEnded`, usually with the error `CANCELLED`."""
        for task in tasks:
            if task in self._tasks.held:
                self._cancel(self._tasks.held[task])
        return self._end_step(now)

    def on_load(self, now: int, node: NodeId, load_ns: int) -> list[Effect]:
        """Note that `node` takes tasks, and how long new ones would wait there."""
        self._detector.hear(now, node)
        self._view.add(node)
        self._view.note_load(now, node, load_ns)
        self._schedule_timers(now)
        return self.flush()

    def on_hearsay(self, node: NodeId, hearsay: Sequence[Hearsay]) -> None:
        """Note the loads that `node` reports of its neighbours, to which it would pass new tasks on."""
        self._view.note_hearsay(node, hearsay)

    def on_resting(self, now: int, node: NodeId) -> list[Effect]:
        """Note that `node` takes no tasks until it reports its load again."""
        if node in self._view:
            self._replace(now, node)
        return self._end_step(now)

    def on_trust(self, node: NodeId, trust: float) -> None:
        """Note that at least this share of the results of `node` is correct."""
        self._view.note_trust(node, trust)

    def on_lost(self, now: int, node: NodeId) -> list[Effect]:
        """Give the tasks of `node`, which is gone, to others, and end those that it had given to us."""
        self._results.forget(node)
        for held in [held for held in self._tasks.held.values() if held.source == node]:
            if held.to is not None:
                self._cancels.put(held.to, held.task.id, held.task.id)
            self._tasks.forget(held)
        self._replace(now, node)
        return self._end_step(now)

    def on_rest(self, now: int) -> list[Effect]:
        """Give all tasks back to where they came from, and take none until `on_resume`."""
        self._rests = True
        self._give_back(now)
        self._runs.take_back()
        return self._end_step(now)

    def _give_back(self, now: int) -> None:
        given_back: dict[NodeId, list[str]] = {}
        for held in list(self._tasks.held.values()):
            if held.source is not None and held.to is None:
                given_back.setdefault(held.source, []).append(held.task.id)
                self._tasks.forget(held)
        for source, tasks in given_back.items():
            for first in range(0, len(tasks), limits.TASKS_PER_MESSAGE_MAX):
                refused = tuple(tasks[first : first + limits.TASKS_PER_MESSAGE_MAX])
                self._send(source, TasksMoved((), refused, self.estimate_wait_ns(now)))

    def on_resume(self, now: int) -> list[Effect]:
        """Take tasks again."""
        self._rests = False
        return self._end_step(now)

    def on_capacity(self, now: int) -> list[Effect]:
        """Start the tasks whose turn has come."""
        return self._end_step(now)

    def on_tick(self, now: int) -> list[Effect]:
        """Repeat what was not answered, and see whether waiting tasks should move."""
        if self._is_watching:
            if self._detector.is_late(now):  # we were stopped, and others have got what we had
                self._give_back(now)
            for node in self._detector.find_silent(now):
                self._replace(now, node)
        self._tasks.repeat_late(now)
        if now >= self._move_at:
            self._move_at = NEVER
            if self.slots == 0:
                self._route_waiting(now)
            elif self.policy.move is not None:
                self._move_waiting(now, self.policy.move)
        return self._end_step(now)

    def on_progress(self, now: int, src: NodeId, progress: TransferProgress) -> None:
        """Resend no tasks or results while earlier ones are in transit."""
        if progress.kind is TasksMove:
            self._tasks.moves.postpone(src, now + limits.BULK_STALL_NS)
        elif progress.kind is TasksDone:
            self._results.postpone(src, now + limits.BULK_STALL_NS)

    def on_message(self, now: int, src: NodeId, message: Message) -> list[Effect] | None:
        """Handle a message of `wire.balancing_messages`. Return None for others."""
        match message:
            case TasksMove(tasks):
                self._on_tasks_move(now, src, tasks)
            case TasksMoved():
                self._on_tasks_moved(now, src, message)
            case TasksWanted(offer, load_ns):
                self._view.note_load(now, src, load_ns)
                if self.policy.move is not None and src in self._view:
                    self._give_waiting(now, self.policy.move, src, offer)
            case TasksDone(results, load_ns):
                self._send(src, TasksDoneAck(tuple(result.task for result in results)))
                for result in results:
                    is_cancelled = self._cancels.acknowledge(src, result.task) is not None
                    held = self._tasks.held.get(result.task)
                    if held is None or not _accepts_result(held, src):
                        continue
                    if _may_repeat(result) and not is_cancelled:
                        self._on_failure(now, src, held, result)
                    else:
                        self._on_result(now, src, held, result)
                self._view.note_load(now, src, load_ns)
            case TransferProgress():
                self.on_progress(now, src, message)
            case TasksDoneAck(acknowledged):
                for task in acknowledged:
                    self._results.acknowledge(src, task)
            case TasksCancel(tasks):
                for task in tasks:
                    held = self._tasks.held.get(task)
                    if held is not None and held.source == src:
                        self._cancel(held)
                    elif not self._results.holds(src, task):
                        self._results.put(src, task, TaskResult(task, (), 0, CANCELLED, self.me))
            case _:
                return None
        return self._end_step(now)

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect] | None:
        """Handle the end of a run. Return None if it was not of a task."""
        held = self._runs.end(now, run_id)
        if held is None:
            return None
        if self._tasks.held.get(held.task.id) is held:  # else nobody needs it any more
            result = self._runs.read_result(now, held, outcome)
            if result is None:
                self._tasks.wait(held)
            else:
                if held.failures and not result.error:
                    self._failing.on_success(now, self.me, held.task.search.kernel, held.failures)
                self._finish(held, result)
        return self._end_step(now)

    # -- messages about tasks that move

    def _on_tasks_move(self, now: int, src: NodeId, tasks: Sequence[SentTask]) -> None:
        """Take tasks over, unless another neighbour has answered the same offer first."""
        taken: list[str] = []
        refused: list[str] = []
        for sent in tasks:
            held = self._tasks.held.get(sent.task)
            if held is not None and held.to == src:  # it comes back to where it has been before
                self._tasks.moves.acknowledge(src, sent.task)
                self._tasks.take_back(held)
                self._tasks.wait(held)
                taken.append(sent.task)
            elif held is not None:
                (taken if held.source == src else refused).append(sent.task)
            elif self._results.holds(src, sent.task):
                taken.append(sent.task)
            elif self._is_welcome(src, sent):
                taken.append(sent.task)
                self._take(now, src, sent)
            else:
                refused.append(sent.task)
        self._send(src, TasksMoved(tuple(taken), tuple(refused), self.estimate_wait_ns(now)))

    def _take(self, now: int, src: NodeId, sent: SentTask) -> None:
        """Without its kernel, answer with an error. A task listed as refused would be offered again for ever."""
        if self._missing and (error := self._missing.explain(now, sent)):
            self._results.put(src, sent.task, TaskResult(sent.task, (), 0, error[:ERROR_LENGTH_MAX], self.me))
            return
        search = SearchRange(sent.kernel, sent.params, sent.start, sent.start + sent.count, sent.hits_max)
        held = self._tasks.hold(Task(sent.task, search, sent.cost_ns), src, sent.hops)
        to = NodeId(sent.to)
        if (
            to != self.me
            and self._may_give(to)
            and sent.hops < limits.TASK_HOPS_MAX
            and self._admits(now, to, held)
        ):
            self._give(now, held, to)
        else:
            self._route(now, held)

    def _is_welcome(self, src: NodeId, sent: SentTask) -> bool:
        """Return whether to take a new task: if there is room, and no other answer to the same offer was accepted."""
        if self._rests or self.slots == 0 or not self._tasks.has_room(sent):
            return False
        if sent.offer:
            if sent.hops > 1 and self._runs.is_locked_out:
                return False  # busy peers would use up its moves, and no idle one could take it afterwards
            if sent.offer != self._offer or self._answered_by not in (None, src):
                return False
            self._answered_by = src
        return True

    def _on_tasks_moved(self, now: int, src: NodeId, message: TasksMoved) -> None:
        self._tasks.on_taken(src, message.taken)
        for task in message.refused:
            held = self._tasks.given.get(task)
            if held is not None and held.to == src:
                self.refused += 1
                self._tasks.take_back(held)
                self._tasks.wait(held)
        self._view.note_load(now, src, message.load_ns)

    # -- where tasks go

    def _may_give(self, node: NodeId) -> bool:
        """Return whether `node` is a candidate that the policy lets have tasks."""
        return node in self._view and not (self.policy.avoids_distrusted and self._view.is_distrusted(node))

    def _admits(self, now: int, node: NodeId, held: HeldWork) -> bool:
        assert isinstance(held, HeldTask)
        return self._failing.admits(now, node, held.task.search.kernel, held.failures)

    def _give(self, now: int, held: HeldWork, to: NodeId, offer: int = 0, final: str = "") -> None:
        assert isinstance(held, HeldTask)
        self._failing.on_given(now, to, held.task.search.kernel)
        self._tasks.give(now, held, to, offer, final)

    def _find_substitute(self, now: int, held: HeldTask) -> NodeId | None:
        """Return the least busy neighbour that is not known to fail this task, preferring those that fail none."""
        kernel = held.task.search.kernel
        return min(
            (node for node in self._view.others if self._admits(now, node, held)),
            key=lambda node: (
                self._view.is_distrusted(node),
                self._failing.has_just_failed(node, kernel),
                self._view.see(now, node).wait_ns,
            ),
            default=None,
        )

    def _route(self, now: int, held: HeldTask) -> None:
        """Let the policy choose who gets a new task."""
        route, me = self.policy.route, self._view.my_index
        if route is None or held.hops >= limits.TASK_HOPS_MAX or not self._view.names:
            self._tasks.wait(held)
            return
        with_distant = held.hops == 0 and self._view.average(self.estimate_wait_ns(now)) > NEAR_NS_MAX
        candidates = self._view.see_all(now, with_distant)
        position = Position(candidates, me, held.hops, not self._view.doubted)
        index = route(position, held.task.cost_ns, self._rng)
        if index == me:
            self._view.note_choice(index, 0)
            self._tasks.wait(held)
            return
        to, final = self._view.note_choice(index, held.task.cost_ns)
        if self._admits(now, to, held):
            self._give(now, held, to, final=final)
        elif self.slots:
            self._tasks.wait(held)
        else:  # if no better one is left, an error serves the user better than a wait without end
            self._give(now, held, self._find_substitute(now, held) or to)

    def _replace(self, now: int, node: NodeId) -> None:
        """Give the tasks of `node` to others, and choose it no more until it reports its load."""
        self._detector.forget(node)
        self._view.forget(node)
        for held in [held for held in self._tasks.given.values() if held.to == node]:
            if self._cancels.holds(node, held.task.id):
                self._finish(held, TaskResult(held.task.id, (), 0, CANCELLED, self.me))
            else:
                self._tasks.take_back(held)
                self._route(now, held)
        self._tasks.moves.forget(node)
        self._cancels.forget(node)

    def _route_waiting(self, now: int) -> None:
        for held in list(self._tasks.waiting.values()):
            assert isinstance(held, HeldTask)  # a node without slots takes no requests
            self._tasks.stop_waiting(held)
            self._route(now, held)

    def _move_waiting(self, now: int, move: Move) -> None:
        """Offer to take work, or give some to less busy neighbours, as the policy says."""
        queue = self._describe(now)
        others = self._view.others
        if move.pushes:
            for name in others:
                if self._view.reported_ns(name) < queue.wait_ns:
                    self._give_waiting(now, move, name, 0)
        if move.asks(queue):
            busy = [name for name in others if self._view.reported_ns(name) > 0]
            asked = others if move.asks_all else self._rng.sample(busy, min(1, len(busy)))
            self._ask_for_work(asked, queue.wait_ns)

    def _ask_for_work(self, asked: Sequence[NodeId], wait_ns: int) -> None:
        self._offer, self._answered_by = self._offer + 1, None
        for name in asked:
            self._send(name, TasksWanted(self._offer, wait_ns))

    def _give_waiting(self, now: int, move: Move, to: NodeId, offer: int) -> None:
        """Give waiting tasks to `to`, as the policy says. Those that have moved too often stay."""
        if not self._may_give(to):
            return
        theirs_ns = self._view.see(now, to).wait_ns
        if self._runs.is_locked_out:  # our own estimate may be hours too low
            theirs_ns = 0
        waiting = [
            held
            for held in self._tasks.waiting.values()
            if held.hops < limits.TASK_HOPS_MAX and self._admits(now, to, held)
        ]
        wait_ns, costs = self.estimate_wait_ns(now), [held.cost_ns for held in waiting]
        queue = Queue(wait_ns, costs, self._view.bound_average(wait_ns))
        for index in move.gives(queue, theirs_ns):
            self._tasks.stop_waiting(waiting[index])
            self._give(now, waiting[index], to, offer)

    def _describe(self, now: int) -> Queue:
        wait_ns = self.estimate_wait_ns(now)
        costs = [held.cost_ns for held in self._tasks.waiting.values()]
        return Queue(wait_ns, costs, self._view.average(wait_ns))

    # -- results and cancellation

    def _on_result(self, now: int, src: NodeId, held: HeldTask, result: TaskResult) -> None:
        """Accept a neighbour's result, unless it has a false hit."""
        try:
            why = self._checks.find_falsehood(held.task.search, result) if self._checks else ""
        except Unverifiable as error:  # a peer leaves the check to the task's owner
            self._finish(held, result if held.source is not None else _fail(result, str(error)))
            return
        if not why:
            if not result.error and (result.worker == src or held.failures):
                self._failing.on_success(now, src, held.task.search.kernel, held.failures)
            self._finish(held, result)
            return
        if self._view.note_false_result(now, src):
            self._emit(FalseResult(src, why))
        if held.to == src:  # else the task has moved on already
            held.false_from += (src,)
            self._tasks.take_back(held)
            self._repeat(now, held, _fail(result, why))

    def _on_failure(self, now: int, src: NodeId, held: HeldTask, result: TaskResult) -> None:
        """Run a task elsewhere after an error, unless that is hopeless.

        A peer runs it itself, if its neighbour was the worker. A submitter picks the peer, which must not pass it on.
        """
        if held.to != src:  # it has moved on already
            return
        kernel, failure = held.task.search.kernel, Failure(result, result.worker == src)
        held.failures += (failure,)
        self._failing.on_failure(now, kernel, failure)
        self._tasks.take_back(held)
        if self.slots:
            if failure.is_direct:
                self._run_here(now, held)
            else:
                self._finish(held, _fail(result, result.error))
        elif not self._failing.is_hopeless(kernel, held.failures) and (
            to := self._find_substitute(now, held)
        ):
            held.task = held.task._replace(stays=True)
            self._give(now, held, to)
        else:
            last = next((one for one in reversed(held.failures) if not one.is_refusal), failure).result
            self._finish(held, _fail(last, last.error))

    def _run_here(self, now: int, held: HeldTask) -> None:
        held.hops = limits.TASK_HOPS_MAX
        self._tasks.wait(held)
        if self._rests:
            self._give_back(now)

    def _repeat(self, now: int, held: HeldTask, failure: TaskResult) -> None:
        """Run a task again after a false result, or end it with `failure` if that is hopeless.

        A peer runs it itself. A submitter picks the peer, which must not pass the task on: it might not check results.
        """
        if self.slots:
            self._run_here(now, held)
            return
        others, failed_last = self._view.others, {node: turn for turn, node in enumerate(held.false_from)}
        trusted = [node for node in others if not self._view.is_distrusted(node)]
        if not trusted and len(held.false_from) >= FALSE_RESULTS_MAX:
            self._finish(held, failure)
            return
        held.task = held.task._replace(stays=True)
        to = min(
            trusted or others,
            key=lambda node: (failed_last.get(node, -1), self._view.see(now, node).wait_ns),
            default=None,
        )
        if to is None:
            self._tasks.wait(held)
        else:
            self._tasks.give(now, held, to)

    def _finish(self, held: HeldTask, result: TaskResult) -> None:
        """Send the result to the node that the task came from."""
        self._tasks.forget(held)
        if held.source is not None:
            self._results.put(held.source, held.task.id, result)
            return
        hits = tuple(Hit(n, digest) for n, digest in result.hits)
        self._emit(TaskEnded(result.task, hits, result.error, NodeId(result.worker), result.busy_ns))

    def _cancel(self, held: HeldTask) -> None:
        if held.to is None:
            self._finish(held, TaskResult(held.task.id, (), 0, CANCELLED, self.me))
        else:
            self._cancels.put(held.to, held.task.id, held.task.id)

    def _end_step(self, now: int) -> list[Effect]:
        """Start tasks on free slots, and send what is due."""
        self._start_waiting(now)
        if not self._tasks.waiting and self.policy.move is not None:
            self._runs.take_back()
        self._out += self._runs.flush()
        self._send_due(now)
        self._schedule_timers(now)
        return self.flush()

    def _start_waiting(self, now: int) -> None:
        while self._tasks.waiting and not self._rests:
            held = next(iter(self._tasks.waiting.values()))
            if not self._may_start(held):
                break
            if not self._runs.acquire(held, len(self._tasks.waiting)):
                return
            self._start(now, held)
        self._runs.stop_waiting()

    def _start(self, now: int, held: HeldWork) -> None:
        """Start the first waiting task on the slot that it has got."""
        assert isinstance(held, HeldTask)
        self._tasks.stop_waiting(held)
        self._runs.start(now, held)
        if not self._tasks.waiting and self._move_at != NEVER:
            self._move_at = now  # the last one: do not wait until nothing is left

    def _may_start(self, held: HeldWork) -> bool:
        """Return whether a task needs nothing more than a slot."""
        return True

    def _send_due(self, now: int) -> None:
        for to, tasks in self._tasks.moves.take_due(now):
            self._send(to, TasksMove(tuple(tasks)))
        for to, results in self._results.take_due(now):
            self._send(to, TasksDone(tuple(results), self.estimate_wait_ns(now)))
        for to, cancelled in self._cancels.take_due(now):
            self._send(to, TasksCancel(tuple(cancelled)))

    def _schedule_timers(self, now: int) -> None:
        """Watch neighbours while there are tasks, and schedule the next `_move_waiting` if some may have to move."""
        has_tasks = bool(self._tasks.held or self._tasks.requests) or self._view.has_busy_others
        if has_tasks and not self._is_watching:
            self._detector.excuse(now)
        self._is_watching = has_tasks
        can_take_over = self.slots and self.policy.move is not None
        may_move = self._tasks.waiting or (can_take_over and self._view.has_busy_others)
        if self._move_at == NEVER and may_move:
            self._move_at = now + int(self.config.period_ns * self._rng.uniform(1 - JITTER, 1 + JITTER))


def _fail(result: TaskResult, error: str) -> TaskResult:
    return replace(result, hits=(), error=error)


def _may_repeat(result: TaskResult) -> bool:
    """Return whether the result is an error that another machine may not have."""
    return result.error not in ("", CANCELLED)


def _accepts_result(held: HeldTask, src: NodeId) -> bool:
    """Return whether `src` may supply the result of a task. Task ids are easy to guess.

    The first result counts, also from a node that the task was taken back from.
    """
    return src in held.given_to
