"""Calls the function of a named task or a request, and carries its exception to the program as text."""

import os
import threading
import traceback
from collections.abc import Callable, Mapping, Sequence
from types import CoroutineType
from typing import Any

from zlb.core.grid_errors import JobFailed, RemoteTraceback
from zlb.core.humanize import escape_controls

_OWN_FILES = os.path.dirname(os.path.dirname(__file__)) + os.sep
_this_thread = threading.local()


def call_task(function: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
    """Return the result. All coroutines of a worker run in one event loop, so they can share connections."""
    result = function(*args, **kwargs)
    if not isinstance(result, CoroutineType):
        return result
    # Not the loop of the task's module: that may be run in a thread later, as blocking clients do.
    if not hasattr(_this_thread, "loop"):
        import asyncio  # it is slow to import

        _this_thread.loop = asyncio.new_event_loop()
    return _this_thread.loop.run_until_complete(result)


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
