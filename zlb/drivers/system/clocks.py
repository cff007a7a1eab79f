"""The state of the system clock."""

import ctypes
import sys

TIME_ERROR = 5
"""What ntp_adjtime(2) returns while nothing keeps the clock."""


def is_clock_synchronized() -> bool | None:
    """Return whether NTP keeps the clock, or None if the system does not say."""
    adjust = None if sys.platform == "win32" else getattr(ctypes.CDLL(None), "ntp_adjtime", None)
    return None if adjust is None else bool(adjust(ctypes.create_string_buffer(1024)) != TIME_ERROR)
