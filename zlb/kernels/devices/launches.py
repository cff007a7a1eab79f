"""Keeps a device busy with a queue of ranges, from a thread that sleeps most of the time.

```
 Run ──► launch ──► launch ──► done: check the records, advance the run
           └ two are in flight, also of different runs
```

While one launch runs, the next is already queued, so it does not matter when the host notices the end of the first. It
polls a few times per launch, and needs no estimate of when to wake up. Launches are sized by time: the desktop can draw
only between two of them.

A `Run` knows the puzzle. It describes each launch as an `Order`, and judges what comes back.
"""

import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Hashable, Iterable
from typing import Any, NamedTuple, Protocol
from weakref import WeakSet

from zlb.kernels.devices.description import HANG_S, HUNG, DeviceError, WrongResult
from zlb.kernels.devices.interface import Device, Launch, LaunchArguments, Loop
from zlb.kernels.devices.programs import Programs

IN_FLIGHT = 2
LAUNCH_S = 0.03
"""The aimed length of a launch."""
BLOCKS_MIN = 1 << 14
"""The first and the least size of launches, in hashed blocks. If those are slow, the delay is not their length."""
PROOF_ITEMS = 1 << 9
"""Work items in a proof. With so few, each iterates over several columns."""
AHEAD_BLOCKS_PER_ITEM = 1 << 14
"""Loops are compiled for what lies this many blocks ahead, for each work item that fills the device. On a GPU that is
about a second of SHA-256, in which a compiler finishes."""
AHEAD_LAUNCHES = 150
"""Once the rate is known, they are compiled at least this many launches ahead, for slower compilers."""
POLL_S_MIN = 0.0002
POLL_S_MAX = 0.005


class Order(Protocol):
    """What one launch searches."""

    @property
    def loop(self) -> Loop: ...

    @property
    def integers(self) -> range: ...

    def make_arguments(self, items_wanted: int) -> LaunchArguments: ...


class Planner(Protocol):
    """What a run may ask the pipeline while it makes an order."""

    def find_size(self, loop: Loop) -> int:
        """Return how many integers a launch should have."""

    def request(self, loop: Loop) -> bool:
        """Have a loop compiled in the background. Return whether that is done."""


class Run[O: Order](ABC):
    """A range that is being searched. Its integers below `done` are checked, and those below `launched` in flight."""

    def __init__(self, start: int, stop: int) -> None:
        self.stop = stop
        self.done = self.launched = start
        self.busy_s = 0.0
        """How long it has had the device, without the time to compile."""
        self.host_s = 0.0
        """The CPU time of the feeding thread meanwhile, without that of the compilers."""
        self.longest_s = 0.0
        """Its longest launch, as exactly as polling tells."""
        self.count_max = stop - start
        """It is halved when the records of a launch do not fit."""
        self.is_stopped = False
        """The device's process sets it on a `StopOrder` (`drivers/devices/child.py`)."""

    @property
    def is_over(self) -> bool:
        return self.is_stopped or self.done == self.stop or self.has_enough

    @property
    @abstractmethod
    def has_enough(self) -> bool:
        """Whether it has all the hits that are wanted."""

    @abstractmethod
    def advance_on_host(self) -> bool:
        """Test some of the next integers here, if they are too few to compile for. Return whether it did."""

    @abstractmethod
    def list_coming_loops(self, blocks: int) -> Iterable[Loop]:
        """Return the loops for so much work from `launched` on, even beyond `stop`: the next run usually follows."""

    @abstractmethod
    def make_order(self, integers: range, planner: Planner) -> O:
        """Describe a launch for the beginning of `integers`."""

    @abstractmethod
    def list_proofs(self, order: O) -> Iterable[O]:
        """Describe the launches with known results that a loop has to pass before it is used."""

    @abstractmethod
    def check(self, order: O, offsets: list[int]) -> None:
        """Raise `WrongResult` unless a proof has found what it should."""

    @abstractmethod
    def read_result(self, order: O, offsets: list[int]) -> int:
        """Check and keep what a launch has reported. Return the first integer that does not count."""


class _Flight(NamedTuple):
    """A launch that has not been checked yet."""

    run: Run[Any]
    order: Order
    launch: Launch
    started_at: float


