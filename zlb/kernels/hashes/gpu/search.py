"""Searches one puzzle on a device that is not trusted.

Three checks keep a faulty device from losing hits, and its peer from being banned for what it reports:

* Before a loop is used, it must find digests that hashlib has computed, in each of its tests.
* hashlib hashes every integer that a launch reports. One that matches no test is a fault.
* Each launch must find a *canary*: the digest of one of its integers, drawn at random.

Any fault raises `WrongResult`.
"""

import random
from collections.abc import Callable, Iterator, Sequence
from itertools import batched
from typing import NamedTuple

from msgspec.structs import replace

from zlb.kernels.devices.description import WrongResult
from zlb.kernels.devices.interface import RECORDS_MAX, LaunchArguments
from zlb.kernels.devices.launches import Planner
from zlb.kernels.hashes.codegen.early_reject import can_gain
from zlb.kernels.hashes.gpu.loop import DeviceLoop, choose_loop, list_loops
from zlb.kernels.hashes.gpu.source import DIGESTS, TESTS
from zlb.kernels.hashes.puzzle import Puzzle
from zlb.kernels.hashes.puzzles.matching import NOWHERE, WordTest
from zlb.kernels.hashes.searching.loop_proof import GO_ON, REPEATS_MAX
from zlb.kernels.hashes.searching.search import Findings, HashSearch, Segment
from zlb.kernels.interface import Pattern
from zlb.kernels.targets.target import Target

ALL_BITS = 0xFFFF_FFFF
PROOF_MASK = 0x7FFF_FFFE
"""Without a gap in the mask, a loop could ignore it."""
PROOF_COUNT = 1 << 12
"""Integers in a launch that only looks for planted digests: several rows of an ordinary loop."""
PROOF_LAUNCHES = 4
LISTED_SHARE = 2.0**-31
"""The share of all integers that pass `digest_filter`, for each listed digest."""
LAYOUTS_MAX = 64
HOST_COUNT_MAX = 100_000
HOST_FACTOR = 16
"""hashlib tests a length of message with so few candidates, sooner than its loop would be compiled. For costly puzzles
it gets at most this many times the bytes that it gets on the CPU, which is about a second of work."""


class Order(NamedTuple):
    """What one launch searches, and what it has to find; implements `launches.Order`."""

    loop: DeviceLoop
    base: int
    """The integer that the loop's number 0 stands for."""
    integers: range
    tests: Sequence[Pattern] | bytes
    """Patterns, or the joined digests that a loop which rejects early looks for."""
    planted: tuple[int, ...]

    @property
    def offsets(self) -> range:
        return range(self.integers.start - self.base, self.integers.stop - self.base)

    def make_arguments(self, items_wanted: int) -> LaunchArguments:
        return self.loop.make_arguments(self.offsets, self.tests, items_wanted)


