"""The tasks on a node's slots: those that run, and one more for each slot, so that none is idle between two tasks.

To tell the node that a task has ended, and to be given the next one, takes a slot a few milliseconds on a busy machine.
"""

from __future__ import annotations

from collections.abc import Iterator

from zlb.core.ids import NodeId, RunId
from zlb.core.node import Core
from zlb.core.work import Called, Failed, Hit, Outcome, Searched
from zlb.protocols.balancing.task_table import HeldTask
from zlb.wire.balancing_messages import TaskResult

PACE_GAIN = 0.1
"""How much one task changes the pace: ten of them are enough to notice a slow machine."""
PACE_MIN, PACE_MAX = 1e-3, 1e3
WAITING_MIN = 4
"""Tasks that have to wait for each slot before one is made ready there. In shorter queues, one that can still move to
another peer gains more than the gap between two tasks costs."""


class TaskRuns(Core):
    """Runs tasks on the `slots` slots of `me` in the order in which they come. `run_ids` numbers runs."""

    def __init__(self, me: NodeId, slots: int, run_ids: Iterator[int]) -> None:
        super().__init__()
        self.pace = 1.0
        """The duration of tasks here as a multiple of their estimated costs."""
        self._me = me
        self._slots, self._run_ids = slots, run_ids
        self._running: dict[RunId, HeldTask] = {}
        self._ready: dict[RunId, HeldTask] = {}
        """Runs that begin when one of the others has ended."""

    def __len__(self) -> int:
        return len(self._running) + len(self._ready)

    def count_left_ns(self, now: int) -> int:
        """Return how long one slot would need for all of them, by their estimated costs."""
        left_ns = sum(held.task.cost_ns for held in self._ready.values())
        for held in self._running.values():
            left_ns += max(0, held.task.cost_ns - (now - held.since))
        return left_ns

    def has_room(self, held: HeldTask, waiting: int) -> bool:
        """Return whether to start `held`, the first of `waiting` tasks.

        A task of another kind than those that run may have slots of its own, and would begin at once: it has to wait.
        """
        if len(self._running) < self._slots:
            return True
        if len(self._ready) >= self._slots or waiting < WAITING_MIN * self._slots:
            return False
        kernel = held.task.search.kernel
        return all(other.task.search.kernel == kernel for other in self._running.values())

    def start(self, now: int, held: HeldTask) -> None:
        """Give a task to the slots."""
        held.run_id, held.since = RunId(next(self._run_ids)), now
        (self._running if len(self._running) < self._slots else self._ready)[held.run_id] = held
        self._run(held.run_id, held.task.search)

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
        return held

    def read_result(self, now: int, held: HeldTask, outcome: Outcome) -> TaskResult | None:
        """Return the result of a task; None if it was stopped before it began, and has to wait again."""
        returns, held.returns = held.returns, False
        hits: tuple[Hit, ...] = ()
        busy_ns, error, value = now - held.since, "", b""
        match outcome:
            case Searched(stopped_at) if returns and stopped_at < held.task.search.stop:
                return None
            case Searched():
                hits, busy_ns = outcome.hits, outcome.busy_ns
                pace = busy_ns / max(1, held.task.cost_ns)
                self.pace += PACE_GAIN * (min(max(pace, PACE_MIN), PACE_MAX) - self.pace)
            case Called():
                value, busy_ns = outcome.value, outcome.busy_ns
            case Failed(detail):
                error = detail[:128] or "failed"
        return TaskResult(held.task.id, hits, busy_ns, error, self._me, value)
