"""The worker's side on Linux and macOS."""

from __future__ import annotations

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

from zlb.drivers.system.workers import TICKET_BYTES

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