class DeviceSearch(HashSearch):
    """Describes the launches for one puzzle, and checks their results. `on_progress` is called after each hash."""

    def __init__(
        self, puzzle: Puzzle, target: Target, on_progress: Callable[[], None] = lambda: None
    ) -> None:
        super().__init__(puzzle)
        self.puzzle = puzzle
        self._target = target
        self._on_progress = on_progress
        self._loops: dict[tuple[int, bool], list[DeviceLoop]] = {}
        """By `Segment.key`, and by whether they reject early."""
        self._rng = random.Random()

    def search_short_numbers(self, integers: range, patterns: Sequence[Pattern], found: Findings) -> int:
        """Let hashlib test the first integers, as far as they are too few to compile for. Return the next one.

        It returns after a few milliseconds, so that a costly puzzle can be stopped.
        """
        start = integers.start
        stop = min(integers.stop, start + self._slice)
        for segment in self._split_range(start, stop):
            if not self._is_short(segment):
                break
            end = self._to_integer(segment, segment.end)
            start = self._search_by_hashlib(range(start, end), GO_ON, patterns, found)
            self._on_progress()
            if found.is_enough:
                break
        return start

    def list_coming_loops(self, integers: range, patterns: Sequence[Pattern]) -> Iterator[DeviceLoop]:
        """Yield the loop with which each length of message in `integers` would begin, without those for hashlib."""
        if self.puzzle.versions:  # all headers have one length
            return
        for segment in self._split_range(integers.start, min(integers.stop, self.puzzle.capacity)):
            if not self._is_short(segment):
                yield self._get_loops(segment, self._rejects_early(patterns))[0]

    def make_order(
        self, integers: range, patterns: Sequence[Pattern], planner: Planner, test: WordTest | None = None
    ) -> Order:
        """Describe a launch for the beginning of `integers`.

        It uses a layout's first loop until a better one is compiled, so a search waits only once for each layout.
        A `test` replaces the puzzle's.
        """
        segment = next(self._split_range(integers.start, integers.stop))
        rejects_early = self._rejects_early(patterns)
        loops = self._get_loops(segment, rejects_early)
        tests = [(test or self._test).pattern, *patterns]
        recorded = sum(2.0 ** -pattern.mask.bit_count() for pattern in tests if pattern != NOWHERE)
        recorded += len(self._test.listed) * LISTED_SHARE
        size = min(planner.find_size(loops[0]), int(RECORDS_MAX / 2 / recorded))
        loop = choose_loop(loops, size)
        if loop is not loops[0] and not planner.request(loop):
            loop = loops[0]
        size = min(size, loop.count_max)
        left = min(integers.stop, self._to_integer(segment, segment.end)) - integers.start
        launches = -(-left // size)  # of equal size: a very short last one would leave the device idle
        some = range(integers.start, integers.start + -(-left // launches))
        canary = self._rng.choice(some)
        digest = self.puzzle.rule.digest
        if digest is not None and rejects_early:
            return Order(loop, segment.base, some, digest + self._hash(loop, canary), (canary,))
        tests.append(Pattern(ALL_BITS, self.sampled_word(self._hash(loop, canary))))
        return Order(loop, segment.base, some, tests, (canary,))

    def list_proofs(self, order: Order) -> Iterator[Order]:
        """Describe the launches that prove a loop. They lie all over its layout, with digests at their ends too.

        The number of repeats is an argument of the kernel, so a few prove its code. Canaries check the full number.
        """
        shape = order.loop.shape
        if self._chain.repeats > REPEATS_MAX:
            short_chain = replace(self._chain, repeats=REPEATS_MAX)
            order = order._replace(loop=DeviceLoop(order.loop.layout, short_chain, self._test, shape))
        capacity = order.loop.layout.capacity * shape.versions
        capacity = min(capacity, self.puzzle.capacity - order.base)
        lowest = order.base
        if self.puzzle.encoding.width is None and len(shape.digit_bytes) > 1:  # no leading zeros
            lowest = self.puzzle.encoding.count_values(len(shape.digit_bytes) - 1)
        for number in range(PROOF_LAUNCHES):
            start = self._rng.randrange(lowest, order.base + capacity)
            some = range(start, min(order.base + capacity, start + max(PROOF_COUNT, 2 * shape.width)))
            planted = [some[0], some[-1], *self._rng.choices(some, k=TESTS - 2)]
            yield self._plant(order, some, planted[number:] + planted[:number])
            if shape.has_filter:
                yield self._plant_in_filter(order, some, planted)

    def read_result(
        self, order: Order, offsets: list[int], patterns: Sequence[Pattern], found: Findings
    ) -> int:
        """Check what a launch has reported, and add it to `found`. Return the first integer that does not count."""
        for n, digest in self.check(order, offsets):
            word = self.sampled_word(digest)
            for samples, pattern in zip(found.samples, patterns, strict=True):
                if word & pattern.mask == pattern.value:
                    samples.append(n)
            if found.rule.accepts(digest):
                found.hits.extend([(n, digest)])
                if found.is_enough:
                    return n + 1
        return order.integers.stop

    def check(self, order: Order, offsets: list[int]) -> list[tuple[int, bytes]]:
        """Return the reported integers with their digests. Raise `WrongResult` unless they can be right."""
        name = self._chain.name
        numbers = [order.integers.start + offset for offset in offsets]
        if len(set(numbers)) < len(numbers) or not all(n in order.integers for n in numbers):
            raise WrongResult(f"its {name} loop reported an integer twice, or outside its range")
        if not set(order.planted) <= set(numbers):
            raise WrongResult(f"its {name} loop missed a planted digest")
        tests = order.tests
        if isinstance(tests, bytes):
            digests = map(bytes, batched(tests, len(tests) // DIGESTS, strict=True))
            tests = [Pattern(ALL_BITS, self.sampled_word(digest)) for digest in digests]
        checked = [(n, self._hash(order.loop, n)) for n in numbers]
        for n, digest in checked:
            word = self.sampled_word(digest)
            matches = any(word & pattern.mask == pattern.value for pattern in tests)
            if not matches and not order.loop.digest_filter.passes(digest):
                raise WrongResult(f"its {name} loop reported {n}, which hashlib does not confirm")
        return checked

    def _is_short(self, segment: Segment) -> bool:
        few = min(HOST_COUNT_MAX, HOST_FACTOR * self._few)
        return not self.puzzle.versions and self.puzzle.encoding.count_values(segment.key) <= few

    def _rejects_early(self, patterns: Sequence[Pattern]) -> bool:
        has_one_digest = self.puzzle.rule.digest is not None
        return has_one_digest and not patterns and can_gain(self._chain.stages[-1].function)

    def _plant(self, order: Order, integers: range, planted: Sequence[int]) -> Order:
        """Let each test of a loop look for one of `planted`."""
        if order.loop.shape.rejects_early:
            digests = b"".join(self._hash(order.loop, n) for n in planted[:DIGESTS])
            return order._replace(integers=integers, tests=digests, planted=tuple(planted[:DIGESTS]))
        words = [self.sampled_word(self._hash(order.loop, n)) for n in planted]
        tests = [Pattern(PROOF_MASK, word & PROOF_MASK) for word in words]
        return order._replace(integers=integers, tests=tests, planted=tuple(planted))

    def _plant_in_filter(self, order: Order, integers: range, planted: Sequence[int]) -> Order:
        """Give the same kernel a filter that lists `planted`, and no patterns."""
        words = frozenset(self.sampled_word(self._hash(order.loop, n)) for n in planted)
        test = self._test._replace(listed=words)
        loop = DeviceLoop(order.loop.layout, order.loop.chain, test, order.loop.shape)
        return Order(loop, order.base, integers, (), tuple(planted))

    def _hash(self, loop: DeviceLoop, n: int) -> bytes:
        """Return the digest that `loop` should compute, whose chain may be a proof's shorter one."""
        (digest,) = replace(self.puzzle, chain=loop.chain).digests((n,))
        self._on_progress()
        return digest

    def _get_loops(self, segment: Segment, rejects_early: bool) -> list[DeviceLoop]:
        key = segment.key, rejects_early
        if key not in self._loops:
            if len(self._loops) >= LAYOUTS_MAX:
                self._loops.clear()
            self._loops[key] = list_loops(
                self._make_layout(segment), self._chain, self._test, rejects_early, self._target
            )
        return self._loops[key]
