"""Lets the peers of a test run share their measured rate. A measurement costs more CPU time than most tests.

As a script, this stands for `python -m`. The peers of the guides and of the comparison of modes each measure their own.
"""

import atexit
import gc
import hashlib
import os
import runpy
import sys
from pathlib import Path

from zlb.core.work import Measured
from zlb.drivers import kernel_threads
from zlb.drivers.benchmark import RateMeasurement

RUN_MODULE = sys.executable, "-P", __file__


class FinishedMeasurement:
    """Stands for a `RateMeasurement` that has reported its outcome."""

    pid = None

    def stop(self):
        pass

    def join(self):
        pass


def measure_once(work, on_done, nice):
    """The rate is stored beside the kernel that its measurement has compiled."""
    key = hashlib.sha256(repr((work, nice, os.environ.get("ZLB_SIMD"))).encode()).hexdigest()
    stored = Path(os.environ["ZLB_KERNEL_DIR"], f"rate-{key}")
    if stored.exists():
        on_done(Measured(float(stored.read_text())))
        return FinishedMeasurement()

    def store(outcome):
        if isinstance(outcome, Measured) and stored.parent.is_dir():
            draft = stored.with_suffix(f".{os.getpid()}")
            draft.write_text(repr(outcome.per_s))
            draft.replace(stored)
        on_done(outcome)

    return RateMeasurement(work, store, nice)


def install():
    """Call this in the peer's process."""
    if os.access(os.environ.get("ZLB_KERNEL_DIR", ""), os.W_OK):  # not under another account
        kernel_threads.RateMeasurement = measure_once


if __name__ == "__main__":
    gc.set_threshold(50_000)  # as the installed command does
    atexit.register(gc.freeze)
    install()
    runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)
