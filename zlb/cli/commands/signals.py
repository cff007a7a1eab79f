"""How commands end when they are asked to: Ctrl-C, `kill`, or a terminal that is closed."""

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager
from types import FrameType

from zlb.drivers.stop_token import StopToken
from zlb.drivers.system.signals import list_drain_signals, list_stop_signals, watch_signals

AGAIN_S = 0.2
"""A signal that comes sooner after the first belongs to it: timeout(1), and shells whose terminal is closed, send two.
Nobody presses Ctrl-C twice as fast."""


@contextmanager
def stop_on_signals() -> Iterator[StopToken]:
    """Yield a token that SIGINT, SIGTERM and SIGHUP request; a later one raises `KeyboardInterrupt`.

    SIGHUP stays ignored if it was, as under `nohup`. Must be entered in the main thread.
    """
    stop, again_at, is_signalled = StopToken(), 0.0, False

    def request_stop() -> None:
        nonlocal is_signalled
        if not stop.requested:
            is_signalled = True
            stop.request()

    def on_signal(number: int, frame: FrameType | None) -> None:
        nonlocal again_at
        request_stop()
        if is_signalled and not again_at:
            # the first one, which the watching thread may have acted on already
            again_at = time.monotonic() + AGAIN_S
        elif time.monotonic() >= again_at:
            raise KeyboardInterrupt

    numbers = list_stop_signals()
    former = {number: signal.signal(number, on_signal) for number in numbers}
    try:
        with watch_signals(numbers, request_stop):
            yield stop
    finally:
        for number, handler in former.items():
            signal.signal(number, handler)


@contextmanager
def drain_on_signal() -> Iterator[StopToken]:
    """Yield a token that SIGUSR1 requests. Must be entered in the main thread."""
    drain = StopToken()
    former = {number: signal.signal(number, lambda *_: drain.request()) for number in list_drain_signals()}
    try:
        yield drain
    finally:
        for number, handler in former.items():
            signal.signal(number, handler)
