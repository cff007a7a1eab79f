"""Keeps a device busy with a queue of ranges, from a thread that sleeps most of the time.

```
 RangeRun ──► launch ──► launch ──► done: check the records, advance the run
                └ two are in flight, also of different runs
```

While one launch runs, the next is already queued, so it does not matter when the host notices the end of the first. It
polls a few times per launch, and needs no estimate of when to wake up. Launches are sized by time: the desktop can draw
only between two of them.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple
from weakref import WeakSet

from zlb.kernels.hashes.searching.search import Findings
from zlb.kernels.interface import Found, Pattern
from zlb.kernels.opencl.description import WrongResult
from zlb.kernels.opencl.loop import DeviceLoop
from zlb.kernels.opencl.search import DeviceSearch, Order
from zlb.kernels.validation import check_request

if TYPE_CHECKING:
    from zlb.kernels.opencl.device import Device, KernelLaunch

IN_FLIGHT = 2
LAUNCH_S = 0.03
"""The aimed length of a launch."""
BLOCKS_MIN = 1 << 14
"""The first and the least size of launches, in hashed blocks. If those are slow, the delay is not their length."""
PROOF_ITEMS = 1 << 9
"""Work items in a proof. With so few, each iterates over several columns."""
COUNT_MAX = 1 << 30
"""The kernel counts lines with signed 32-bit integers."""
POLL_S_MIN = 0.0002
POLL_S_MAX = 0.005


class RangeRun:
    """A range that is being searched. Its integers below `done` are checked, and those below `launched` in flight."""

    def __init__(
        self, search: DeviceSearch, start: int, stop: int, hits_max: int, patterns: Sequence[Pattern] = ()
    ) -> None:
        """Raise `KernelError` like `SamplingSearch.search`."""
        search.puzzle.require_fit(start, stop)
        check_request(hits_max, patterns)
        self.search = search
        self.stop = stop
        self.patterns = patterns
        self.findings = Findings(hits_max, [[] for _ in patterns])
        self.done = self.launched = start
        self.busy_s = 0.0
        """How long it has had the device, without the time to compile."""
        self.host_s = 0.0
        """The CPU time of this process meanwhile."""
        self.longest_s = 0.0
        """Its longest launch, as exactly as polling tells."""
        self.count_max = COUNT_MAX
        """It is halved when the records of a launch do not fit."""
        self.is_stopped = False
        """The device's process sets it on a `StopOrder` (`drivers/devices/child.py`)."""
        self.advance_on_host()

    def advance_on_host(self) -> bool:
        """Let hashlib test some of the next integers, if they are too few to compile for. Return whether it did."""
        if self.launched > self.done:  # the device has taken over
            return False
        rest = range(self.done, self.stop)
        started = time.perf_counter()
        self.done = self.launched = self.search.search_short_numbers(rest, self.patterns, self.findings)
        self.busy_s += time.perf_counter() - started
        return self.done > rest.start

    @property
    def is_over(self) -> bool:
        return self.is_stopped or self.done == self.stop or self.findings.is_enough

    @property
    def found(self) -> Found:
        return self.findings.up_to(self.done)


class _Flight(NamedTuple):
    """A launch that has not been checked yet."""

    run: RangeRun
    order: Order
    launch: KernelLaunch
    canary: tuple[Order, KernelLaunch] | None
    """A short launch behind it, if it has no canary itself."""
    started_at: float

    @property
    def is_done(self) -> bool:
        return self.launch.is_done and (self.canary is None or self.canary[1].is_done)


