"""The books of a `map`: the rows that were read, the results that have come back, and who waits for which.

The input may be endless and its items large, so it is read as results are taken, within a number of calls and a number
of bytes. Three kinds of threads meet here, under one condition variable:

* The consumer reads the input while it waits for results. An iterator may be tied to that thread, as a cursor is.
* The runner's thread takes rows, in batches whose size follows how long calls take, and delivers results.
* A reader thread keeps the calls going while the consumer is busy, if the input is a large collection. It alone reads
  a `BlockingInput`.

    input ──read──► _PendingRows ──take──► workers ──deliver──► _ReadyResults ──wait──► consumer

`_ReadWindow` says how far the first step may go, and `BatchSizer` how many rows the second one takes.
"""

import logging
import math
import threading
import time
from collections import deque
from collections.abc import Callable
from concurrent.futures import CancelledError
from dataclasses import dataclass
from itertools import groupby, repeat, starmap
from typing import Any, Literal, NamedTuple

from zlb.calls.client.map_delivery import MapDelivery, Unpacked
from zlb.calls.client.tally import CallTally, format_error
from zlb.calls.unread_failures import MapFailures
from zlb.core.ids import find_machine
from zlb.core.limits import MAP_INPUT_BYTES_MAX, MAP_READ_AHEAD, MS
from zlb.drivers.system.memory import memory_here
from zlb.drivers.system.signals import limit_wait
from zlb.maps.input_reader import MapInput, PackedRow, Row, StoredResult

BATCH_NS = 75 * MS
"""A batch should take this long: sending it to a peer costs about 1 ms of CPU time in all."""
BATCH_BYTES = 1 << 20
RESULTS_SHARE = 1 / 8
"""No more calls begin while results that the program has not taken yet fill this part of the memory."""
DELIVERY_BYTES = 1024
"""About what a delivery takes besides its results."""
SHARES_PER_SLOT = 3
"""A batch leaves enough calls for each slot to have one running, one waiting, and one on its way back."""
GROWTH = 8
"""How many times as many calls a batch may hold as the one before it."""
READ_S = 0.05
"""After reading for this long, the consumer takes the next result if that is there."""

InputState = Literal["open", "read", "withdrawn"]
"""More rows may come; no more come, but those that wait still run; or no further call starts. It never goes back."""
ConsumerState = Literal["taking", "abandoned", "closed"]
"""The program takes the results; has dropped the iterator, so calls run and their results are discarded; or has closed
it, which also withdraws the input. It never goes back."""


class CallRows(NamedTuple):
    """Consecutive calls: the number of the first, and their arguments."""

    first: int
    rows: list[Row]


@dataclass(slots=True)
class _WaitingRows:
    """Consecutive rows that wait for a slot, and the number of the first."""

    first: int
    rows: deque[Row]


