"""How far the calls of a program have come.

Only the submitter knows the total, what a checkpoint held, and which attempt counted. So it keeps the tallies that
progress bars, the dashboard and `zlb top` all show: one for each `map`, and one for each function given to `submit`.
Counting costs a few additions per batch. Rates are computed only when somebody reads them.
"""

import itertools
import threading
import time
import traceback
from collections import deque
from collections.abc import Callable
from operator import add

from zlb.core.call_progress import CallProgress, CallsState, JobKind, ProgramProgress, TimelineRow
from zlb.core.humanize import clip
from zlb.core.limits import (
    MS,
    PROGRESS_JOBS_MAX,
    SECOND,
    TIMELINE_COLUMNS,
    TIMELINE_PEERS_MAX,
    TRACEBACK_BYTES_MAX,
)
from zlb.drivers.system.this_process import name_script

RATE_WINDOW_NS = 10 * SECOND
RATE_CALLS = 30
"""The rate covers the window or this many calls, whichever is longer, so it also suits calls that take hours."""
IDLE_TALLIES_MAX = 64
"""Ended tallies are kept for a while, because `submit` may continue one."""


def format_error(error: BaseException) -> str:
    """Describe a failure that has no traceback from a worker, such as a timeout."""
    return "".join(traceback.format_exception_only(error)).rstrip()


