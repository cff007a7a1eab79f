"""Simulates a machine that also hashes on a device. It stands for `drivers.devices`."""

from collections.abc import Mapping

from zlb.core.ids import RunId
from zlb.core.limits import MS, SECOND
from zlb.core.work import DeviceLost, DeviceReleased, Measure, Outcome, ReleaseDevice, SearchRange, Work
from zlb.sim.engine.cpu import Cpu
from zlb.sim.engine.cpu_speed import CpuSpeed, SteadySpeed
from zlb.sim.engine.known_hits import KnownHits

DEVICE = "opencl:0"
RUN_NS = 1 * MS
"""What each run takes in addition to its hashing. The real driver hides that while it has a second run."""
COMPILE_NS = 1 * SECOND
"""The time until a job's first run begins."""
CRASH = DeviceLost("its driver crashed")


class _FastSlot(Cpu):
    """One fast slot, which compiles before its first search."""

    start_ns = RUN_NS

    def __init__(self, rate: float, known_hits: Mapping[bytes, KnownHits]) -> None:
        super().__init__(1, SteadySpeed(rate), known_hits)
        self._is_compiled = False

    def _start_waiting(self, now: int) -> None:
        if self._waiting and not self._is_compiled:
            self._is_compiled = True
            now += COMPILE_NS
        super()._start_waiting(now)


class GpuMachine(Cpu):
    """CPU slots, and a device of `device_rate` integers a second that is called `DEVICE`."""

    def __init__(
        self, slots: int, speed: CpuSpeed, known_hits: Mapping[bytes, KnownHits], device_rate: float
    ) -> None:
        super().__init__(slots, speed, known_hits)
        self.device = _FastSlot(device_rate, known_hits)
        self._device_runs: set[RunId] = set()
        self.is_lost = False
        """Whether the driver has crashed: its runs, and all until it is released, end at once and without a result."""

    def count_hashed(self, now: int) -> int:
        return super().count_hashed(now) + self.device.count_hashed(now)

    def run(self, now: int, run_id: RunId, work: Work) -> None:
        if isinstance(work, ReleaseDevice):
            self._release(now)
            self._stopped[run_id] = DeviceReleased()
        elif isinstance(work, SearchRange | Measure) and work.device:
            self._device_runs.add(run_id)
            if not self.is_lost:
                self.device.run(now, run_id, work)
        else:
            super().run(now, run_id, work)

    def stop(self, now: int, run_id: RunId) -> None:
        self.device.stop(now, run_id)
        super().stop(now, run_id)

    def next_at(self) -> int | None:
        times = [at for at in (super().next_at(), self._find_device_end()) if at is not None]
        return min(times, default=None)

    def finish(self, now: int) -> tuple[RunId, Outcome]:
        if self._find_device_end() != self.next_at():
            return super().finish(now)
        outcome: Outcome
        if self.is_lost:
            run_id, outcome = min(self._device_runs), CRASH
        else:
            run_id, outcome = self.device.finish(now)
        self._device_runs.remove(run_id)
        return run_id, outcome

    def _release(self, now: int) -> None:
        self._stopped.update(dict.fromkeys(sorted(self._device_runs), CRASH))
        self._device_runs.clear()
        self._hashed_by_ended += self.device.count_hashed(now)
        self.device = _FastSlot(self.device.speed.rate, self._known_hits)
        self.is_lost = False

    def _find_device_end(self) -> int | None:
        if self.is_lost:
            return 0 if self._device_runs else None
        return self.device.next_at()
