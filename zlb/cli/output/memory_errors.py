"""Turns the many exceptions that a lack of memory causes into one line."""

import errno
import math
from collections.abc import Iterator
from contextlib import contextmanager

from zlb.core.errors import ExitCode, ZlbError
from zlb.kernels.host import measure_free_address_space

_FAILED_MAPPINGS = "can't start new thread", "failed to map segment"
"""How Python and the dynamic loader report that a thread's stack or a library does not fit."""


@contextmanager
def explain_lack_of_memory(remedy: str) -> Iterator[None]:
    """Raise `ZlbError` instead of an exception that a lack of memory has caused."""
    is_limited = measure_free_address_space() < math.inf
    try:
        yield
    except Exception as error:
        if not _lacks_memory(error, is_limited):
            raise
        advice = "raise the limit of ulimit -v" if is_limited else "free some memory"
        raise ZlbError(f"out of memory. {remedy}, or {advice}", ExitCode.FAILED) from None


def _lacks_memory(error: BaseException, is_limited: bool) -> bool:
    if isinstance(error, MemoryError) or (isinstance(error, OSError) and error.errno == errno.ENOMEM):
        return True
    if is_limited and any(text in str(error) for text in _FAILED_MAPPINGS):
        return True
    cause = error.__cause__ or error.__context__
    return cause is not None and _lacks_memory(cause, is_limited)
