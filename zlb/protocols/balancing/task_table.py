"""The tasks that a node is responsible for, and their states: waiting, running, or given to a neighbour."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from zlb.core.capacity import ONE_SLOT, Capacity
from zlb.core.ids import NodeId, RunId
from zlb.core.limits import SECOND, TASK_HOPS_MAX, TASKS_HELD_BYTES_MAX, TASKS_HELD_MAX
from zlb.core.node import Core, Subcore
from zlb.core.work import Hit, Outcome, Searched, Serve, Task, WorkFailed
from zlb.protocols.balancing.failing_peers import Failure
from zlb.protocols.balancing.load_view import LoadView
from zlb.protocols.balancing.outbox import Outbox
from zlb.wire.balancing_messages import SentTask, TaskResult
from zlb.wire.request_messages import SentRequest

PACE_GAIN = 0.1
"""How much one task changes the pace: ten of them are enough to notice a slow machine."""
PACE_MIN, PACE_MAX = 1e-3, 1e3
WAITING_MIN = 4
"""Tasks that have to wait for each slot before one is made ready there. In shorter queues, one that can still move to
another peer gains more than the gap between two tasks costs."""
ERROR_LENGTH_MAX = 128
REMINDER_NS = 5 * SECOND
"""A task that was given away and has no result is given again after this time, in case it was forgotten."""


@dataclass(slots=True)
class HeldTask:
    """A task that we are responsible for. `source` gave it to us; None: it was submitted here."""

    task: Task
    source: NodeId | None
    hops: int
    to: NodeId | None = None
    """The node that has it, if it was given away."""
    given_to: tuple[NodeId, ...] = ()
    """All nodes that have had it from us."""
    run_id: RunId | None = None
    since: int = 0
    """When it began to run, or was last given away."""
    returns: bool = False
    """Whether its run was stopped so that it can move: it waits again then, unless it was done already."""
    false_from: tuple[NodeId, ...] = ()
    """The neighbours that returned a false result for it, in order."""
    failures: tuple[Failure, ...] = ()
    """The errors that neighbours have returned for it, in order."""
    request: SentRequest | None = None
    """Set if it is an attempt at a request, which is never given away or stopped: see `requests/`."""

    def pack(self, is_move: bool, offer: int = 0, final: str = "") -> SentTask:
        """Return the task as it is sent. `final` is the node that gets it in the end.

        The step from a node without slots to its first peer is no move.
        """
        task = self.task
        hops = TASK_HOPS_MAX if task.stays else self.hops + is_move
        kernel, params, start, stop, hits_max, *_ = task.search
        return SentTask(
            task.id, hops, task.cost_ns, kernel, params, start, stop - start, hits_max, offer, final
        )


class TaskRuns(Core):
    """A core that runs tasks on the slots that it gets of `capacity`, in the order in which they come.

    `run_ids` numbers runs.

    Each slot has one more task ready, since fetching the next takes a few milliseconds on a busy machine.
    """

    def __init__(self, me: NodeId, capacity: Capacity, run_ids: Iterator[int]) -> None:
        super().__init__()
        self.pace = 1.0
        """The duration of tasks here as a multiple of their estimated costs."""
        self._me = me
        self._capacity = capacity
        self._slots = capacity.slots
        self._run_ids = run_ids
        self._running: dict[RunId, HeldTask] = {}
        self._ready: dict[RunId, HeldTask] = {}
        """Runs that begin when one of the others has ended."""
        self.requests: dict[RunId, SentRequest] = {}
        """Those of the runs that serve requests. To be read only."""

    def __len__(self) -> int:
        return len(self._running) + len(self._ready)

    @property
    def is_locked_out(self) -> bool:
        """Whether all slots have work of other kinds, which may take hours."""
        return not self._running and not self._capacity.has_slot_soon()

    def count_left_ns(self, now: int) -> int:
        """Return how long one slot would need for all of them, by their estimated costs."""
        left_ns = sum(held.task.cost_ns for held in self._ready.values())
        for held in self._running.values():
            if held.request is None:
                left_ns += max(0, held.task.cost_ns - (now - held.since))
            else:  # run times vary widely, so a request that has run for long is not about to end
                left_ns += max(held.task.cost_ns, int((now - held.since) / self.pace))
        return left_ns

    def acquire(self, held: HeldTask, waiting: int) -> bool:
        """Return whether `held`, the first of `waiting` tasks, has got a slot. It must be started then.

        A task of another kind than those that run may have an executor of its own. It would begin at once, so it is
        not made ready.
        """
        kernel = held.task.search.kernel
        may_queue = (
            held.request is None
            and len(self._ready) < self._slots
            and waiting >= WAITING_MIN * self._slots
            and all(other.task.search.kernel == kernel for other in self._running.values())
        )
        return self._capacity.acquire(self, ONE_SLOT, may_queue)

    def stop_waiting(self) -> None:
        self._capacity.withdraw(self)

    def start(self, now: int, held: HeldTask) -> None:
        """Give a task to the slots."""
        held.run_id = RunId(next(self._run_ids))
        held.since = now
        (self._running if len(self._running) < self._slots else self._ready)[held.run_id] = held
        if held.request is None:
            self._run(held.run_id, held.task.search)
        else:
            self.requests[held.run_id] = held.request
            self._run(held.run_id, Serve(held.request.task, held.request.params, held.request.timeout_ns))

    def take_back(self) -> None:
        """Stop tasks that have not begun and may move. They come back without a result."""
        for run_id, held in self._ready.items():
            if not held.returns and not held.task.stays:
                held.returns = True
                self._stop(run_id)

    def end(self, now: int, run_id: RunId) -> HeldTask | None:
        """Remove a run that has ended, and start the next. Return its task; None if it was not of a task."""
        held = self._ready.pop(run_id, None) or self._running.pop(run_id, None)
        self.requests.pop(run_id, None)
        if self._ready and len(self._running) < self._slots:
            first = next(iter(self._ready))
            self._running[first] = self._ready.pop(first)
            self._running[first].since = now
        if held is not None:
            held.run_id = None
            self._capacity.release(self, ONE_SLOT, now - held.since)
        return held

    def read_result(self, now: int, held: HeldTask, outcome: Outcome) -> TaskResult | None:
        """Return the result of a task; None if it was stopped before it began, and has to wait again."""
        returns, held.returns = held.returns, False
        hits: tuple[Hit, ...] = ()
        busy_ns = now - held.since
        error = ""
        match outcome:
            case Searched(stopped_at) if returns and stopped_at < held.task.search.stop:
                return None
            case Searched():
                hits = outcome.hits
                busy_ns = outcome.busy_ns
                pace = busy_ns / max(1, held.task.cost_ns)
                self.pace += PACE_GAIN * (min(max(pace, PACE_MIN), PACE_MAX) - self.pace)
            case WorkFailed(detail):
                error = detail[:ERROR_LENGTH_MAX] or "failed"
        return TaskResult(held.task.id, hits, busy_ns, error, self._me)


class TaskTable(Subcore):
    """A table that moves tasks between states, and keeps `view` informed of the work in transit.

    `TaskQueue` decides when.
    """

    def __init__(self, owner: Core, view: LoadView, has_slots: bool) -> None:
        super().__init__(owner)
        self._view = view
        self._has_slots = has_slots
        self.moved = 0
        self.held: dict[str, HeldTask] = {}
        self._held_bytes = 0
        self.waiting: dict[str, HeldTask] = {}
        """In the order in which they will run."""
        self.waiting_ns = 0
        self.given: dict[str, HeldTask] = {}
        """The one that was given away longest ago comes first."""
        self.moves: Outbox[SentTask] = Outbox()

    def deadline(self) -> int:
        for oldest in self.given.values():
            return min(self.moves.retry_at, oldest.since + REMINDER_NS)
        return self.moves.retry_at

    def has_room(self, sent: SentTask | SentRequest) -> bool:
        return len(self.held) < TASKS_HELD_MAX and self._held_bytes + len(sent.params) <= TASKS_HELD_BYTES_MAX

    def hold(
        self, task: Task, source: NodeId | None, hops: int, request: SentRequest | None = None
    ) -> HeldTask:
        held = self.held[task.id] = HeldTask(task, source, hops, request=request)
        self._held_bytes += len(task.search.params)
        return held

    def wait(self, held: HeldTask) -> None:
        self.waiting[held.task.id] = held
        self.waiting_ns += held.task.cost_ns

    def stop_waiting(self, held: HeldTask) -> None:
        if self.waiting.pop(held.task.id, None) is not None:
            self.waiting_ns -= held.task.cost_ns

    def give(self, now: int, held: HeldTask, to: NodeId, offer: int = 0, final: str = "") -> None:
        held.to = to
        held.since = now
        if to not in held.given_to:
            held.given_to += (to,)
        self.given[held.task.id] = held
        self._view.count_sent(to, held.task.cost_ns)
        self.moves.put(to, held.task.id, held.pack(self._has_slots, offer, final))
        self.moved += 1

    def take_back(self, held: HeldTask) -> None:
        assert held.to is not None
        if self.moves.acknowledge(held.to, held.task.id) is not None:
            self._view.count_sent(held.to, -held.task.cost_ns)
        held.to = None
        del self.given[held.task.id]

    def forget(self, held: HeldTask) -> None:
        """Remove a task that we are no longer responsible for."""
        del self.held[held.task.id]
        self._held_bytes -= len(held.task.search.params)
        self.stop_waiting(held)
        if held.to is not None:
            self.take_back(held)
        if held.run_id is not None and held.request is None:
            self._stop(held.run_id)

    def repeat_late(self, now: int) -> None:
        """Send tasks again whose results are late, as their node may have forgotten them.

        Those that it has never confirmed stay here: it takes none, or not from us.
        """
        while self.given:
            held = next(iter(self.given.values()))
            if now < held.since + REMINDER_NS or held.to is None:
                return
            if self.moves.holds(held.to, held.task.id):
                self.take_back(held)
                self.wait(held)
                continue
            del self.given[held.task.id]
            self.given[held.task.id] = held
            held.since = now
            self._view.count_sent(held.to, held.task.cost_ns)
            self.moves.put(held.to, held.task.id, held.pack(self._has_slots))

    def on_taken(self, src: NodeId, tasks: Iterable[str]) -> None:
        for task in tasks:
            held = self.given.get(task)
            if self.moves.acknowledge(src, task) is None or held is None or held.to != src:
                continue
            self._view.count_sent(src, -held.task.cost_ns)
            if held.source == src:  # it went back to where it came from, and that node answers for it
                self.forget(held)
