"""Ends a worker so that Python closes its open files, and buffered writes are not lost.

`atexit` handlers do not run. All workers of a peer would run them at once, and one that saves a file could be killed
halfway.
"""

from __future__ import annotations

import atexit
import signal
import sys
import threading
from typing import NoReturn

from zlb.drivers.system.signals import interrupt

THREADS_S = 1.0
"""How long the exit waits for non-daemon threads. The rest of the pool's `EXIT_NS` is for closing files."""


def exit_cleanly() -> NoReturn:
    """Python closes files only once all non-daemon threads have ended, or Ctrl-C has interrupted that wait."""
    atexit._clear()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.unraisablehook = _report_unless_interrupted
    timer = threading.Timer(THREADS_S, interrupt)
    timer.daemon = True
    timer.start()
    atexit.register(timer.cancel)
    # A thread keeps its module's globals, with their files, alive. Python clears those only of modules that remain.
    vars(sys)["zlb_modules"] = list(sys.modules.values())
    sys.exit()


def _report_unless_interrupted(unraisable: sys.UnraisableHookArgs) -> None:
    if unraisable.exc_type is not KeyboardInterrupt:
        sys.__unraisablehook__(unraisable)
