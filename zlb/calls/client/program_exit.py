"""Finishes a program's calls before its interpreter ends, or cancels them after a Ctrl-C.

Exit hooks run in the reverse order of their registration. This one is registered when `zlb.Grid` is imported, so that
thread pools which the program imports later can still submit calls while they finish.
"""

import sys
import threading
from typing import Protocol

from zlb.private_interfaces import register_at_exit


class _Queue(Protocol):
    """The part of a `CallQueue` that the hook uses."""

    def shutdown(self, wait: bool, cancel_waiting: bool, cancel_running: bool) -> None: ...


live_queues: dict[_Queue, bool] = {}
"""Those that have processes."""
_exiting = threading.Event()
"""Set when the interpreter is about to end."""


def is_exiting() -> bool:
    return _exiting.is_set()


def check_not_exiting() -> None:
    if _exiting.is_set():
        raise RuntimeError("cannot schedule new futures after interpreter shutdown")


def was_interrupted() -> bool:
    """Return whether a Ctrl-C has ended the program."""
    return isinstance(getattr(sys, "last_value", None), KeyboardInterrupt) and not hasattr(sys, "ps1")


def _finish_all() -> None:
    """Before the interpreter ends, finish all calls, or after a Ctrl-C cancel them."""
    _exiting.set()
    interrupted = was_interrupted()
    for queue in list(live_queues):
        queue.shutdown(wait=True, cancel_waiting=interrupted, cancel_running=interrupted)


register_at_exit(_finish_all)  # atexit is too late: threads are gone then
