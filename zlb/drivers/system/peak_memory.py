"""Measures the peak resident memory of one batch of calls, in its worker."""

import os
import sys
from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from subprocess import Popen

RUSAGE_BYTES = 1 if sys.platform == "darwin" else 1024
RESET_PEAK = b"5"
"""For `/proc/PID/clear_refs`."""


class PeakMeter:
    """Measures from its creation on.

    The system keeps only the peak of a process's life. Linux can reset it. Elsewhere it is known only if it has risen.
    """

    def __init__(self) -> None:
        self.command_peak = 0
        """Of the largest process of a command. It is at least what the worker had when it started the command."""
        is_reset = False
        if sys.platform == "linux":
            with suppress(OSError), open("/proc/self/clear_refs", "wb", buffering=0) as file:
                is_reset = file.write(RESET_PEAK) > 0
        self._own_before = 0 if is_reset else _read_own_peak()
        self._children_before = _read_children_peak()

    def wait(self, process: Popen[bytes]) -> int:
        """Like `process.wait`, and note the command's peak."""
        if sys.platform != "win32" and process.returncode is None:
            _, status, usage = os.wait4(process.pid, 0)
            process.returncode = os.waitstatus_to_exitcode(status)
            self.command_peak = max(self.command_peak, usage.ru_maxrss * RUSAGE_BYTES)
        return process.wait()

    def read(self) -> int:
        """Return the bytes of the largest process: this one, or a child that has ended. 0 means unknown."""
        own = _read_own_peak()
        if own <= self._own_before:
            return 0
        children = _read_children_peak()
        return max(own, children if children > self._children_before else 0)


def _read_own_peak() -> int:
    if sys.platform == "win32":
        return 0
    import resource

    own = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * RUSAGE_BYTES
    if sys.platform == "linux":  # there the figure above includes the process that has started this one
        with suppress(OSError), open("/proc/self/status", "rb", buffering=0) as file:
            value = file.read().partition(b"\nVmHWM:")[2].partition(b"kB")[0]
            own = 1024 * int(value or 0)
    return own


def _read_children_peak() -> int:
    """Return the peak of the largest child that this process has waited for."""
    if sys.platform == "win32":
        return 0
    import resource

    return resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss * RUSAGE_BYTES
