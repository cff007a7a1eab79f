"""Waits for something that another thread or process does."""

import time
from collections.abc import Callable

import psutil

from tests.support.processes import ENOUGH_S, LOOK_S

PAUSE_S_MAX = 1.0


def wait_until(condition: Callable[[], object], timeout_s: float = ENOUGH_S) -> None:
    """Return once `condition` is true. Fail the test if that takes `timeout_s`.

    A condition that runs a command would take a whole core, so the pauses grow with its duration.
    """
    deadline = time.monotonic() + timeout_s
    while True:
        began_at = time.monotonic()
        if condition():
            return
        assert time.monotonic() < deadline, "the condition never held"
        took_s = time.monotonic() - began_at
        time.sleep(max(LOOK_S, min(2 * took_s, PAUSE_S_MAX)))


def is_alive(pid: int) -> bool:
    """A process counts as a zombie once its main thread has ended, while the others may still hold its files."""
    try:
        process = psutil.Process(pid)
        return process.status() != psutil.STATUS_ZOMBIE or process.num_threads() > 1
    except psutil.NoSuchProcess:
        return False
