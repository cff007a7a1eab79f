"""What performs the runs of a user's kernel in a search that this process coordinates."""

import logging
from abc import abstractmethod
from collections.abc import Callable
from typing import TYPE_CHECKING

from zlb.core import humanize
from zlb.core.events import Event, JobProgress
from zlb.core.ids import NodeId, RunId
from zlb.core.work import Outcome, Searched, SearchRange, Work, WorkFailed
from zlb.drivers.run_executor import RunExecutor

if TYPE_CHECKING:
    from zlb.core.config import DeviceConfig
    from zlb.drivers.kernel_threads import Workers

ONE_CORE = "Python computes this search on one core, because worker processes cannot run its kernel: %s"
COPIES_BYTES_MAX = 256 << 20
"""Each worker process gets a copy of the kernel's tables. If those would take more together, the threads go on."""
Accuse = Callable[[NodeId, str], None]
"""Tells the coordinator that an author has failed a check, and why."""


class KernelRuns(RunExecutor):
    """An executor of one search, which also hears that search's events."""

    kernel_bytes = 0
    """The size of the kernel's pickle, if workers get one."""
    repeated = 0
    """How many integers were searched again to confirm the result of a browser, which still gets the credit."""

    @abstractmethod
    def count_slots(self) -> int:
        """Return how many runs it can perform at once now. This does not block."""

    @abstractmethod
    def on_event(self, event: Event) -> None:
        """Called in the thread that also calls `run`."""

    def find_devices(self) -> DeviceConfig | None:
        """Return the GPUs of other machines on which it can perform runs now, if it looks for any."""
        return None

    def count_foreign(self, integers: int) -> None:
        """Note integers that browsers have searched beside it. A negative number takes them back."""

    def report_cheats(self, accuse: Accuse) -> None:
        """From now on, name each machine that fails a check of calls. Its work is then repeated."""


class FixedRuns(KernelRuns):
    """An executor with a constant number of slots, which needs no events."""

    def __init__(self, executor: RunExecutor, slots: int) -> None:
        super().__init__()
        executor.subscribe(self.wake)
        self._executor, self._slots = executor, slots

    def count_slots(self) -> int:
        return self._slots

    def on_event(self, event: Event) -> None:
        pass

    def run(self, run_id: RunId, work: Work) -> None:
        self._executor.run(run_id, work)

    def stop(self, run_id: RunId) -> None:
        self._executor.stop(run_id)

    def take(self) -> tuple[RunId, Outcome] | None:
        return self._executor.take()

    def close(self) -> None:
        self._executor.close()


class LocalKernelRuns(KernelRuns):
    """Runs a kernel on this machine: in `threads` while compiled code does the work, and else as calls.

    ```
     threads ── Python does most of the work ──► calls ── one fails ──► threads, to the end
    ```

    Threads start at once, but Python runs only one at a time. A run that fails as a call is repeated in a thread, which
    either raises the kernel's exception again or shows that only the worker processes lack something.
    """

    def __init__(self, threads: Workers, slots: int, open_calls: Callable[[], KernelRuns]) -> None:
        super().__init__()
        threads.subscribe(self.wake)
        self._threads = threads
        self._slots = slots
        self._open_calls = open_calls
        self._calls: KernelRuns | None = None
        self._has_calls_failed = False
        self._in_threads: dict[RunId, SearchRange] = {}
        self._in_calls: dict[RunId, SearchRange] = {}
        self._repeated: dict[RunId, str] = {}
        """The first run that has failed as a call and is now in a thread, with the reason."""

    def count_slots(self) -> int:
        return self._slots

    def on_event(self, event: Event) -> None:
        if isinstance(event, JobProgress) and self._in_threads:  # their runs may be far too long for Python
            self._switch_if_due(next(iter(self._in_threads.values())))

    def run(self, run_id: RunId, work: Work) -> None:
        if not isinstance(work, SearchRange) or work.device:
            self._threads.run(run_id, work)
            return
        self._switch_if_due(work)
        if self._calls is None or self._has_calls_failed:
            self._in_threads[run_id] = work
            self._threads.run(run_id, work)
        else:
            self._in_calls[run_id] = work
            self._calls.run(run_id, work)

    def stop(self, run_id: RunId) -> None:
        self._threads.stop(run_id)
        if self._calls is not None:
            self._calls.stop(run_id)

    def take(self) -> tuple[RunId, Outcome] | None:
        return self._take_from_calls() or self._take_from_threads()

    def close(self) -> None:
        if self._calls is not None:
            self._calls.close()
        self._threads.close()

    def _switch_if_due(self, work: SearchRange) -> None:
        has_switched = self._calls is not None or self._has_calls_failed
        if has_switched or not self._threads.is_mostly_python(work):
            return
        for run_id in self._in_threads:
            self._threads.stop(run_id)
        try:
            calls = self._open_calls()
        except (TypeError, OSError, MemoryError) as error:  # it cannot be pickled, or the pickle has no room
            self._stay_in_threads(str(error) or "out of memory")
            return
        if calls.kernel_bytes * self._slots > COPIES_BYTES_MAX:
            calls.close()
            self._stay_in_threads(
                f"each would need a copy of its {humanize.size(calls.kernel_bytes)} of data"
            )
        else:
            self._calls = calls
            calls.subscribe(self.wake)

    def _stay_in_threads(self, reason: str) -> None:
        self._has_calls_failed = True
        logging.getLogger("zlb").warning(ONE_CORE, reason)

    def _take_from_calls(self) -> tuple[RunId, Outcome] | None:
        while self._calls is not None and (ended := self._calls.take()):
            run_id, outcome = ended
            work = self._in_calls.pop(run_id)
            if not isinstance(outcome, WorkFailed):
                return ended
            if not self._has_calls_failed:
                self._has_calls_failed = True
                self._repeated[run_id] = outcome.detail
            self.run(run_id, work)
        return None

    def _take_from_threads(self) -> tuple[RunId, Outcome] | None:
        ended = self._threads.take()
        if ended is None:
            return None
        run_id, outcome = ended
        work = self._in_threads.pop(run_id, None)
        if work is None:  # a device's
            return ended
        reason = self._repeated.pop(run_id, "")
        if reason and isinstance(outcome, Searched) and outcome.stopped_at > work.start:
            self._stay_in_threads(reason)
        return ended
