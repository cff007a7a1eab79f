"""Simulates the slots of a peer with `--max-cpu`, as `drivers.kernel_threads` runs them."""

from collections.abc import Mapping

from zlb.core.ids import RunId
from zlb.core.work import Outcome, Searched, SearchRange
from zlb.sim.engine.cpu import START_NS, Cpu
from zlb.sim.engine.known_hits import KnownHits

DELAYED_AFTER = 5
"""Runs that end before the delayed one starts."""


class ThrottledCpu(Cpu):
    """Slots that pause after each run, so that they are busy for only `share` of the time.

    One early run takes `delay_ns` longer, as if it compiled or waited for a core. The pause multiplies that too.
    """

    def __init__(
        self, slots: int, rate: float, known_hits: Mapping[bytes, KnownHits], share: float, delay_ns: int
    ) -> None:
        super().__init__(slots, rate, known_hits)
        self._delay_ns = delay_ns
        self._ended = 0
        self._share = share
        self._paused_until = 0

    def finish(self, now: int) -> tuple[RunId, Outcome]:
        for run in self._active.values():
            if run.ends_at <= now:
                period_ns = int((run.ends_at - run.started_at) / self._share)
                self._paused_until = max(self._paused_until, run.started_at + period_ns)
        self._ended += 1
        if self._ended == DELAYED_AFTER:
            self.start_ns += self._delay_ns
        return super().finish(now)

    def _start_waiting(self, now: int) -> None:
        super()._start_waiting(max(now, self._paused_until))
        if self._active:
            self.start_ns = START_NS

    def _report_rate(self) -> float:
        return self.speed.rate * self._share

    def _report(self, search: SearchRange, outcome: Searched) -> Searched:
        return outcome._replace(busy_ns=int(outcome.busy_ns / self._share))
