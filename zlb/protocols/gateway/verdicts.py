"""What the outcome of a request says about its backend."""

from enum import Enum, auto
from functools import cache


class Verdict(Enum):
    """Only `OK` answers measure a backend's speed: an error is usually much faster than real work."""

    OK = auto()
    REFUSED = auto()
    """The request is at fault, unless the backend refuses what others serve, as after a bad deployment."""
    ERROR = auto()
    """The application failed. One broken route does that on every backend, so it is no reason to eject any."""
    FAILED = auto()
    """The backend is unreachable, silent or overloaded, or has aborted its response."""
    INCOMPLETE = auto()
    """The client did not send its whole request, so the backend had nothing to answer."""


@cache
def judge_status(status: int) -> Verdict:
    """Return the verdict on a complete response. Any client can provoke 501 and 505."""
    if status < 400:
        return Verdict.OK
    if status in (502, 503, 504):
        return Verdict.FAILED
    if status in (501, 505):
        return Verdict.REFUSED
    if status == 429 or status >= 500:
        return Verdict.ERROR
    return Verdict.REFUSED
