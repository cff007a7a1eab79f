"""The worker's side on Linux and macOS."""

import fcntl
import os
import select
import signal
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from types import FrameType

from zlb.drivers.system.workers import PIPE_BYTES_MAX, TICKET_BYTES

assert sys.platform != "win32"


class ParentLink:
    """The connection to the pool, which arrives as stdin, and the pipes that `arguments` name."""

    def __init__(self, arguments: Sequence[str]) -> None:
        lifeline, self._tickets, self._replies, *output = inherited = list(map(int, arguments))
        for descriptor in inherited:
            os.set_inheritable(descriptor, False)
        for number in (signal.SIGIO, signal.SIGCHLD, signal.SIGTERM):  # the parent may ignore or block them
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        end_with_parent(lifeline)
        requests = os.dup(0)
        with open(os.devnull, "rb") as nothing:
            os.dup2(nothing.fileno(), 0)
        self.read = os.fdopen(requests, "rb", 1 << 16).read
        self._unread = select.poll()
        for descriptor in output:
            self._unread.register(descriptor, select.POLLIN)

    def write(self, data: bytes | memoryview) -> None:
        if len(data) > 2 * PIPE_BYTES_MAX:
            # The end is copied. That fills the pipe, so no lent page is still in it when the next call changes them.
            data = memoryview(data)[_lend_pages(self._replies, data, len(data) - PIPE_BYTES_MAX) :]
        while (written := os.write(self._replies, data)) < len(data):
            data = memoryview(data)[written:]

    def claim_ticket(self) -> int:
        """Return the next ticket, or 0 if the pool has taken all back."""
        try:
            return int.from_bytes(os.read(self._tickets, TICKET_BYTES))
        except BlockingIOError:
            return 0

    def wait_until_output_is_read(self) -> None:
        """Ensure that the pool sees a batch's output before its results."""
        began = time.monotonic()
        while (ready := self._unread.poll(0)) and any(events == select.POLLIN for _, events in ready):
            # there is no event for an empty pipe
            select.select((), (), (), min(time.monotonic() - began, 0.05))

    def handle_interrupts(self, handler: Callable[[int, FrameType | None], None]) -> None:
        signal.signal(signal.SIGINT, handler)


def _lend_pages(pipe: int, data: bytes | memoryview, count: int) -> int:
    """Put up to `count` bytes into a pipe without copying them. Return how many; the caller writes the others."""
    lent = 0
    if sys.platform == "linux":
        with suppress(ImportError, TypeError):  # there is no ctypes, or it cannot locate a read-only view
            import ctypes

            if isinstance(data, bytes):
                address = ctypes.cast(ctypes.c_char_p(data), ctypes.c_void_p).value or 0
            else:
                address = ctypes.addressof(ctypes.c_char.from_buffer(data))
            vmsplice = ctypes.CDLL(None).vmsplice  # it moves less than 2 GiB at once, which fits an int
            while lent < count:
                span = (ctypes.c_size_t * 2)(address + lent, count - lent)
                if (moved := vmsplice(pipe, span, ctypes.c_size_t(1), 0)) <= 0:
                    break
                lent += moved
    return lent


@cache
def identify_machine() -> str:
    """Return a text that is equal in processes of the same user, host and container."""
    parts = [os.uname().nodename, str(os.getuid())]
    with suppress(OSError), open("/proc/sys/kernel/random/boot_id") as file:  # host names are not unique
        parts += file.read().strip(), os.readlink("/proc/self/ns/net")
    return " ".join(parts)


def end_with_parent(lifeline: int) -> None:
    """End this process and its children once nobody holds the other end of the pipe `lifeline`."""
    if sys.platform != "linux":  # SIGIO is ignored by default there

        def watch() -> None:
            os.set_blocking(lifeline, True)
            os.read(lifeline, 1)
            os.killpg(0, signal.SIGKILL)

        threading.Thread(target=watch, name="zlb-lifeline", daemon=True).start()
    else:
        kill_group_on_close(lifeline, os.getpgrp())
    poller = select.poll()
    poller.register(lifeline, 0)
    if poller.poll(0):  # closed before we asked for a signal, so that none comes
        os._exit(0)


def kill_group_on_close(pipe: int, group: int) -> None:
    """Have Linux kill a process group when the other end of an unused pipe is closed, while this end is open."""
    if sys.platform == "linux":
        fcntl.fcntl(pipe, fcntl.F_SETOWN, -group)
        fcntl.fcntl(pipe, fcntl.F_SETSIG, signal.SIGKILL)  # SIGIO would not end a frozen process
        fcntl.fcntl(pipe, fcntl.F_SETFL, fcntl.fcntl(pipe, fcntl.F_GETFL) | os.O_ASYNC)