class Pipeline:
    """Searches `runs` in order. The owner appends to them, and calls `advance` as long as it `is_busy`."""

    def __init__(self, device: Device) -> None:
        self.runs: deque[RangeRun] = deque()
        self._device = device
        self._flights: deque[_Flight] = deque()
        self._proven: WeakSet[DeviceLoop] = WeakSet()
        self._sizes: dict[tuple[object, ...], int] = {}
        """The integers that take `LAUNCH_S`, by `DeviceLoop.cost_key`."""
        self._collected_at = 0.0
        self._host_s = time.process_time()
        """The CPU time of this process at the last `_collect` or proof."""

    @property
    def is_busy(self) -> bool:
        return bool(self.runs or self._flights)

    @property
    def waited_s(self) -> float:
        """How long the device has been working on its current launch."""
        if not self._flights:
            return 0.0
        return time.perf_counter() - max(self._flights[0].started_at, self._collected_at)

    @property
    def poll_s(self) -> float:
        """How long to sleep before the next `advance`. The longer a launch has taken, the rarer the polls."""
        if not self._flights:
            return 0.0
        flight = self._flights[-1]
        expected_s = LAUNCH_S * len(flight.order.integers) / self._find_size(flight.order.loop)
        return min(max(expected_s / 4, self.waited_s / 4, POLL_S_MIN), POLL_S_MAX)

    def advance(self) -> list[RangeRun]:
        """Check the launches that are done, and enqueue others. Return the runs that are over."""
        while self._flights and self._flights[0].is_done:
            self._collect(self._flights.popleft())
        over = [run for run in self.runs if run.is_over]
        for run in over:
            self.runs.remove(run)
        self._fill(may_compile=not over)  # the owner should not wait seconds for these results
        return over

    def finish(self, run: RangeRun) -> Found:
        """Search a run before all others, which stay in `runs`."""
        waiting, self.runs = self.runs, deque([run])
        while self.is_busy:
            self.advance()
            time.sleep(self.poll_s)
        self.runs = waiting
        return run.found

    def _fill(self, may_compile: bool) -> None:
        for run in self.runs:
            if run.advance_on_host():
                return
            while len(self._flights) < IN_FLIGHT and run.launched < run.stop:
                integers = range(run.launched, min(run.stop, run.launched + run.count_max))
                order = run.search.make_order(integers, run.patterns, self._find_size)
                if order.loop not in self._proven:
                    if self._flights or not may_compile:  # launches could not be timed meanwhile
                        return
                    self._prove(run.search, order)
                self._enqueue(run, order)

    def _enqueue(self, run: RangeRun, order: Order) -> None:
        launch = self._launch(order, self._device.items_wanted)
        canary = None
        if not order.planted:
            canary_order = run.search.make_canary(order)
            canary = canary_order, self._launch(canary_order, self._device.items_wanted)
        self._flights.append(_Flight(run, order, launch, canary, time.perf_counter()))
        run.launched = order.integers.stop

    def _launch(self, order: Order, items: int) -> KernelLaunch:
        return self._device.launch(order.loop, order.loop.make_arguments(order.offsets, order.tests, items))

    def _prove(self, search: DeviceSearch, order: Order) -> None:
        for proof in search.list_proofs(order):
            launch = self._launch(proof, PROOF_ITEMS)
            waited_from = time.perf_counter()
            while not launch.is_done:
                time.sleep(min(max((time.perf_counter() - waited_from) / 4, POLL_S_MIN), POLL_S_MAX))
            self._check_planted(search, proof, launch)
        self._proven.add(order.loop)
        self._host_s = time.process_time()

    def _check_planted(self, search: DeviceSearch, order: Order, launch: KernelLaunch) -> None:
        offsets = launch.take_offsets()
        if offsets is None:
            raise WrongResult("it reported far too many integers")
        search.check(order, offsets)

    def _collect(self, flight: _Flight) -> None:
        run = flight.run
        order = flight.order
        now = time.perf_counter()
        took_s = now - max(flight.started_at, self._collected_at)
        run.busy_s += took_s
        run.longest_s = max(run.longest_s, took_s)
        run.host_s += time.process_time() - self._host_s
        self._collected_at = now
        self._host_s = time.process_time()
        offsets = flight.launch.take_offsets()
        self._resize(order, flight.launch.duration_s or now - flight.started_at)
        if flight.canary is not None:
            self._check_planted(run.search, *flight.canary)
        if run.is_over or order.integers.start != run.done:  # it was behind a launch that did not fit
            return
        if offsets is not None:
            run.done = run.search.read_result(order, offsets, run.patterns, run.findings)
        elif len(order.integers) > 1:
            run.count_max = len(order.integers) // 2
            run.launched = run.done
        else:
            raise WrongResult("it reported far too many integers")

    def _find_size(self, loop: DeviceLoop) -> int:
        return max(self._sizes.get(loop.cost_key, 1), BLOCKS_MIN // loop.blocks)

    def _resize(self, order: Order, duration_s: float) -> None:
        """Size the next launches by how long this one has run.

        Its wait for a device that other programs use does not count, because shorter launches would wait as long.
        """
        loop = order.loop
        fitting = int(len(order.integers) * LAUNCH_S / duration_s)
        is_mostly_overhead = fitting < self._find_size(loop) and duration_s < LAUNCH_S
        if not is_mostly_overhead:
            self._sizes[loop.cost_key] = min(max(fitting, 1), COUNT_MAX)
