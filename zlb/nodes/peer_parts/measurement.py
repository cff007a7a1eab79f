"""Measures how fast a peer hashes, which decides the size of its first leases."""

from collections.abc import Iterator

from zlb.core.events import (
    Notice,
)
from zlb.core.ids import RunId
from zlb.core.limits import (
    MS,
)
from zlb.core.node import Core, Subcore
from zlb.core.work import (
    Measure,
    Measured,
    Outcome,
    Rate,
    WorkFailed,
)
from zlb.nodes.linked_node import Absorb
from zlb.protocols.search.worker.worker import Worker
from zlb.wire import values

NO_HIT = values.pack({"difficulty": 256})
"""Parameters of a search that finds nothing: its rate is the kernel's."""
MEASURE_NS = 100 * MS
"""Aimed length of the measurement, on every slot at once, the kernel warm. Longer: a steadier first guess."""


class StartMeasurement(Subcore):
    """The run of `kernel` with which a peer starts, if it names one. `worker` gets the result."""

    def __init__(
        self, owner: Core, absorb: Absorb, worker: Worker, kernel: str, run_ids: Iterator[int]
    ) -> None:
        super().__init__(owner)
        self._absorb = absorb
        self._worker = worker
        self._kernel = kernel
        self._run_ids = run_ids
        self.run_id: RunId | None = None
        """None unless it is running."""

    def start(self, now: int) -> None:
        if not self._kernel:
            return
        self.run_id = RunId(next(self._run_ids))
        work = Measure(self._kernel, NO_HIT, self._worker.config.slots, MEASURE_NS)
        self._run(self.run_id, work)
        self._absorb(now, self._worker.measure_devices(work))

    def cancel(self) -> None:
        if self.run_id is not None:
            self._stop(self.run_id)

    def on_done(self, now: int, outcome: Outcome, is_cancelled: bool) -> None:
        """Use and save the measured rate. If measuring failed, begin without one: leases are small at first."""
        self.run_id = None
        kernel = self._kernel
        match outcome:
            case Measured(per_s):
                self._worker.learn_rates({kernel: per_s})
                self._persist(Rate(kernel, per_s))
                self._emit(Notice(f"{kernel}: {per_s / 1e6:.1f} million integers a second on each slot"))
            case WorkFailed(detail) if not is_cancelled:
                self._emit(Notice(f"rate of kernel {kernel} not measured: {detail}"))
        self._absorb(now, self._worker.on_ready(now))
