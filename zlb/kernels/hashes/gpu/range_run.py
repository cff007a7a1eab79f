"""One range of a hash search, as a device's pipeline runs it."""

import time
from collections.abc import Iterator, Sequence

from zlb.kernels.devices.launches import Planner, Run
from zlb.kernels.hashes.gpu.loop import DeviceLoop
from zlb.kernels.hashes.gpu.search import DeviceSearch, Order
from zlb.kernels.hashes.searching.search import Findings
from zlb.kernels.interface import Bar, Found, Pattern
from zlb.kernels.ranking import Improvements
from zlb.kernels.validation import check_request


class RangeRun(Run[Order]):
    """The hits and samples of a range. Runs of the same puzzle share a `DeviceSearch`, and so its loops."""

    def __init__(
        self,
        search: DeviceSearch,
        start: int,
        stop: int,
        hits_max: int,
        patterns: Sequence[Pattern] = (),
        bar: Bar | None = None,
    ) -> None:
        """Raise `KernelError` like `SamplingSearch.search`."""
        search.puzzle.require_fit(start, stop)
        check_request(hits_max, patterns)
        super().__init__(start, stop)
        self._search = search
        self._patterns = patterns
        self._findings = Findings(hits_max, [[] for _ in patterns], *search.narrow(bar.floor if bar else 0))
        self._improvements = None if bar is None else Improvements(bar, search.score)
        self._ranked = 0
        """How many of the findings have passed the bar."""

    @property
    def found(self) -> Found:
        return self._findings.up_to(self.done)

    @property
    def has_enough(self) -> bool:
        return self._findings.is_enough

    def advance_on_host(self) -> bool:
        if self.launched > self.done:  # the device has taken over
            return False
        rest = range(self.done, self.stop)
        started = time.perf_counter()
        self.done = self.launched = self._search.search_short_numbers(rest, self._patterns, self._findings)
        self._raise_floor()
        self.busy_s += time.perf_counter() - started
        return self.done > rest.start

    def list_coming_loops(self, blocks: int) -> Iterator[DeviceLoop]:
        count = blocks // self._search.puzzle.chain.hash_count
        return self._search.list_coming_loops(range(self.launched, self.launched + count), self._patterns)

    def make_order(self, integers: range, planner: Planner) -> Order:
        return self._search.make_order(integers, self._patterns, planner, self._findings.test)

    def list_proofs(self, order: Order) -> Iterator[Order]:
        return self._search.list_proofs(order)

    def check(self, order: Order, offsets: list[int]) -> None:
        self._search.check(order, offsets)

    def read_result(self, order: Order, offsets: list[int]) -> int:
        stopped_at = self._search.read_result(order, offsets, self._patterns, self._findings)
        if self._findings.is_enough:  # the rest of the launch is lost, so the run ends
            self.stop = stopped_at
        self._raise_floor()
        return stopped_at

    def _raise_floor(self) -> None:
        findings = self._findings
        if self._improvements is None or len(findings.hits) == self._ranked:
            return
        self._improvements.add(findings.hits[self._ranked :])
        findings.hits = self._improvements.hits[:]
        findings.rule, findings.test = self._search.narrow(self._improvements.floor)
        self._ranked = len(findings.hits)
