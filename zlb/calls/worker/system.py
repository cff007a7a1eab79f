"""Everything in a worker process that depends on the operating system. `worker_process.py` is the parent's side."""

from __future__ import annotations

import fcntl
import os
import select
import signal
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from types import FrameType

TICKET_BYTES = 8


class ParentLink:
    """The connection to the pool, which arrives as stdin, and the pipes that `arguments` name."""

    def __init__(self, arguments: Sequence[str]) -> None:
        lifeline, self._tickets, *output = inherited = list(map(int, arguments))
        for descriptor in inherited:
            os.set_inheritable(descriptor, False)
        for number in (signal.SIGIO, signal.SIGCHLD, signal.SIGTERM):  # the parent may ignore or block them
            signal.signal(number, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        end_with_parent(lifeline)
        self._connection = os.dup(0)
        with open(os.devnull, "rb") as nothing:
            os.dup2(nothing.fileno(), 0)
        self.read = os.fdopen(self._connection, "rb", 1 << 16).read
        self._unread = select.poll()
        for descriptor in output:
            self._unread.register(descriptor, select.POLLIN)

    def write(self, data: bytes | memoryview) -> None:
        while (written := os.write(self._connection, data)) < len(data):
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
            select.select(
                (), (), (), min(time.monotonic() - began, 0.05)
            )  # there is no event for an empty pipe

    def handle_interrupts(self, handler: Callable[[int, FrameType | None], None]) -> None:
        signal.signal(signal.SIGINT, handler)


@cache
def identify_machine() -> str:
    """Return a text that is equal in processes of the same user, host and container."""
    parts = [os.uname().nodename, str(os.getuid())]
    with suppress(OSError), open("/proc/sys/kernel/random/boot_id") as file:  # host names are not unique
        parts += file.read().strip(), os.readlink("/proc/self/ns/net")
    return " ".join(parts)


def lower_priority(nice: int) -> None:
    if nice:
        os.setpriority(os.PRIO_PROCESS, 0, max(nice, os.getpriority(os.PRIO_PROCESS, 0)))


def limit_memory(extra: int) -> None:
    """Allow this process `extra` more bytes than it has now; 0 removes the limit."""
    import resource

    hard = resource.getrlimit(resource.RLIMIT_DATA)[1]
    limit = extra + _read_statm(5) if extra else hard
    resource.setrlimit(
        resource.RLIMIT_DATA, (limit if hard == resource.RLIM_INFINITY else min(limit, hard), hard)
    )


def measure_memory() -> int:
    """Return the resident bytes that this process does not share; 0 if unknown."""
    return _read_statm(1) - _read_statm(2)


def _read_statm(column: int) -> int:
    try:
        with open("/proc/self/statm", "rb") as file:
            return int(file.read().split()[column]) * os.sysconf("SC_PAGE_SIZE")
    except OSError:
        return 0


def is_memory_short() -> bool:
    """Return whether less than a tenth of this machine's memory is available, or that is unknown."""
    try:
        with open("/proc/meminfo", "rb") as file:
            sizes = {line.split()[0]: int(line.split()[1]) for line in file}
        return sizes[b"MemAvailable:"] * 10 < sizes[b"MemTotal:"]
    except (OSError, KeyError):
        return True


def end_with_parent(lifeline: int) -> None:
    """Have the kernel end this process and its children once nobody holds the other end of the pipe `lifeline`."""
    if hasattr(fcntl, "F_SETOWN") and hasattr(os, "O_ASYNC"):
        fcntl.fcntl(lifeline, fcntl.F_SETOWN, -os.getpgrp())
        fcntl.fcntl(lifeline, fcntl.F_SETFL, fcntl.fcntl(lifeline, fcntl.F_GETFL) | os.O_ASYNC)
    poller = select.poll()
    poller.register(lifeline, 0)
    if poller.poll(0):  # closed before we asked for a signal, so that none comes
        os._exit(0)
