"""Searches on several threads until it is ended, and prints its progress for `all_cores.py`.

It does not import `common`, so that it runs the zlb in its working directory, which may be an older one.
"""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import numpy as np

from zlb.kernels import load_kernel

CALL_S = 0.05
"""Calls grow until they take this much CPU time, which is about a slice of a peer's lease."""


def run(kernel: str, params: dict[str, object], threads: int, as_peer: bool) -> None:
    search: Any = load_kernel(kernel).prepare(params)
    search.expect_long_run()
    if as_peer and hasattr(search, "move_to_numba"):
        search.move_to_numba()
    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(partial(_repeat, search), range(threads)))


def _repeat(search: Any, thread: int) -> None:
    count, total, go_on = 1 << 16, 0, np.zeros(1, np.uint8)
    while True:
        started = time.thread_time()
        total += search.search(0, count, go_on, 1).stopped_at
        os.write(1, b"%d %d\n" % (thread, total))
        if time.thread_time() - started < CALL_S:
            count *= 2
