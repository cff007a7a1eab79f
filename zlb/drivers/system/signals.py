"""Notices requests to stop, whatever the main thread is waiting for.

Python runs signal handlers in the main thread, between two bytecodes. If that thread sleeps in poll or on a lock, it
wakes only when the signal interrupts that very call. POSIX may deliver the signal to any thread, and Windows always
uses a new one. The wakeup descriptor is written in every case, so `watch_signals` has a thread read it.
"""

import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager

WAITS_IGNORE_CTRL_C = sys.platform == "win32"
SLICE_S = 0.1
CTRL_CLOSE_EVENT = 2
CLOSE_GRACE_S = 5
"""Windows allows this long after the console is closed, but only while the handler has not returned."""


def list_stop_signals() -> list[signal.Signals]:
    """Return the signals of Ctrl-C, `kill`, and a hang-up (unless that is ignored) or Ctrl-Break."""
    numbers = [signal.SIGINT, signal.SIGTERM]
    if sys.platform == "win32":
        numbers.append(signal.SIGBREAK)
    elif signal.getsignal(signal.SIGHUP) not in (signal.SIG_IGN, _ignore):
        numbers.append(signal.SIGHUP)
    return numbers


def list_drain_signals() -> list[signal.Signals]:
    """Return the signals that let a peer finish its calls before it exits. Windows has no free one."""
    if sys.platform == "win32":
        return []
    return [signal.SIGUSR1]


@contextmanager
def watch_signals(numbers: Collection[int], on_signal: Callable[[], None]) -> Iterator[None]:
    """Call `on_signal` from another thread as soon as one of these signals arrives, in addition to its Python handler.

    Must be entered in the main thread.
    """
    import socket

    def watch() -> None:
        with receiver:
            while received := receiver.recv(1):
                if received[0] in numbers:
                    on_signal()

    receiver, sender = socket.socketpair()
    with sender, _watch_console(on_signal):
        sender.setblocking(False)
        threading.Thread(target=watch, name="signals", daemon=True).start()
        former = signal.set_wakeup_fd(sender.fileno(), warn_on_full_buffer=False)
        try:
            yield
        finally:
            signal.set_wakeup_fd(former)


@contextmanager
def _watch_console(on_close: Callable[[], None]) -> Iterator[None]:
    """Treat a closed console window on Windows like a hang-up."""
    if sys.platform == "win32":
        _close_callbacks.append(on_close)
        win32.check(win32.SetConsoleCtrlHandler(_console_handler, True))
        try:
            yield
        finally:
            _close_callbacks.remove(on_close)  # removing the handler would wait for it to return
    else:
        yield


if sys.platform == "win32":
    from zlb.drivers.system import win32

    _close_callbacks: list[Callable[[], None]] = []

    def _on_console_event(event: int) -> bool:
        if event >= CTRL_CLOSE_EVENT and _close_callbacks:  # or logoff, or shutdown
            _close_callbacks[-1]()
            time.sleep(CLOSE_GRACE_S)
        return False

    _console_handler = win32.HandlerRoutine(_on_console_event)


def ignore_hangup_without_terminal() -> None:
    """Without a terminal, SIGHUP comes from a service manager and asks for a reload, not for an exit."""
    if sys.platform != "win32":
        try:
            os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NOCTTY))
        except OSError:
            signal.signal(signal.SIGHUP, signal.SIG_IGN)


@contextmanager
def outlive_terminal() -> Iterator[bool]:
    """Meanwhile SIGHUP does nothing. Yield False on Windows, which ends all processes of a console that is closed.

    It installs a handler, because the commands that this process starts would inherit `SIG_IGN`.
    """
    if sys.platform == "win32":
        yield False
    else:
        former = signal.signal(signal.SIGHUP, _ignore)
        try:
            yield True
        finally:
            signal.signal(signal.SIGHUP, former)


def _ignore(*_: object) -> None:
    pass


def wait_interruptibly(wait: Callable[[float | None], bool], timeout_s: float | None = None) -> bool:
    """Return `wait(timeout_s)`, such as `Event.wait`. Ctrl-C cannot interrupt it on Windows, so it is sliced there."""
    if _is_deaf():
        deadline = time.monotonic() + (float("inf") if timeout_s is None else timeout_s)
        while (left_s := deadline - time.monotonic()) > SLICE_S:
            if wait(SLICE_S):
                return True
        timeout_s = max(0.0, left_s)
    return wait(timeout_s)


def limit_wait(timeout_s: float | None = None) -> float | None:
    """Like `limit_poll`, for a wait whose caller checks its condition and deadline again."""
    if not _is_deaf():
        return timeout_s
    return SLICE_S if timeout_s is None else min(timeout_s, SLICE_S)


def limit_poll(wait_ms: int) -> int:
    """Shorten a poll of the main thread on Windows, where `KeyboardInterrupt` is raised only after it."""
    if _is_deaf():
        return min(wait_ms, round(SLICE_S * 1000))
    return wait_ms


def _is_deaf() -> bool:
    return WAITS_IGNORE_CTRL_C and threading.current_thread() is threading.main_thread()


def interrupt() -> None:
    """Send SIGINT to the main thread, as Ctrl-C does."""
    if sys.platform == "win32":
        signal.raise_signal(signal.SIGINT)
    else:
        main = threading.main_thread().ident
        assert main is not None
        signal.pthread_kill(main, signal.SIGINT)


def around_suspension(before: Callable[[], None], after: Callable[[], None]) -> None:
    """Call `before` when Ctrl-Z suspends this process, and `after` when it continues. Windows has no job control."""
    if sys.platform != "win32":

        def suspend(*_: object) -> None:
            before()
            signal.raise_signal(signal.SIGSTOP)
            after()

        signal.signal(signal.SIGTSTP, suspend)
