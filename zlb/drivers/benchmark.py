"""Measures the rate of a kernel in a process of its own: `RateMeasurement` starts `python -m zlb.drivers.benchmark`.

A process that has loaded a compiler keeps tens of megabytes for good, with numba some 120. A peer that waits for work
should not, so the measurement happens beside it, and leaves the compiled kernel in the cache for the day work comes.
"""

import json
import logging
import math
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from zlb.core.limits import SECOND
from zlb.core.work import Measure, Measured, Outcome, WorkFailed
from zlb.drivers.system.priorities import lower_process_priority
from zlb.drivers.system.process_trees import start_foreground
from zlb.kernels.stop_flags import adapt_flag
from zlb.wire import values

log = logging.getLogger("zlb.kernels")

NOTE = "note: "
"""Begins lines of the child that are for the parent's log. The last line without it says why the child failed."""
FIRST = 10**9
"""The first integer searched: one with as many digits as those of most jobs, for kernels may take shorter ones another
way. Whatever it needs compiled is then compiled beforehand."""
FIRST_COUNT = 1 << 14
GROWTH_MAX = 64
"""The first, short round may be all overhead: never believe it by more than this."""
MEASURE_S_MAX = 300
"""A kernel that is not measured by then, compilation included, never will be."""

SHOWN_MAX = 60
"""Characters of an answer that is none."""


class RateMeasurement:
    """A measurement of a kernel's rate, in a child process of that niceness.

    It calls `on_done` once, from a thread, also after `stop`.
    """

    def __init__(self, work: Measure, on_done: Callable[[Outcome], None], nice: int) -> None:
        ask = json.dumps([work.kernel, work.params.hex(), work.slots, work.aim_ns, nice])
        self._is_stopped = False
        self._child = start_foreground(
            [sys.executable, "-P", "-m", __name__, ask],
            process_group=0,
            stdin=subprocess.PIPE,  # the child ends when this closes
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            errors="replace",
        )
        self._thread = threading.Thread(target=self._wait, args=(on_done,), name="measurement", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        """End the child. The outcome is then a failure, unless the child had finished."""
        self._is_stopped = True
        self._child.terminate()

    def join(self) -> None:
        """Wait until the child has ended."""
        self._thread.join()

    def _wait(self, on_done: Callable[[Outcome], None]) -> None:
        assert self._child.stdout is not None
        assert self._child.stderr is not None
        alarm = threading.Timer(MEASURE_S_MAX, self._child.kill)
        alarm.start()
        complaint = "no reason given"
        with self._child:
            for line in self._child.stderr:
                if line.startswith(NOTE):
                    log.info(line.removeprefix(NOTE).strip())
                else:
                    complaint = line.strip() or complaint
            answer = self._child.stdout.read()
            returncode = self._child.wait()
        alarm.cancel()
        if returncode == 0:
            on_done(_read_answer(answer))
        elif returncode < 0 or self._is_stopped:
            on_done(WorkFailed("stopped"))
        else:
            on_done(WorkFailed(complaint))


def _read_answer(answer: str) -> Outcome:
    """Return the rate in the output of a child, or a failure. Kernels may have printed, too."""
    try:
        per_s = float(answer)
    except ValueError:
        per_s = 0.0
    if 0 < per_s < math.inf:
        return Measured(per_s)
    return WorkFailed(f"{answer.strip()[:SHOWN_MAX]!a} is not a rate")


def measure(kernel: str, params: bytes, slots: int, aim_ns: int) -> float:
    """Return integers a second of one slot while `slots` threads search for about `aim_ns`."""
    from zlb.kernels import load_kernel

    prepared = load_kernel(kernel).prepare(values.unpack(params))
    if hasattr(prepared, "expect_long_run"):  # otherwise it may compile again within a round that counts
        prepared.expect_long_run()
    search = prepared.search
    flag = adapt_flag(bytearray(1), prepared)

    def time_search(count: int) -> int:
        started_ns = time.perf_counter_ns()
        search(FIRST, FIRST + count, flag, 1)
        return time.perf_counter_ns() - started_ns

    with ThreadPoolExecutor(slots) as threads:
        return measure_in_rounds(
            lambda count: sum(threads.map(time_search, [count] * slots)) // slots, aim_ns
        )


def measure_in_rounds(time_search: Callable[[int], int], aim_ns: int) -> float:
    """Return integers a second, given the ns that so many take. Rounds grow until one takes `aim_ns`.

    The first round warms the kernel up and never counts.
    """
    count = FIRST_COUNT
    warm = False
    while True:
        took_ns = time_search(count)
        if warm and 2 * took_ns >= aim_ns:
            return count * SECOND / took_ns
        warm = True
        count = max(1, int(count * min(GROWTH_MAX, aim_ns / took_ns)))


if __name__ == "__main__":
    from zlb.kernels import KernelError

    # Windows uses a job object.
    if sys.platform != "win32":
        from zlb.drivers.system.workers.posix_child import end_with_parent

        end_with_parent(sys.stdin.fileno())
    logging.basicConfig(format=f"{NOTE}%(message)s", level=logging.INFO)
    _kernel, _params, _slots, _aim_ns, _nice = json.loads(sys.argv[1])
    lower_process_priority(_nice)
    try:
        print(measure(_kernel, bytes.fromhex(_params), _slots, _aim_ns))
    except KernelError as error:
        sys.exit(str(error))
