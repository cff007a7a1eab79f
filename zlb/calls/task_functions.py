"""Calls the function of a named task or a request, and carries its exception to the program as text."""

from __future__ import annotations

import os
import sys
import threading
import traceback
import warnings
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from types import CoroutineType
from typing import TYPE_CHECKING, Any

from zlb.core.grid_errors import JobFailed, RemoteTraceback
from zlb.core.humanize import escape_controls

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop

_OWN_FILES = os.path.dirname(os.path.dirname(__file__)) + os.sep
_this_thread = threading.local()


def call_task(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    """Return the result. All coroutines of a worker run in one event loop, so they can share connections."""
    result = function(*args, **kwargs)
    if not isinstance(result, CoroutineType):
        return result
    return _choose_event_loop().run_until_complete(result)


def note_event_loop() -> None:
    """Call this after importing tasks, which may have opened connections in the thread's current event loop.

    Later would be too late, because a task that calls `asyncio.run` unsets that loop.
    """
    if "asyncio" in sys.modules:
        _choose_event_loop()


def _choose_event_loop() -> AbstractEventLoop:
    """Return the loop of the earlier coroutines, or else the thread's current one, or else a new one."""
    import asyncio  # it is slow to import

    loop = getattr(_this_thread, "loop", None)
    if loop is None:
        with suppress(RuntimeError), warnings.catch_warnings(action="ignore"):  # the thread has none
            loop = asyncio.get_event_loop()
    if loop is None or loop.is_closed() or loop.is_running():  # a module may run it in a thread
        loop = asyncio.new_event_loop()
    _this_thread.loop = loop
    return loop


def describe_failure(error: BaseException, length_max: int) -> tuple[str, str]:
    """Return an exception's type with its message, and its traceback from the first frame that is not zlb's."""
    frames = error.__traceback__
    while frames is not None and frames.tb_frame.f_code.co_filename.startswith(_OWN_FILES):
        frames = frames.tb_next
    described = traceback.TracebackException(type(error), error, frames)  # its `str` never raises
    summary = _make_encodable(f"{type(error).__name__}: {described}")
    trace = _make_encodable("".join(described.format()))
    return summary[:length_max], trace[-length_max:]


def _make_encodable(text: str) -> str:
    return text.encode(errors="backslashreplace").decode()


def make_failure(subject: str, summary: str, trace: str = "") -> JobFailed:
    """Return the exception that a program gets for the two texts of `describe_failure`."""
    failure = JobFailed(f"{subject} raised {escape_controls(summary)}")
    failure.error_type, _, failure.error_message = summary.partition(": ")
    if trace:
        failure.__cause__ = RemoteTraceback(escape_controls(trace))
    return failure
