"""A node that coordinates one job and searches it, too, for jobs within one process: it has no links.

A local search uses the same coordinator and worker, because a thread loop would duplicate splitting, stopping,
reporting and certificates.
"""

from collections import deque

from zlb.core.config import DeviceConfig
from zlb.core.effects import Effect, Emit, Publish, Send
from zlb.core.events import INTERRUPTED, TIMEOUT, JobEnded, NeighbourUp, Stopped
from zlb.core.ids import Address, NodeId, RunId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.core.node import Core
from zlb.core.timers import NEVER
from zlb.core.work import Outcome
from zlb.protocols.search.coordinator.coordinator import Coordinator
from zlb.protocols.search.worker.worker import Worker
from zlb.wire.messages import TaskReport, TaskRequest

PAUSE_NS = SECOND
"""A step that comes later than this was not delayed by a busy machine: the process was stopped, as by Ctrl-Z."""


class LocalSearch(Core):
    """Has `worker` complete the job of `coordinator`, then stops; cancels the job after `timeout_ns`, if given.

    The two exchange the same messages as over a network, but unencoded. Their clock skips any time in which the process
    was suspended, or each would time the other out.
    """

    def __init__(self, coordinator: Coordinator, worker: Worker, timeout_ns: int | None = None) -> None:
        super().__init__()
        self.coordinator, self.worker, self._timeout_ns = coordinator, worker, timeout_ns
        self._cancel_at = NEVER
        self._paused_ns = 0

    def deadline(self) -> int:
        """Return the earliest deadline of both parts, in ns."""
        return self._find_deadline() + self._paused_ns

    def on_start(self, now: int) -> list[Effect]:
        """Begin with the job."""
        if self._timeout_ns is not None:
            self._cancel_at = now + self._timeout_ns
        self._emit(NeighbourUp(self.worker.me))
        self._deliver(now, self.coordinator.on_start(now))
        self._deliver(now, self.coordinator.on_neighbour(now, self.worker.me))
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        now = self._leave_out_pauses(now)
        if now >= self._cancel_at:
            self._deliver(now, self.coordinator.on_cancel(now, TIMEOUT))
        self._deliver(now, self.worker.on_tick(now))
        self._deliver(now, self.coordinator.on_tick(now))
        return self.flush()

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """Never called."""
        raise AssertionError(f"{src} cannot reach a node without links")

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        """Pass the outcome of a search to the worker."""
        now = self._leave_out_pauses(now)
        self._deliver(now, self.worker.on_done(now, run_id, outcome))
        return self.flush()

    def on_resize(self, now: int, slots: int) -> list[Effect]:
        """Follow the size of an engine's cluster."""
        now = self._leave_out_pauses(now)
        self._deliver(now, self.worker.on_resize(now, slots))
        return self.flush()

    def on_devices(self, now: int, devices: DeviceConfig) -> list[Effect]:
        """Follow the GPUs that peers lend."""
        now = self._leave_out_pauses(now)
        self._deliver(now, self.worker.on_devices(now, devices))
        return self.flush()

    def on_caught(self, now: int, node: NodeId, why: str) -> list[Effect]:
        """Accuse an author whose slice has failed a check."""
        now = self._leave_out_pauses(now)
        self._deliver(now, self.coordinator.on_caught(now, node, why))
        return self.flush()

    def on_congested(self, now: int, is_congested: bool) -> list[Effect]:
        now = self._leave_out_pauses(now)
        self._deliver(now, self.coordinator.on_congested(now, is_congested))
        return self.flush()

    def on_stop(self, now: int) -> list[Effect]:
        """Cancel the job if it has not ended."""
        now = self._leave_out_pauses(now)
        self._deliver(now, self.coordinator.on_cancel(now, INTERRUPTED))
        return self.flush()

    def _find_deadline(self) -> int:
        return min(self.worker.deadline(), self.coordinator.deadline(), self._cancel_at)

    def _leave_out_pauses(self, now: int) -> int:
        """Return the time for both parts, in ns."""
        late_ns = now - self.deadline()
        if late_ns > PAUSE_NS:
            self._paused_ns += late_ns
        return now - self._paused_ns

    def _deliver(self, now: int, effects: list[Effect]) -> None:
        """Have the parts answer each other until nothing is left to say. Return other effects with the next `flush`."""
        todo = deque(effects)
        while todo:
            match effect := todo.popleft():
                case Send(_, (TaskRequest() | TaskReport()) as message):
                    todo += self.coordinator.on_message(now, self.worker.me, message)
                case Send(_, message) | Publish(message):
                    todo += self.worker.on_message(now, self.coordinator.me, message)
                case _:
                    self._out.append(effect)
                    if isinstance(effect, Emit) and isinstance(effect.event, JobEnded):
                        self._cancel_at = NEVER
                        self._emit(Stopped())
