"""Holds back the results of calls whose child process was ended by SIGTERM from outside.

Slurm's `scancel`, systemd and a shutdown send that signal to all processes of a job, in no fixed order. A call that
does not check its child's exit code then returns half a result, just before its peer stops. So the worker waits before
it answers. If the signal was meant for the peer too, the worker ends meanwhile, and the calls run again elsewhere.
"""

import os
import signal
import sys
import time
from collections.abc import Callable
from functools import wraps
from typing import Any

HOLD_S = 1.0
_TERMINATED = (-signal.SIGTERM, 128 + signal.SIGTERM)
"""A shell reports the signal of its child in the second way."""


class TerminatedChildren:
    """Observes how the children of this process end. Python has no hook for that, so it wraps functions of `os`."""

    def __init__(self) -> None:
        self._has_terminated = False
        self._has_signalled = False
        """Whether the running batch has sent a signal itself, as `Popen.terminate` does."""

    def install(self) -> None:
        if sys.platform != "win32":
            _observe("waitpid", lambda result: self._note_status(result[1]))
            _observe("system", self._note_status)
            _observe("kill", self._note_signal)
            _observe("killpg", self._note_signal)

    def _note_status(self, status: int) -> None:
        if sys.platform != "win32" and status >= 0 and (os.WIFEXITED(status) or os.WIFSIGNALED(status)):
            self._has_terminated |= os.waitstatus_to_exitcode(status) in _TERMINATED

    def _note_signal(self, _result: None) -> None:
        self._has_signalled = True

    def hold(self) -> None:
        """Call this after each batch."""
        is_suspect = self._has_terminated and not self._has_signalled
        self._has_terminated = self._has_signalled = False
        if is_suspect:
            time.sleep(HOLD_S)


class _Observed:
    """A function of `os` that passes its results to `note`. Like a built-in one, it does not become a method."""

    def __init__(self, function: Callable[..., Any], note: Callable[[Any], None]) -> None:
        wraps(function)(self)
        self._function = function
        self._note = note

    def __call__(self, *arguments: object, **keywords: object) -> Any:
        result = self._function(*arguments, **keywords)
        self._note(result)
        return result

    def __reduce__(self) -> tuple[object, ...]:
        from pkgutil import resolve_name

        return resolve_name, (f"os:{self._function.__name__}",)


def _observe(name: str, note: Callable[[Any], None]) -> None:
    setattr(os, name, _Observed(getattr(os, name), note))
