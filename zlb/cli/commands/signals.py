"""How commands end when they are asked to: Ctrl-C, `kill`, or a terminal that is closed."""

from __future__ import annotations

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from zlb.drivers.stop_token import StopToken

AGAIN_S = 0.2
"""A signal that comes sooner after the first belongs to it: timeout(1), and shells whose terminal is closed, send two.
Nobody presses Ctrl-C twice as fast."""


@contextmanager
def stop_on_signals() -> Iterator[StopToken]:
    """Yield a token that SIGINT, SIGTERM and SIGHUP request; a later one raises `KeyboardInterrupt`.

    SIGHUP stays ignored if it was, as under `nohup`. Must be entered in the main thread.
    """
    stop, again_at = StopToken(), 0.0

    def on_signal(number: int, frame: FrameType | None) -> None:
        nonlocal again_at
        if not stop.requested:
            again_at = time.monotonic() + AGAIN_S
            stop.request()
        elif time.monotonic() >= again_at:
            raise KeyboardInterrupt

    numbers = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        numbers.append(signal.SIGHUP)
    former = {number: signal.signal(number, on_signal) for number in numbers}
    try:
        yield stop
    finally:
        for number, handler in former.items():
            signal.signal(number, handler)
