"""The tasks that a node is responsible for, and their states: waiting, running, or given to a neighbour."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from zlb.core.capacity import ONE_SLOT, Capacity
from zlb.core.ids import NodeId, RunId
from zlb.core.limits import SECOND, TASKS_HELD_BYTES_MAX, TASKS_HELD_MAX
from zlb.core.node import Core, Subcore
from zlb.core.work import Hit, Outcome, Searched, Serve, Task, WorkFailed
from zlb.protocols.balancing.held_work import HeldRequest, HeldTask, HeldWork
from zlb.protocols.balancing.load_view import LoadView
from zlb.protocols.balancing.outbox import Outbox
from zlb.protocols.balancing.requests.batches import WaitingBatches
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


class RunningBatch(NamedTuple):
    """Requests that have shared one call of their task since `since`."""

    worker: int
    requests: list[HeldRequest]
    since: int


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
        self.batches: dict[RunId, RunningBatch] = {}
        """The runs that serve requests. To be read only."""

    def __len__(self) -> int:
        requests = sum(len(batch.requests) for batch in self.batches.values())
        return len(self._running) + len(self._ready) + requests

    @property
    def is_locked_out(self) -> bool:
        """Whether all slots have work of other kinds, which may take hours."""
        return not (self._running or self.batches or self._capacity.has_slot_soon())

    def count_left_ns(self, now: int) -> float:
        """Return how long one slot of this machine would need for all of them."""
        tasks_ns = sum(held.cost_ns for held in self._ready.values())
        for held in self._running.values():
            tasks_ns += max(0, held.cost_ns - (now - held.since))
        left_ns = self.pace * tasks_ns
        for batch in self.batches.values():
            # Run times vary widely, so a request that has run for long is not about to end.
            left_ns += max(batch.requests[0].run_ns, now - batch.since)
        return left_ns

    def acquire(self, held: HeldWork, waiting: int) -> bool:
        """Return whether `held`, the first of `waiting` tasks, has got a slot. It must be started then.

        A task of another kind than those that run may have an executor of its own. It would begin at once, so it is
        not made ready.
        """
        may_queue = (
            isinstance(held, HeldTask)
            and not self.batches
            and len(self._ready) < self._slots
            and waiting >= WAITING_MIN * self._slots
            and all(other.task.search.kernel == held.task.search.kernel for other in self._running.values())
        )
        return self._capacity.acquire(self, ONE_SLOT, may_queue)

    def stop_waiting(self) -> None:
        self._capacity.withdraw(self)

    def return_slot(self) -> None:
        """Give back a slot from `acquire` on which nothing has started."""
        self._capacity.release(self, ONE_SLOT)

    def start(self, now: int, held: HeldTask) -> None:
        """Give a task to the slots."""
        held.run_id = RunId(next(self._run_ids))
        held.since = now
        (self._running if len(self._running) < self._slots else self._ready)[held.run_id] = held
        self._run(held.run_id, held.task.search)

    def start_batch(self, now: int, worker: int, requests: list[HeldRequest]) -> None:
        """Give requests of one kind to a worker."""
        run_id = RunId(next(self._run_ids))
        self.batches[run_id] = RunningBatch(worker, requests, now)
        first = requests[0].sent
        arguments = [held.sent.params for held in requests]
        self._run(run_id, Serve(worker, first.task, arguments, first.timeout_ns, first.feeds))

    def end_batch(self, now: int, run_id: RunId) -> RunningBatch:
        batch = self.batches.pop(run_id)
        self._capacity.release(self, ONE_SLOT, now - batch.since)
        return batch

    def take_back(self) -> None:
        """Stop tasks that have not begun and may move. They come back without a result."""
        for run_id, held in self._ready.items():
            if not held.returns and not held.task.stays:
                held.returns = True
                self._stop(run_id)

    def end(self, now: int, run_id: RunId) -> HeldTask | None:
        """Remove a run that has ended, and start the next. Return its task; None if it was not of a task."""
        held = self._ready.pop(run_id, None) or self._running.pop(run_id, None)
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
                hits = tuple(outcome.hits)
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
        self.requests: dict[str, HeldRequest] = {}
        self._held_bytes = 0
        """The size of both."""
        self.waiting: dict[str, HeldWork] = {}
        """In the order in which they will run."""
        self.waiting_ns = 0
        """The estimated costs of the waiting tasks, without the requests."""
        self.waiting_batches = WaitingBatches()
        self.given: dict[str, HeldTask] = {}
        """The one that was given away longest ago comes first."""
        self.moves: Outbox[SentTask] = Outbox()

    def deadline(self) -> int:
        for oldest in self.given.values():
            return min(self.moves.retry_at, oldest.since + REMINDER_NS)
        return self.moves.retry_at

    def has_room(self, sent: SentTask | SentRequest) -> bool:
        count = len(self.held) + len(self.requests)
        return count < TASKS_HELD_MAX and self._held_bytes + len(sent.params) <= TASKS_HELD_BYTES_MAX

    def hold(self, task: Task, source: NodeId | None, hops: int) -> HeldTask:
        held = self.held[task.id] = HeldTask(task, source, hops)
        self._held_bytes += held.size
        return held

    def queue_request(self, held: HeldRequest) -> None:
        self.requests[held.id] = self.waiting[held.id] = held
        self._held_bytes += held.size
        self.waiting_batches.add(held)

    def wait(self, held: HeldTask) -> None:
        self.waiting[held.id] = held
        self.waiting_ns += held.cost_ns

    def stop_waiting(self, held: HeldWork) -> None:
        if self.waiting.pop(held.id, None) is None:
            return
        if isinstance(held, HeldTask):
            self.waiting_ns -= held.cost_ns
        else:
            self.waiting_batches.remove(held)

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
        self._held_bytes -= held.size
        self.stop_waiting(held)
        if held.to is not None:
            self.take_back(held)
        if held.run_id is not None:
            self._stop(held.run_id)

    def forget_request(self, held: HeldRequest) -> None:
        """Remove a request. If it has started, it runs on."""
        del self.requests[held.id]
        self._held_bytes -= held.size
        self.stop_waiting(held)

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
