"""Ends a worker as Python ends a program: `atexit` handlers run, and open files are flushed."""

from __future__ import annotations

import atexit
import signal
import sys
import threading
from typing import NoReturn

from zlb.drivers.system.signals import interrupt

THREADS_S = 1.0
"""How long the exit waits for non-daemon threads. The rest of the pool's `EXIT_NS` is for the handlers."""


def exit_cleanly() -> NoReturn:
    """Python runs the handlers only once all non-daemon threads have ended, or Ctrl-C has interrupted that wait."""
    signal.signal(signal.SIGINT, signal.default_int_handler)
    timer = threading.Timer(THREADS_S, interrupt)
    timer.daemon = True
    timer.start()
    atexit.register(timer.cancel)  # the last handler runs first
    # A thread keeps its module's globals, with their files, alive. Python clears those only of modules that remain.
    vars(sys)["zlb_modules"] = list(sys.modules.values())
    sys.exit()
