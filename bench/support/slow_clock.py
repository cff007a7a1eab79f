"""`slow_clock.py MODULE ARGUMENT...` runs a module whose nodes have clocks that are `SLOWDOWN` times slower.

Each of their seconds then has that much more CPU time, as on a larger machine. Work still takes real time.
"""

import runpy
import sys
import time

from zlb.drivers.reactor import Reactor

SLOWDOWN = 4


def slow_clocks() -> None:
    monotonic_ns, perf_counter_ns = time.monotonic_ns, time.perf_counter_ns
    find_wait_ms = Reactor._wait_ms
    time.monotonic_ns = lambda: monotonic_ns() // SLOWDOWN
    time.monotonic = lambda: time.monotonic_ns() / 1e9
    time.perf_counter_ns = lambda: perf_counter_ns() // SLOWDOWN  # which times the runs
    Reactor._wait_ms = lambda self, deadline: SLOWDOWN * find_wait_ms(self, deadline)  # type: ignore[method-assign]


if __name__ == "__main__":
    slow_clocks()
    del sys.argv[0]
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