class BatchSizer:
    """Chooses how many calls travel together, from how long they take. The runner's thread uses it."""

    def __init__(self, chunksize: int, is_alone: bool) -> None:
        self._chunksize = chunksize
        """The smallest batch that the program wants."""
        self.is_alone = is_alone
        """Whether each call needs a batch, and so a delivery, of its own."""
        self.call_ns = 0.0
        """A moving average of the time of one call. It is 0 until a batch has ended."""
        self._previous = 0
        """The latest size that was chosen from `call_ns`."""

    def measure(self, call_ns: float) -> None:
        self.call_ns = (self.call_ns + call_ns) / 2 if self.call_ns else call_ns

    def on_overrun(self) -> None:
        """A batch was too slow to be finished, so the program's minimum no longer holds."""
        self._chunksize = 1

    def may_wait(self, ahead_ns: int) -> bool:
        """Whether new calls may queue at a busy slot."""
        return 0 < self.call_ns * self._chunksize <= ahead_ns

    def choose_count(self, available: int, slots: int) -> int:
        if self.is_alone:
            return 1
        if not self.call_ns:
            return self._chunksize
        count = min(self._previous * GROWTH, int(BATCH_NS / self.call_ns))
        self._previous = max(min(count, available // (SHARES_PER_SLOT * slots)), self._chunksize)
        return self._previous


class _PendingRows:
    """The rows that were read and have no result yet. Changes need the buffer's lock.

    `MapBuffer.is_over` reads the counts without it, so a row that moves is counted in its new place first.
    """

    def __init__(self) -> None:
        self._runs: deque[_WaitingRows] = deque()
        """Those that wait for a slot. Rows that were put back come first."""
        self.waiting = 0
        """The number of rows in `_runs`."""
        self.waiting_bytes = 0
        """Their size. Only a `PackedRow` has one."""
        self.out = 0
        """Calls that have left `_runs` and have not been delivered."""

    @property
    def next_number(self) -> int:
        """That of the call which `take` returns first."""
        return self._runs[0].first

    def add(self, first: int, rows: list[Any]) -> None:
        """The caller adds their size to `waiting_bytes`, since the input has measured them."""
        last = self._runs[-1] if self._runs else None
        if last is not None and last.first + len(last.rows) == first:
            last.rows.extend(rows)
        elif rows:
            self._runs.append(_WaitingRows(first, deque(rows)))
        self.waiting += len(rows)

    def take(self, count_max: int) -> CallRows:
        """Return at least one row. Some must be waiting."""
        run = self._runs[0]
        rows = self._pop(run.rows, min(count_max, len(run.rows)))
        taken = CallRows(run.first, rows)
        run.first += len(rows)
        if not run.rows:
            self._runs.popleft()
        self.out += len(rows)
        self.waiting -= len(rows)
        return taken

    def _pop(self, waiting: deque[Row], count: int) -> list[Row]:
        if not self.waiting_bytes:  # all are plain
            return list(starmap(waiting.popleft, repeat((), count)))
        rows: list[Row] = []
        size = 0
        while len(rows) < count and size < BATCH_BYTES:
            if isinstance(row := waiting[0], PackedRow):
                if row.is_alone and rows:
                    break
                size += row.size
                count = 1 if row.is_alone else count
            rows.append(waiting.popleft())
        self.waiting_bytes -= size
        return rows

    def put_back(self, rows: CallRows) -> None:
        self._runs.appendleft(_WaitingRows(rows.first, deque(rows.rows)))
        self.waiting += len(rows.rows)
        self.out -= len(rows.rows)
        self.waiting_bytes += sum(row.size for row in rows.rows if isinstance(row, PackedRow))

    def drop_waiting(self) -> None:
        self._runs.clear()
        self.waiting = self.waiting_bytes = 0


class _ReadyResults:
    """The results that the consumer has not taken yet, and the memory that they may fill. Changes need the lock."""

    def __init__(self) -> None:
        self.by_first: dict[int, MapDelivery] = {}
        """By the number of the first call, in the order of arrival."""
        self._bytes = 0
        self._bytes_max: float = memory_here() * RESULTS_SHARE

    def add(self, first: int, delivery: MapDelivery) -> None:
        self.by_first[first] = delivery
        self._bytes += delivery.size

    def pop(self, first: int) -> MapDelivery:
        delivery = self.by_first.pop(first)
        self._bytes -= delivery.size
        return delivery

    def clear(self) -> None:
        self.by_first.clear()
        self._bytes = 0

    def lift_limit(self) -> None:
        self._bytes_max = math.inf

    def is_full(self) -> bool:
        return self._bytes > self._bytes_max

    def may_pile_up(self) -> bool:
        """Return whether there is room even if the overhead of each delivery counts."""
        return self._bytes + DELIVERY_BYTES * len(self.by_first) <= self._bytes_max

    def list_unchecked(self, machine: str) -> list[int]:
        """Return the keys of the deliveries from this machine that nobody has verified."""
        return [
            first
            for first, delivery in self.by_first.items()
            if delivery.unchecked_rows and find_machine(delivery.where) == machine
        ]


class _ReadWindow:
    """How many rows the input may be read ahead of the consumer. Changes need the buffer's lock."""

    def __init__(self, size: int | None, read_ahead: int | None) -> None:
        self._size = size
        """The length that the input has claimed."""
        self._is_bounded = read_ahead is not None
        """Whether the program has chosen `rows_max`."""
        self.rows_max: float = read_ahead or MAP_READ_AHEAD
        """Infinite after `lift_limit`, when only the rows that wait are bounded."""
        self.read = 0
        """The number of rows that were read, which is that of the next call."""
        self.taken = 0
        """The number of results that the consumer has taken."""

    @property
    def is_strict(self) -> bool:
        """Whether it holds even behind a slow call: the program has bounded it, or the input may be endless."""
        return self._is_bounded or self._size is None

    def estimate_unread(self) -> int:
        return MAP_READ_AHEAD if self._size is None else max(0, self._size - self.read)

    def count_room(self, pending: _PendingRows, may_overtake: bool) -> int:
        """With `may_overtake`, results that wait for the consumer do not count."""
        if self.rows_max == math.inf:
            return MAP_READ_AHEAD - pending.waiting
        if may_overtake:
            return int(self.rows_max) - pending.waiting - pending.out
        return int(self.rows_max) - (self.read - self.taken)

    def lift_limit(self) -> bool:
        """Let all rows be read. Refuse, and return False, if the input may be endless."""
        may_be_endless = self._is_bounded or (self._size is None and self.taken > 0)
        if not may_be_endless:
            self.rows_max = math.inf
        return not may_be_endless


class MapBuffer:
    """The rows and results of a map that wait in memory."""

    def __init__(
        self,
        source: MapInput,
        tally: CallTally,
        read_ahead: int | None,
        ordered: bool,
        kick: Callable[[], None],
        stop: Callable[[], None],
        sizer: BatchSizer,
        unread: MapFailures | None = None,
        skips_cancelled: bool = False,
    ) -> None:
        # These are never replaced, so any thread may read them.
        self.size = source.size
        """The length that the input has claimed, which may be wrong. None if it has none."""
        self.ordered = ordered
        """Whether the consumer gets results in the order of the input."""
        self._skips_cancelled = skips_cancelled
        """Whether the results behind a cancelled call are still taken, in order."""
        self.tally = tally
        """Counts deliveries for progress reports. It has its own lock."""
        self.unread = unread
        """Set if failures that the consumer never gets are to be logged."""
        self.sizer = sizer
        self._kick = kick
        """Tells the runner that there are rows, or that all is over. Called without `_changed`."""
        self._stop = stop
        """Interrupts the calls that have left. Called without `_changed`."""

        # These belong to whichever thread reads the input: the consumer or `_reader`.
        self._reading = threading.RLock()
        """Held by that thread. It is taken before `_changed`."""
        self._input = source
        self.input_error: BaseException | None = None
        """What the input has raised. The map has then failed, and was not cancelled."""

        # All three kinds of threads change these.
        self._changed = threading.Condition()
        """Guards the fields below, and is notified when rows, results or room may have appeared."""
        self._window = _ReadWindow(source.size, read_ahead)
        self._pending = _PendingRows()
        self._results = _ReadyResults()
        self._reader: threading.Thread | None = None
        """Started at most once, when the consumer alone cannot keep the calls going."""
        self._input_state: InputState = "open"
        self._consumer: ConsumerState = "taking"
        self._end_error: BaseException | None = None
        """Why the input has ended early. It follows the last result."""
        self.is_saving = False
        """Whether a `ResultWriter` is open. The consumer's last step waits until its thread has committed all.
        `MapCalls.begin` sets it."""
        self._save_error: BaseException | None = None
        """Why that writer has failed. The consumer gets it at once."""

    @property
    def has_further_rows(self) -> bool:
        return self._input_state == "open" or self._pending.waiting > 0

    @property
    def is_over(self) -> bool:
        """Whether nothing is left to run."""
        return self._input_state != "open" and not (self._pending.waiting or self._pending.out)

    @property
    def is_complete(self) -> bool:
        """Whether all of the input has been run."""
        return self.is_over and not (self._end_error or self._save_error)

    @property
    def backlog(self) -> int:
        """About how many calls have not been taken, including those not read yet."""
        unread = self._window.estimate_unread() if self._input_state == "open" else 0
        return self._pending.waiting + unread

    # -- for the runner

    def take(self, slots: int) -> CallRows | None:
        """Return the next calls to run together, if there are any now."""
        with self._changed:
            pending = self._pending
            if not pending.waiting:
                return None
            # The consumer may need rows that were put back before it can take the results behind them.
            if self._results.is_full() and pending.next_number > max(self._results.by_first):
                return None
            rows_max = self._window.rows_max
            if pending.waiting_bytes or rows_max == math.inf:
                self._changed.notify_all()  # there will be room to read
            available = int(min(self.backlog, rows_max))
            return pending.take(self.sizer.choose_count(available, slots))

    def deliver(self, first: int, delivery: MapDelivery) -> None:
        if delivery.is_resumed:
            self.tally.add_resumed(delivery.calls)
        elif isinstance(delivery.results, BaseException):
            self.tally.add(delivery.calls, delivery.where, delivery.calls, format_error(delivery.results))
        else:
            self.tally.add(delivery.calls, delivery.where, delivery.failed, delivery.last_error)
        with self._changed:
            self._pending.out -= delivery.calls
            self._note_failures(first, delivery)
            if self._consumer == "taking":
                self._results.add(first, delivery)
            self._changed.notify_all()

    def _note_failures(self, first: int, delivery: MapDelivery) -> None:
        if self.unread and (count := delivery.count_failures()):
            self.unread.add(first, count, delivery.load_first_error)
            if self._consumer == "abandoned":
                self.unread.compact()

    def put_back(self, rows: CallRows) -> None:
        """Take back calls that a worker has not started because their batch was slower than expected."""
        with self._changed:
            if self._input_state == "withdrawn":
                self.drop(len(rows.rows))
                return
            self._pending.put_back(rows)
            self.sizer.on_overrun()

    def retract(self, machine: str) -> bool:
        """Put back the calls whose unchecked results from `machine` wait for the consumer. Return whether any do."""
        with self._changed:
            if self.is_over or self._input_state == "withdrawn":
                return False
            suspects = self._results.list_unchecked(machine)
            for first in sorted(suspects, reverse=True):
                delivery = self._results.pop(first)
                if self.unread:
                    self.unread.remove(first)
                self._pending.out += delivery.calls
                self.tally.retract(delivery.calls)
                self.put_back(CallRows(first, list(delivery.unchecked_rows)))
            return bool(suspects)

    def drop(self, count: int) -> None:
        """Note that calls were cancelled."""
        with self._changed:
            self._pending.out -= count
            self._end_error = CancelledError()
            self._changed.notify_all()

    # -- reading

    def _count_room(self) -> int:
        """Return how many rows may be read now."""
        pending = self._pending
        if self._input_state != "open":
            return 0
        if pending.waiting_bytes >= MAP_INPUT_BYTES_MAX or self._results.is_full():
            return 0
        may_overtake = bool(self._results.by_first) and self._may_overtake()
        return self._window.count_room(pending, may_overtake)

    def _may_overtake(self) -> bool:
        """Return whether the results wait for a slow call, and so are limited only by their size."""
        if not self.ordered or self._window.taken in self._results.by_first or self._window.is_strict:
            return False
        return self._results.may_pile_up()

    def _should_read(self) -> bool:
        """Reading a quarter of the read-ahead at a time makes for full batches."""
        return self._count_room() >= max(1, min(self._window.rows_max, MAP_READ_AHEAD) // 4)

    def read(self, wanted: int | None, deadline: float | None) -> None:
        """Read as far ahead as is allowed. A slow iterator is left once the result `wanted` is there or overdue."""
        if self._input.is_blocking and wanted is not None:
            self._start_reader()
            return
        if not self._should_read():
            return
        with self._reading:
            pause_at = time.monotonic() + READ_S
            while (room := self._count_room()) > 0:
                self._read_rows(room)
                if wanted is None or self._input.is_collection or (now := time.monotonic()) < pause_at:
                    continue
                if self._find(wanted) is not None or (deadline is not None and now > deadline):
                    break
        if self._pending.waiting_bytes >= MAP_INPUT_BYTES_MAX:
            self._start_reader()

    def _read_rows(self, count_max: int) -> None:
        """What comes before an exception of the input is run."""
        try:
            rows, size = self._input.read(count_max)
        except Exception as error:  # noqa: BLE001 - raised after the results of what came before
            rows, size = [], 0
            self._end_error = self.input_error = _drop_own_frames(error)
            self._log_lost_error()
        with self._changed:
            if self._input_state != "open":  # cancelled meanwhile
                return
            groups = groupby(rows, type) if self.is_saving else [(tuple, iter(rows))]
            for kind, group in groups:
                if kind is StoredResult:
                    self._add_stored(list(group))
                else:
                    self._add_waiting(list(group))
            self._pending.waiting_bytes += size
            # A length may be wrong, so it ends the input only where the next row must not be read.
            if not rows or (self._window.read == self.size and self._count_room() <= 0):
                self._input_state = "read"
                self._changed.notify_all()
            # The end of a short batch kicks soon enough. Waking the runner for each row would make batches of one.
            ends_soon = self._pending.out > 0 and 0 < self.sizer.call_ns < MS
            is_kick_due = self._input_state != "open" or len(rows) != 1 or not ends_soon
        if is_kick_due:
            self._kick()

    def _add_waiting(self, rows: list[Any]) -> None:
        self._pending.add(self._window.read, rows)
        self._window.read += len(rows)

    def _add_stored(self, stored: list[Any]) -> None:
        groups = [[hit] for hit in stored] if self.sizer.is_alone else [stored]
        for group in groups:
            results = Unpacked([hit.value for hit in group], {}, sum(hit.size for hit in group))
            self._pending.out += len(group)
            self.deliver(self._window.read, MapDelivery(len(group), results, is_resumed=True))
            self._window.read += len(group)

    def _start_reader(self) -> None:
        with self._changed:
            may_read = self._input.is_collection or self._input.is_blocking
            if may_read and self._reader is None and self._input_state == "open":
                self._reader = threading.Thread(target=self._read_all, name="zlb-map-input", daemon=True)
                self._reader.start()

    def _read_all(self) -> None:
        while self._input_state == "open":
            self.read(None, None)
            with self._changed:
                if self._input_state == "open" and not self._should_read():
                    self._changed.wait(limit_wait())

    def read_rest(self, wait: bool) -> None:
        """Run all calls, whether their results are taken or not, as a shutdown does. With `wait`, read here.

        An input that the program has bounded, or that may be endless, is cut off instead.
        """
        with self._changed:
            self._results.lift_limit()
            reads_all = self._window.lift_limit()
            if not reads_all and wait and self._input_state == "open":
                self._input_state = "read"
                self._end_error = RuntimeError("the grid was shut down before this map had read its input")
            self._changed.notify_all()
        self._kick()
        if wait:
            self._read_all()
        elif reads_all:
            self._start_reader()

    # -- for the consumer

    def _find(self, number: int) -> int | None:
        """Return the first call of the results that the consumer may take next, if they are there."""
        ready = self._results.by_first
        if self.ordered and not self._skips_cancelled:
            return number if number in ready else None
        with self._changed:
            if not self.ordered:
                return next(iter(ready), None)
            if self.is_over and self._input_state == "withdrawn":  # a gap stays for good
                return min(ready, default=None)
            return number if number in ready else None

    def wait(self, number: int, deadline: float | None) -> tuple[int, MapDelivery] | None:
        """Return the results that begin with that call, or with any if order does not matter; None after the last."""
        while True:
            self.read(number, deadline)
            with self._changed:
                if self._save_error:
                    raise self._save_error
                if (first := self._find(number)) is not None:
                    was_full = self._results.is_full()
                    found = self._results.pop(first)
                    self._window.taken += found.calls
                    if self.unread:
                        self.unread.remove(first)
                    if self._reader is not None:
                        self._changed.notify_all()
                    break
                if self._consumer == "closed":
                    raise CancelledError
                if self.is_over and not self.is_saving:
                    if self._end_error:
                        raise self._end_error
                    return None
                left = None if deadline is None else deadline - time.monotonic()
                if left is not None and left <= 0:
                    raise TimeoutError(f"timed out waiting for the result of call {number}")
                if self._input.is_blocking or not self._should_read():
                    self._changed.wait(limit_wait(left))
        if was_full:
            self._kick()
        return first, found

    def finish_tally(self) -> None:
        """Also called by the consumer, so that a bar is complete before the program goes on."""
        self.tally.finish(self.is_complete)
        if self.unread and self._consumer != "taking":
            self.unread.report()

    def end_saving(self, error: BaseException | None) -> None:
        """Note that the writer is closed."""
        with self._changed:
            self.is_saving, self._save_error = False, error
            self._changed.notify_all()
        if error and self._consumer != "taking":
            logging.getLogger("zlb").error("%s", error)

    def wait_until_saved(self) -> None:
        with self._changed:
            while self.is_saving:
                self._changed.wait(limit_wait())

    def abandon(self) -> None:
        """Run all calls, but keep no results: the program has dropped the iterator."""
        with self._changed:
            if self._consumer == "taking":
                self._consumer = "abandoned"
            was_full = self._results.is_full()
            self._results.clear()
        if was_full:
            self._kick()
        self._log_lost_error()
        if self._save_error and self._consumer != "closed":
            logging.getLogger("zlb").error("%s", self._save_error)
        if self.unread and self.is_over:
            self.unread.report()

    def _log_lost_error(self) -> None:
        if (
            self._consumer == "abandoned"
            and isinstance(self._end_error, Exception)
            and self._input_state != "withdrawn"
        ):
            logging.getLogger("zlb").error("the input of a map ended early", exc_info=self._end_error)

    def withdraw(self) -> None:
        """Start no more calls. The results of those that have started can still be taken."""
        with self._changed:
            if self._pending.waiting or self._input_state == "open":
                self._end_error = CancelledError()
            self._input_state = "withdrawn"
            self._pending.drop_waiting()
            self._changed.notify_all()

    def close(self) -> None:
        """Run nothing more, stop what runs, and drop the results."""
        with self._changed:
            if self._consumer == "closed":
                return
            self._consumer = "closed"
            self._results.clear()
            self.withdraw()
        self._stop()
        self.finish_tally()


def _drop_own_frames(error: Exception) -> Exception:
    """zlb's own frames would keep the map, and so its results, alive."""
    packages = "zlb.store.", "zlb.workspace.", "zlb.calls.", "zlb.maps.", "zlb.commands.", "zlb.jobs."
    trace = error.__traceback__
    while trace is not None and str(trace.tb_frame.f_globals.get("__name__")).startswith(packages):
        trace = trace.tb_next
    return error.with_traceback(trace)
