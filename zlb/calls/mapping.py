"""A `map`: its input is read as results are taken, and leaves in batches whose size follows what calls take."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sized
from concurrent.futures import CancelledError
from itertools import islice, repeat, starmap
from typing import Any, NamedTuple, TypeVar

from zlb.calls.blobs import Blob
from zlb.calls.pickled_calls import unpack_results
from zlb.drivers.system.memory import memory_here
from zlb.drivers.system.signals import limit_wait

READ_AHEAD = 8_192
"""Calls whose input was read and whose results were not taken yet: 50 ms of calls that do nothing."""
BATCH_NS = 75_000_000
"""A batch should take this long: sending it to a peer costs about 1 ms of CPU time in all."""
RESULTS_SHARE = 1 / 8
"""No more calls begin while results that the program has not taken yet fill this part of the memory."""
SHARES_PER_SLOT = 3
"""A batch leaves enough calls for each slot to have one running, one waiting, and one on its way back."""
GROWTH = 8
"""How many times as many calls a batch may hold as the one before it."""

Row = tuple[Any, ...]
T = TypeVar("T")


class CallRows(NamedTuple):
    """Calls that travel together: their arguments, and the number of the first. `tries`: how often they have failed."""

    first: int
    rows: list[Row]
    tries: int = 0


class Mapping:
    """What has been read, what has come back, and who waits. `kick` tells those who run calls that there are more.

    The consumer's thread reads the input; others take batches and bring results. `stop` stops what runs.
    """

    def __init__(
        self,
        rows: Iterator[Row],
        size: int | None,
        read_ahead: int | None,
        ordered: bool,
        kick: Callable[[], None],
        stop: Callable[[], None],
    ) -> None:
        self.size, self.ordered = size, ordered
        self._input, self._read_ahead = rows, read_ahead
        self._kick, self._stop = kick, stop
        self._changed = threading.Condition()
        self._rows: deque[Row] = deque()
        self._again: deque[CallRows] = deque()
        self._next = 0
        """Number of the first call in `_rows`."""
        self._taken = 0
        """Results the consumer has taken."""
        self._results: dict[int, tuple[int, bytes | Blob | BaseException, str]] = {}
        """By the number of the first call: how many calls, what came of them, and on which peer."""
        self._result_bytes = 0
        self.result_bytes_max: float = memory_here() * RESULTS_SHARE
        self._input_error: Exception | None = None
        self._all_read = self._closed = self._cut = self._abandoned = False
        self._out = 0
        """Calls that are with somebody."""
        self.call_ns = 0.0
        self.chunksize = 1
        """The smallest batch that the program wants."""
        self._batch = 0

    @property
    def is_over(self) -> bool:
        """Whether nothing is left to run."""
        return not (self._rows or self._again or self._out) and (self._all_read or self._closed)

    # -- for those who run calls

    def take(self, slots: int, alone: bool) -> CallRows | None:
        """Return the next calls to run together; None: there are none now. `alone`: one at a time."""
        with self._changed:
            if self._again:
                rows = self._again.popleft()
            elif not self._rows or self._is_full():
                return None
            else:
                count = min(self._batch_size(slots, alone), len(self._rows))
                rows = CallRows(self._next, list(starmap(self._rows.popleft, repeat((), count))))
                self._next += count
            self._out += len(rows.rows)
            return rows

    def _is_full(self) -> bool:
        return self._result_bytes > self.result_bytes_max

    def may_wait(self, ahead_ns: int) -> bool:
        """Whether new calls may queue at a busy slot. While some must be repeated, those need a free one."""
        return not self._again and 0 < self.call_ns * self.chunksize <= ahead_ns

    def _batch_size(self, slots: int, alone: bool) -> int:
        if alone or not self.call_ns:
            return 1 if alone else self.chunksize
        count = min(self._batch * GROWTH, int(BATCH_NS / self.call_ns))
        available = len(self._rows) if self._all_read else self._read_ahead or READ_AHEAD
        count = min(count, available // (SHARES_PER_SLOT * slots))
        self._batch = max(count, self.chunksize)
        return self._batch

    def deliver(
        self, rows: CallRows, results: bytes | Blob | BaseException, busy_ns: int, where: str = ""
    ) -> None:
        """Take in what came of calls, on the peer `where`: their packed results, or why there are none."""
        with self._changed:
            count = len(rows.rows)
            self._out -= count
            if busy_ns:
                self.call_ns = busy_ns / count if not self.call_ns else (self.call_ns + busy_ns / count) / 2
            if not (self._closed or self._abandoned):
                self._results[rows.first] = count, results, where
                self._result_bytes += _count_bytes(results)
            self._changed.notify_all()

    def put_back(self, rows: CallRows, tries: int) -> None:
        """Run these again, one by one, to find the call that has failed."""
        with self._changed:
            self._out -= len(rows.rows)
            if not self._closed:
                self._again.extend(
                    CallRows(rows.first + number, [row], tries) for number, row in enumerate(rows.rows)
                )
            self._changed.notify_all()

    # -- for the consumer

    def read(self) -> None:
        """Read input, as far ahead as is allowed."""
        if self._all_read or self._closed:
            return
        limit = READ_AHEAD if self._read_ahead is None else self._read_ahead
        room = limit - (self._next + len(self._rows) - self._taken)
        if room >= max(1, limit // 4):
            self._add(room)

    def read_rest(self) -> None:
        """Read all input that is left, before the grid ends. Read nothing if that was bounded, or may be endless."""
        was_full, self.result_bytes_max = self._is_full(), math.inf
        if self._all_read or self._closed:
            if was_full:
                self._kick()
            return
        self._cut = self._read_ahead is not None or (self.size is None and self._taken > 0)
        self._add(0 if self._cut else None)

    def _add(self, room: int | None) -> None:
        """Read up to `room` calls, or all that are left. What comes before an exception of the input is run."""
        fresh: deque[Row] = deque()
        try:
            fresh.extend(islice(self._input, room))
        except Exception as error:  # noqa: BLE001 - raised after the results of what came before
            # without our own frames, which would keep the results alive
            self._input_error = error.with_traceback(error.__traceback__ and error.__traceback__.tb_next)
            self._log_lost_error()
        with self._changed:
            self._rows.extend(fresh)
            self._all_read = not room or len(fresh) < room or self.size == self._next + len(self._rows)
        self._kick()

    def wait(
        self, number: int, deadline: float | None
    ) -> tuple[int, bytes | Blob | BaseException, str] | None:
        """Return the batch of results that begins with that call, or any if order does not matter; None: all done."""
        while True:
            self.read()
            with self._changed:
                first = number if self.ordered else next(iter(self._results), number)
                if first in self._results:
                    found, was_full = self._results.pop(first), self._is_full()
                    self._result_bytes -= _count_bytes(found[1])
                    break
                if self._closed:
                    raise CancelledError
                if self.is_over and not self._results:
                    if self._input_error:
                        raise self._input_error
                    if self._cut:
                        raise RuntimeError("the grid was shut down before this map had read its input")
                    return None
                left = None if deadline is None else deadline - time.monotonic()
                if left is not None and left <= 0:
                    raise TimeoutError(f"no result of call {number} in time")
                self._changed.wait(limit_wait(left))
        if was_full:
            self._kick()
        return found

    def count_taken(self, count: int) -> None:
        """Note that the consumer has taken `count` more results."""
        self._taken += count

    def abandon(self) -> None:
        """Run all calls, but keep no results: the program has dropped the iterator."""
        with self._changed:
            self._abandoned, was_full = True, self._is_full()
            self._results.clear()
            self._result_bytes = 0
        if was_full:
            self._kick()
        self._log_lost_error()

    def _log_lost_error(self) -> None:
        if self._abandoned and self._input_error:
            logging.getLogger("zlb").error("the input of a map ended early", exc_info=self._input_error)

    def close(self) -> None:
        """Run nothing more of it, and stop what runs."""
        with self._changed:
            if self._closed:
                return
            self._closed = True
            self._rows.clear()
            self._again.clear()
            self._results.clear()
            self._changed.notify_all()
        self._stop()


def _count_bytes(results: bytes | Blob | BaseException) -> int:
    if isinstance(results, Blob):
        return results.size
    return len(results) if isinstance(results, bytes) else 0


class _Raised(NamedTuple):
    """Stands among results for what a call has raised."""

    error: BaseException


class Results(Iterator[T]):
    """Results of a `map`, in order unless it was told otherwise. It has a length if the input has one.

    An exception that a call raised is raised here in its place, which ends the map. So does `close`. With an `order`,
    result i is that of call `order[i]`, and calls travel alone.
    """

    def __init__(self, mapping: Mapping, timeout: float | None, order: list[int] | None = None) -> None:
        self._mapping, self._order = mapping, order
        self._deadline = None if timeout is None else time.monotonic() + timeout
        self._values: list[Any] = []
        """Those that have arrived, the next one last, so that none is kept once it was taken."""
        self._number = 0
        self._begun = False
        self._turn = threading.RLock()
        """Held by the thread that waits for results: several may read one map."""

    def __len__(self) -> int:
        if self._mapping.size is None:
            raise TypeError("the input of this map has no length")
        return self._mapping.size

    def __iter__(self) -> Results[T]:
        return self

    def __next__(self) -> T:
        self._begun = True
        while True:
            try:
                value = self._values.pop()
            except IndexError:
                self._fill()
                continue
            if type(value) is _Raised:
                self.close()
                if isinstance(value.error, StopIteration):  # it would look like the end of the results
                    raise RuntimeError("a call raised StopIteration") from value.error
                raise value.error
            return value  # type: ignore[no-any-return]

    def _fill(self) -> None:
        """Unpack the next batch of results, unless another thread has done so meanwhile."""
        with self._turn:
            if self._values:
                return
            try:
                self._values = self._take_batch()
            except StopIteration:
                raise
            except BaseException:
                self.close()
                raise

    def _take_batch(self) -> list[Any]:
        if self._order is not None and self._number == len(self._order):
            raise StopIteration
        number = self._number if self._order is None else self._order[self._number]
        batch = self._mapping.wait(number, self._deadline)
        if batch is None:
            raise StopIteration
        count, results, where = batch
        self._number += count
        self._mapping.count_taken(count)
        if isinstance(results, BaseException):
            raise results
        values, errors = unpack_results(results, where)
        if -1 in errors:
            raise errors[-1]
        for index, error in errors.items():
            values[index] = _Raised(error)
        values.reverse()
        return values

    def close(self) -> None:
        """Cancel what has not ended yet."""
        self._values = []
        self._mapping.close()

    def __del__(self) -> None:
        if self._begun:
            self._mapping.close()
        else:
            self._mapping.abandon()


def read_rows(iterables: tuple[Iterable[Any], ...]) -> tuple[Iterator[Row], int | None]:
    """Return the arguments of each call, and how many calls there are, if that can be told."""
    sizes = [_measure(iterable) for iterable in iterables]
    size = None if None in sizes else min((one for one in sizes if one is not None), default=0)
    return zip(*iterables, strict=False), size


def _measure(iterable: Iterable[Any]) -> int | None:
    try:
        return len(iterable) if isinstance(iterable, Sized) else None
    except OverflowError:  # a range beyond sys.maxsize is read like an endless iterator
        return None
