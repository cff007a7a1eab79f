"""The tasks that a node is responsible for, and their states: waiting, running, or given to a neighbour."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from zlb.core.ids import NodeId, RunId
from zlb.core.limits import SECOND, TASK_HOPS_MAX, TASKS_HELD_BYTES_MAX, TASKS_HELD_MAX
from zlb.core.node import Core, Subcore
from zlb.core.work import Task
from zlb.protocols.balancing.load_view import LoadView
from zlb.protocols.balancing.outbox import Outbox
from zlb.wire.balancing_messages import SentTask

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
    run_id: RunId | None = None
    since: int = 0
    """When it began to run, or was last given away."""
    returns: bool = False
    """Whether its run was stopped so that it can move: it waits again then, unless it was done already."""

    def pack(self, is_move: bool, offer: int = 0, final: str = "") -> SentTask:
        """Return the task as it is sent. `final` is the node that gets it in the end.

        The step from a node without slots to its first peer is no move.
        """
        task = self.task
        hops = TASK_HOPS_MAX if task.stays else self.hops + is_move
        kernel, params, start, stop, hits_max, _ = task.search
        return SentTask(
            task.id, hops, task.cost_ns, kernel, params, start, stop - start, hits_max, offer, final
        )


class TaskTable(Subcore):
    """Moves tasks between states, and keeps `view` informed of the work in transit. `TaskQueue` decides when."""

    def __init__(self, owner: Core, view: LoadView, has_slots: bool) -> None:
        super().__init__(owner)
        self._view, self._has_slots = view, has_slots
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

    def has_room(self, sent: SentTask) -> bool:
        return len(self.held) < TASKS_HELD_MAX and self._held_bytes + len(sent.params) <= TASKS_HELD_BYTES_MAX

    def hold(self, task: Task, source: NodeId | None, hops: int) -> HeldTask:
        held = self.held[task.id] = HeldTask(task, source, hops)
        self._held_bytes += len(task.search.params)
        return held

    def wait(self, held: HeldTask) -> None:
        self.waiting[held.task.id] = held
        self.waiting_ns += held.task.cost_ns

    def stop_waiting(self, held: HeldTask) -> None:
        if self.waiting.pop(held.task.id, None) is not None:
            self.waiting_ns -= held.task.cost_ns

    def give(self, now: int, held: HeldTask, to: NodeId, offer: int = 0, final: str = "") -> None:
        held.to, held.since = to, now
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
        if held.run_id is not None:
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
