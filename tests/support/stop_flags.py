"""Stops a running kernel. All times are CPU time, so the machine's load has no effect."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor

import numpy as np

RUNNING_S = 0.1


def stop_midway(search, numbers):
    """Return what a search of `numbers` has found, and the seconds that it ran on after its flag was set."""
    flag = np.zeros(1, np.uint8)
    with ThreadPoolExecutor(1) as pool:
        clock = time.pthread_getcpuclockid(pool.submit(threading.get_ident).result())
        search.search(numbers.start, numbers.start + (1 << 16), flag, 1)  # compiles
        running = pool.submit(search.search, numbers.start, numbers.stop, flag, 1)
        try:
            while time.clock_gettime(clock) < RUNNING_S and not running.done():
                time.sleep(0.01)
        finally:
            flag[0] = 1
        set_at = time.clock_gettime(clock)
        return running.result(), time.clock_gettime(clock) - set_at
