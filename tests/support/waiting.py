"""Waits for something that another thread or process does."""

import time
from collections.abc import Callable

import psutil

from tests.support.processes import ENOUGH_S, LOOK_S


def wait_until(condition: Callable[[], object], timeout_s: float = ENOUGH_S) -> None:
    """Return once `condition` is true. Fail the test if that takes `timeout_s`."""
    deadline = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < deadline, "the condition never held"
        time.sleep(LOOK_S)


def is_alive(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False