class _Timeline:
    """The counts of ended calls by peer and time. When the columns run out, each pair of them becomes one."""

    def __init__(self) -> None:
        self.column_ns = SECOND
        self.peers: dict[str, tuple[list[int], list[int]]] = {}
        """The calls and failures in each column. Peers beyond the first few share those of the name ""."""
        self._rows: dict[str, tuple[list[int], list[int]]] = {}

    def add(self, elapsed_ns: int, peer: str, calls: int, failed: int) -> None:
        if (row := self.peers.get(peer)) is None:
            name = peer if len(self._rows) < TIMELINE_PEERS_MAX else ""
            empty = [0] * TIMELINE_COLUMNS, [0] * TIMELINE_COLUMNS
            row = self.peers[peer] = self._rows.setdefault(name, empty)
        column = elapsed_ns // self.column_ns
        if column >= TIMELINE_COLUMNS:
            column = self._find_column(elapsed_ns)
        row[0][column] += calls
        row[1][column] += failed

    def read(self, elapsed_ns: int) -> tuple[TimelineRow, ...]:
        end = self._find_column(elapsed_ns) + 1
        return tuple(
            TimelineRow(name, tuple(calls[:end]), tuple(failed[:end]))
            for name, (calls, failed) in self._rows.items()
        )

    def _find_column(self, elapsed_ns: int) -> int:
        while elapsed_ns >= self.column_ns * TIMELINE_COLUMNS:
            self.column_ns *= 2
            for counts in itertools.chain(*self._rows.values()):
                counts[:] = [
                    *map(add, counts[::2], counts[1::2], strict=False),
                    *[0] * (TIMELINE_COLUMNS // 2),
                ]
        return elapsed_ns // self.column_ns


class CallTally:
    """The counts of one job's calls. Any thread may use it."""

    def __init__(
        self, name: str, total: int | None, number: int = 0, clock: Callable[[], int] = time.monotonic_ns
    ) -> None:
        self.name = name
        self.total = total
        self.number = number
        self._clock = clock
        self.state: CallsState = "running"
        self.job = ""
        self.search, self.hits = "", 0
        """See `CallProgress`."""
        self._kind: JobKind | None = "map"
        self.is_paused = self._is_detached = False
        self.on_finished: Callable[[], None] | None = None
        """`maps/entry.py` sets it if the map has a progress bar. `map_calls.py` takes it as the sign of such a bar."""
        self._lock = threading.RLock()
        self._done = self._failed = self._resumed = 0
        self._is_open_ended = False
        """Whether `expect` raises the total, and it is complete whenever it has caught up."""
        self._timeline = _Timeline()
        self._error = self._error_peer = ""
        self._began_wall_ns = time.time_ns()
        self._began_at = self.ended_at = clock()
        self._samples = deque([(self._began_at, 0)])
        """When a reader first saw each number of computed calls."""

    @property
    def version(self) -> object:
        """Changes whenever there is news."""
        return self.number, self.name, self.state, self.total, self._done, self.is_paused, self.hits

    def resume(self, earlier: CallProgress) -> None:
        """Go on from what a job had done before this process, before any call has ended."""
        self.job, self._began_wall_ns = earlier.job, earlier.began_wall_ns
        self._is_detached = earlier.is_detached
        self._kind = earlier.kind
        self.total = self.total if earlier.total is None else earlier.total
        self._done, self._failed, self._resumed = earlier.done, earlier.failed, earlier.resumed
        self._began_at -= earlier.elapsed_ns
        self._samples = deque([(self._clock(), self._done - self._resumed)])

    def expect(self, calls: int) -> None:
        """Add submitted calls to the total, or subtract cancelled ones."""
        with self._lock:
            self.total, self._is_open_ended = (self.total or 0) + calls, True
            self.state = "complete" if self._done == self.total else "running"

    def add(self, calls: int, where: str, failed: int = 0, error: str = "") -> None:
        """Count calls that have ended on the peer `where`, of which some have `failed`, the last one with `error`."""
        with self._lock:
            if self.state != "running":  # they were interrupted
                return
            self._done += calls
            self.ended_at = self._clock()
            if where:
                self._timeline.add(self.ended_at - self._began_at, where, calls, failed)
            if failed:
                self._failed += failed
                self._error, self._error_peer = error, where
            if self._is_open_ended and self._done == self.total:
                self.state = "complete"

    def retract(self, calls: int) -> None:
        """Subtract calls that have to run again, because their peer was banned."""
        with self._lock:
            self._done -= calls
            self._samples = deque([(self._clock(), self._done - self._resumed)])

    def add_resumed(self, calls: int) -> None:
        with self._lock:
            if self._done == self._resumed:  # reading the checkpoint must not lower the rate
                self._samples = deque([(self._clock(), 0)])
            self._done += calls
            self._resumed += calls

    def finish(self, is_complete: bool) -> None:
        """Only the first call counts. Later ones return when `on_finished` has returned."""
        with self._lock:
            if self.state == "running":
                self.state, self.ended_at = "complete" if is_complete else "cancelled", self._clock()
                self.total = self._done if is_complete else self.total
        if self.on_finished:
            self.on_finished()

    def read(self) -> CallProgress:
        with self._lock:
            is_running = self.state == "running"
            now = self._clock() if is_running else self.ended_at
            computed = self._done - self._resumed
            elapsed_ns = now - self._began_at
            timeline = self._timeline.read(elapsed_ns)
            return CallProgress(
                clip(self.name),
                self.state,
                self.total,
                self._done,
                self._failed,
                self._resumed,
                self._measure_rate(now, computed) if is_running else computed * SECOND / max(elapsed_ns, MS),
                elapsed_ns,
                len(self._timeline.peers),
                clip(self._error, TRACEBACK_BYTES_MAX),
                self._error_peer,
                self.number,
                self._began_wall_ns,
                self._timeline.column_ns,
                timeline,
                self.job,
                self.is_paused,
                self._is_detached,
                self._kind,
                self.search,
                self.hits,
            )

    def _measure_rate(self, now: int, computed: int) -> float:
        samples = self._samples
        if computed != samples[-1][1]:
            samples.append((now, computed))
        while (
            len(samples) > 1
            and computed - samples[1][1] >= RATE_CALLS
            and now - samples[1][0] > RATE_WINDOW_NS
        ):
            samples.popleft()
        since, before = samples[0]
        return (computed - before) * SECOND / max(now - since, MS)


class ProgramTallies:
    """The tallies of one `Grid`, as its peers are told them."""

    def __init__(self) -> None:
        self._tallies: dict[str | int, CallTally] = {}
        """Those of `submit` by the function's name, and those of maps by their number."""
        self.script = ""
        """Set by a keeper, which reports the submitter's."""
        self._numbers = itertools.count(1)
        self._lock = threading.RLock()
        self._versions: list[object] = []
        self._report: ProgramProgress | None = None

    def add_map(self, name: str, total: int | None) -> CallTally:
        tally = CallTally(name, total, next(self._numbers))
        return self._keep(tally.number, tally)

    def add_call(self, name: str) -> CallTally:
        tally = self._tallies.get(name) or self._keep(name, CallTally(name, 0, next(self._numbers)))
        tally.expect(1)
        return tally

    def _keep(self, key: str | int, tally: CallTally) -> CallTally:
        with self._lock:
            if tally.number % IDLE_TALLIES_MAX == 0:
                ended = [old for old, other in self._tallies.items() if other.state != "running"]
                for old in ended[:-IDLE_TALLIES_MAX]:
                    del self._tallies[old]
            return self._tallies.setdefault(key, tally)

    def report(self) -> ProgramProgress | None:
        """Return the running jobs and those that ended last; the same object for as long as nothing changes."""
        with self._lock:
            tallies = list(self._tallies.values())
        tallies.sort(key=lambda tally: (False, 0) if tally.state == "running" else (True, -tally.ended_at))
        shown = sorted(tallies[:PROGRESS_JOBS_MAX], key=lambda tally: tally.number)
        if (versions := [tally.version for tally in shown]) != self._versions:
            sequence = self._report.sequence + 1 if self._report else 1
            jobs = tuple(tally.read() for tally in shown)
            self._versions = versions
            self._report = ProgramProgress(sequence, clip(self.script or name_script()), jobs)
        return self._report
