"""The books of a `map`: the rows that were read, the results that have come back, and who waits for which.

The input may be endless and its items large, so it is read as results are taken, within a number of calls and a number
of bytes. Three kinds of threads meet here, under one condition variable:

* The consumer reads the input while it waits for results. An iterator may be tied to that thread, as a cursor is.
* The runner's thread takes rows, in batches whose size follows how long calls take, and delivers results.
* A reader thread keeps the calls going while the consumer is busy, if the input is a large collection. It alone reads
  a `BlockingInput`.
"""

from __future__ import annotations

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


class MapBuffer:
    """The rows and results of a map that wait in memory.

    `kick` tells the runner that there are rows, or that all is over. `stop` interrupts the calls that have left.
    """

    def __init__(
        self,
        source: MapInput,
        tally: CallTally,
        read_ahead: int | None,
        ordered: bool,
        kick: Callable[[], None],
        stop: Callable[[], None],
    ) -> None:
        self.size = source.size
        self.ordered = ordered
        self.tally = tally
        self._input = source
        self._kick = kick
        self._stop = stop
        self._is_bounded = read_ahead is not None
        self._read_ahead: float = read_ahead or MAP_READ_AHEAD
        """Infinite after `read_rest`, when only the rows that wait are bounded."""
        self._changed = threading.Condition()
        self._reading = threading.RLock()
        """Held by the thread that reads the input."""
        self._reader: threading.Thread | None = None
        self._waiting: deque[_WaitingRows] = deque()
        self._waiting_rows = self._waiting_bytes = 0
        self._read = self._taken = 0
        """Rows that were read, and results that the consumer has taken."""
        self._out = 0
        """Calls that have left `_waiting` and have not been delivered."""
        self._results: dict[int, MapDelivery] = {}
        """By the number of the first call."""
        self._result_bytes = 0
        self._result_bytes_max: float = memory_here() * RESULTS_SHARE
        self._input_state: InputState = "open"
        self._consumer: ConsumerState = "taking"
        self._end_error: BaseException | None = None
        """Why the input has ended early. It follows the last result."""
        self.input_error: BaseException | None = None
        """What the input has raised. The map has then failed, and was not cancelled."""
        self.is_saving = False
        """Whether a `ResultWriter` is open. The consumer's last step waits until all is committed."""
        self._save_error: BaseException | None = None
        self.unread: MapFailures | None = None
        """Set before the map starts, if failures that the consumer never gets are to be logged."""
        self.is_alone = False
        """Whether each call needs a batch, and so a delivery, of its own."""
        self.skips_cancelled = False
        """Whether the results behind a cancelled call are still taken, in order."""
        self.call_ns = 0.0
        self.chunksize = 1
        """The smallest batch that the program wants."""
        self._batch = 0

    @property
    def has_further_rows(self) -> bool:
        return self._input_state == "open" or bool(self._waiting)

    @property
    def is_over(self) -> bool:
        """Whether nothing is left to run."""
        return self._input_state != "open" and not (self._waiting or self._out)

    @property
    def is_complete(self) -> bool:
        """Whether all of the input has been run."""
        return self.is_over and not (self._end_error or self._save_error)

    @property
    def backlog(self) -> int:
        """About how many calls have not been taken, including those not read yet."""
        if self._input_state != "open":
            unread = 0
        elif self.size is None:
            unread = MAP_READ_AHEAD
        else:
            unread = self.size - self._read
        return self._waiting_rows + max(0, unread)

    # -- for the runner

    def take(self, slots: int) -> CallRows | None:
        """Return the next calls to run together, if there are any now."""
        with self._changed:
            if not self._waiting:
                return None
            waiting = self._waiting[0]
            # The consumer may need rows that were put back before it can take the results behind them.
            if self._is_full() and waiting.first > max(self._results):
                return None
            rows = self._pop_rows(waiting.rows, min(self._choose_count(slots), len(waiting.rows)))
            taken = CallRows(waiting.first, rows)
            waiting.first += len(rows)
            if not waiting.rows:
                self._waiting.popleft()
            self._waiting_rows -= len(rows)
            self._out += len(rows)
            return taken

    def _pop_rows(self, waiting: deque[Row], count: int) -> list[Row]:
        if self._waiting_bytes or self._read_ahead == math.inf:
            self._changed.notify_all()  # there will be room to read
        if not self._waiting_bytes:  # all are plain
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
        self._waiting_bytes -= size
        return rows

    def _is_full(self) -> bool:
        return self._result_bytes > self._result_bytes_max

    def may_wait(self, ahead_ns: int) -> bool:
        """Whether new calls may queue at a busy slot."""
        return 0 < self.call_ns * self.chunksize <= ahead_ns

    def _choose_count(self, slots: int) -> int:
        if self.is_alone or not self.call_ns:
            return 1 if self.is_alone else self.chunksize
        count = min(self._batch * GROWTH, int(BATCH_NS / self.call_ns))
        available = int(min(self.backlog, self._read_ahead))
        self._batch = max(min(count, available // (SHARES_PER_SLOT * slots)), self.chunksize)
        return self._batch

    def measure(self, call_ns: float) -> None:
        self.call_ns = (self.call_ns + call_ns) / 2 if self.call_ns else call_ns

    def deliver(self, first: int, delivery: MapDelivery) -> None:
        if delivery.is_resumed:
            self.tally.add_resumed(delivery.calls)
        elif isinstance(delivery.results, BaseException):
            self.tally.add(delivery.calls, delivery.where, delivery.calls, format_error(delivery.results))
        else:
            self.tally.add(delivery.calls, delivery.where, delivery.failed, delivery.last_error)
        with self._changed:
            self._out -= delivery.calls
            self._note_failures(first, delivery)
            if self._consumer == "taking":
                self._results[first] = delivery
                self._result_bytes += delivery.size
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
            self._out -= len(rows.rows)
            self._waiting.appendleft(_WaitingRows(rows.first, deque(rows.rows)))
            self._waiting_rows += len(rows.rows)
            self._waiting_bytes += sum(row.size for row in rows.rows if isinstance(row, PackedRow))
            self.chunksize = 1

    def retract(self, machine: str) -> bool:
        """Put back the calls whose unchecked results from `machine` wait for the consumer. Return whether any do."""
        with self._changed:
            if self.is_over or self._input_state == "withdrawn":
                return False
            suspects = [
                first
                for first, delivery in self._results.items()
                if delivery.unchecked_rows and find_machine(delivery.where) == machine
            ]
            for first in sorted(suspects, reverse=True):
                delivery = self._results.pop(first)
                if self.unread:
                    self.unread.remove(first)
                self._result_bytes -= delivery.size
                self._out += delivery.calls
                self.tally.retract(delivery.calls)
                self.put_back(CallRows(first, list(delivery.unchecked_rows)))
            return bool(suspects)

    def drop(self, count: int) -> None:
        """Note that calls were cancelled."""
        with self._changed:
            self._out -= count
            self._end_error = CancelledError()
            self._changed.notify_all()

    # -- reading

    def _count_room(self) -> int:
        """Return how many rows may be read now."""
        if self._input_state != "open" or self._waiting_bytes >= MAP_INPUT_BYTES_MAX or self._is_full():
            return 0
        if self._read_ahead == math.inf:
            return MAP_READ_AHEAD - self._waiting_rows
        if self._results and self._may_overtake():
            return int(self._read_ahead) - self._waiting_rows - self._out
        return int(self._read_ahead) - (self._read - self._taken)

    def _may_overtake(self) -> bool:
        """Return whether the results wait for a slow call, and so are limited only by their size.

        That does not hold for an input that the program has bounded, or that may be endless.
        """
        if not self.ordered or self._taken in self._results or self._is_bounded or self.size is None:
            return False
        return self._result_bytes + DELIVERY_BYTES * len(self._results) <= self._result_bytes_max

    def _should_read(self) -> bool:
        """Reading a quarter of the read-ahead at a time makes for full batches."""
        return self._count_room() >= max(1, min(self._read_ahead, MAP_READ_AHEAD) // 4)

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
        if self._waiting_bytes >= MAP_INPUT_BYTES_MAX:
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
            self._waiting_bytes += size
            # A length may be wrong, so it ends the input only where the next row must not be read.
            if not rows or (self._read == self.size and self._count_room() <= 0):
                self._input_state = "read"
                self._changed.notify_all()
            # The end of a short batch kicks soon enough. Waking the runner for each row would make batches of one.
            is_kick_due = self._input_state != "open" or not (
                self._out and 0 < self.call_ns < MS and len(rows) == 1
            )
        if is_kick_due:
            self._kick()

    def _add_waiting(self, rows: list[Any]) -> None:
        last = self._waiting[-1] if self._waiting else None
        if last is not None and last.first + len(last.rows) == self._read:
            last.rows.extend(rows)
        elif rows:
            self._waiting.append(_WaitingRows(self._read, deque(rows)))
        self._read += len(rows)
        self._waiting_rows += len(rows)

    def _add_stored(self, stored: list[Any]) -> None:
        groups = [[hit] for hit in stored] if self.is_alone else [stored]
        for group in groups:
            results = Unpacked([hit.value for hit in group], {}, sum(hit.size for hit in group))
            self._out += len(group)
            self.deliver(self._read, MapDelivery(len(group), results, is_resumed=True))
            self._read += len(group)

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
            self._result_bytes_max = math.inf
            may_be_endless = self._is_bounded or (self.size is None and self._taken > 0)
            if not may_be_endless:
                self._read_ahead = math.inf
            elif wait and self._input_state == "open":
                self._input_state = "read"
                self._end_error = RuntimeError("the grid was shut down before this map had read its input")
            self._changed.notify_all()
        self._kick()
        if wait:
            self._read_all()
        elif not may_be_endless:
            self._start_reader()

    # -- for the consumer

    def _find(self, number: int) -> int | None:
        """Return the first call of the results that the consumer may take next, if they are there."""
        if self.ordered and not self.skips_cancelled:
            return number if number in self._results else None
        with self._changed:
            if not self.ordered:
                return next(iter(self._results), None)
            if self.is_over and self._input_state == "withdrawn":  # a gap stays for good
                return min(self._results, default=None)
            return number if number in self._results else None

    def wait(self, number: int, deadline: float | None) -> tuple[int, MapDelivery] | None:
        """Return the results that begin with that call, or with any if order does not matter; None after the last."""
        while True:
            self.read(number, deadline)
            with self._changed:
                if self._save_error:
                    raise self._save_error
                if (first := self._find(number)) is not None:
                    found = self._results.pop(first)
                    was_full = self._is_full()
                    self._result_bytes -= found.size
                    self._taken += found.calls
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
            was_full = self._is_full()
            self._results.clear()
            self._result_bytes = 0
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
            if self._waiting or self._input_state == "open":
                self._end_error = CancelledError()
            self._input_state = "withdrawn"
            self._waiting.clear()
            self._waiting_rows = self._waiting_bytes = 0
            self._changed.notify_all()

    def close(self) -> None:
        """Run nothing more, stop what runs, and drop the results."""
        with self._changed:
            if self._consumer == "closed":
                return
            self._consumer = "closed"
            self._results.clear()
            self._result_bytes = 0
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