class Pipeline[R: Run[Any]]:
    """Searches `runs` in order. The owner appends to them, and calls `advance` as long as it `is_busy`.

    It calls `on_compile` before it may wait seconds for a compiler.
    """

    def __init__(self, device: Device[Any], on_compile: Callable[[], None] = lambda: None) -> None:
        self.runs: deque[R] = deque()
        self._device = device
        self._programs = Programs(device)
        self._on_compile = on_compile
        self._flights: deque[_Flight] = deque()
        self._proven: WeakSet[Loop] = WeakSet()
        self._sizes: dict[Hashable, int] = {}
        """The integers that take `LAUNCH_S`, by `Loop.cost_key`."""
        self._ahead_blocks = AHEAD_BLOCKS_PER_ITEM * device.items_wanted
        """Loops are compiled for so much work beyond what is launched."""
        self._collected_at = 0.0
        self._host_s = time.thread_time()
        """The CPU time of this thread at the last `_collect` or proof."""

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
        expected_s = LAUNCH_S * len(flight.order.integers) / self.find_size(flight.order.loop)
        return min(max(expected_s / 4, self.waited_s / 4, POLL_S_MIN), POLL_S_MAX)

    def advance(self) -> list[R]:
        """Check the launches that are done, and enqueue others. Return the runs that are over."""
        while self._flights and self._flights[0].launch.is_done:
            self._collect(self._flights.popleft())
        if self.waited_s > HANG_S:  # the parent would take the ends of stopped runs for progress
            raise DeviceError(HUNG)
        over = [run for run in self.runs if run.is_over]
        for run in over:
            self.runs.remove(run)
        self._fill(may_compile=not over)  # the owner should not wait seconds for these results
        return over

    def finish(self, run: R) -> R:
        """Search a run before all others, which stay in `runs`. Return it."""
        waiting, self.runs = self.runs, deque([run])
        while self.is_busy:
            self.advance()
            time.sleep(self.poll_s)
        self.runs = waiting
        return run

    def find_size(self, loop: Loop) -> int:
        return max(self._sizes.get(loop.cost_key, 1), BLOCKS_MIN // loop.blocks)

    def request(self, loop: Loop) -> bool:
        return self._programs.request(loop.program)

    def _fill(self, may_compile: bool) -> None:
        for run in self.runs:
            if len(self._flights) >= IN_FLIGHT:
                return
            for loop in run.list_coming_loops(self._ahead_blocks):
                self.request(loop)
            if run.advance_on_host():
                return
            while len(self._flights) < IN_FLIGHT and run.launched < run.stop:
                order = run.make_order(range(run.launched, min(run.stop, run.launched + run.count_max)), self)
                if order.loop not in self._proven:
                    if self._flights or not may_compile:  # launches could not be timed meanwhile
                        return
                    self._prove(run, order)
                self._enqueue(run, order)

    def _enqueue(self, run: R, order: Order) -> None:
        launch = self._launch(order, self._device.items_wanted)
        self._flights.append(_Flight(run, order, launch, time.perf_counter()))
        run.launched = order.integers.stop

    def _launch(self, order: Order, items: int) -> Launch:
        code = self._programs.get(order.loop.program)
        return self._device.launch(code, order.loop, order.make_arguments(items))

    def _prove(self, run: R, order: Order) -> None:
        for number, proof in enumerate(run.list_proofs(order)):
            # Making a proof reports progress, which would end the time that is allowed for compiling.
            if number == 0:
                self._on_compile()
            launch = self._launch(proof, PROOF_ITEMS)
            waited_from = time.perf_counter()
            while not launch.is_done:
                time.sleep(min(max((time.perf_counter() - waited_from) / 4, POLL_S_MIN), POLL_S_MAX))
            offsets = launch.take_offsets()
            if offsets is None:
                raise WrongResult("it reported far too many integers")
            run.check(proof, offsets)
        self._proven.add(order.loop)
        self._host_s = time.thread_time()

    def _collect(self, flight: _Flight) -> None:
        run = flight.run
        order = flight.order
        now = time.perf_counter()
        took_s = now - max(flight.started_at, self._collected_at)
        run.busy_s += took_s
        run.longest_s = max(run.longest_s, took_s)
        run.host_s += time.thread_time() - self._host_s
        self._collected_at = now
        self._host_s = time.thread_time()
        offsets = flight.launch.take_offsets()
        self._resize(order, flight.launch.duration_s or now - flight.started_at)
        if run.is_over or order.integers.start != run.done:  # it was behind a launch that did not fit
            return
        if offsets is not None:
            run.done = run.read_result(order, offsets)
        elif len(order.integers) > 1:
            run.count_max = len(order.integers) // 2
            run.launched = run.done
        else:
            raise WrongResult("it reported far too many integers")

    def _resize(self, order: Order, duration_s: float) -> None:
        """Size the next launches by how long this one has run.

        Its wait for a device that other programs use does not count, because shorter launches would wait as long.
        """
        loop = order.loop
        fitting = int(len(order.integers) * LAUNCH_S / duration_s)
        is_mostly_overhead = fitting < self.find_size(loop) and duration_s < LAUNCH_S
        if not is_mostly_overhead:
            self._sizes[loop.cost_key] = max(fitting, 1)
            self._ahead_blocks = max(self._ahead_blocks, AHEAD_LAUNCHES * fitting * loop.blocks)
