"""Starts, signals and talks to worker processes on Linux and macOS."""

import contextlib
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from typing import Any

from zlb.drivers.system.orphan_guard import guard_variables
from zlb.drivers.system.wakeup import Wakeup
from zlb.drivers.system.workers import EXITED, READ_BYTES, REPLIES, TICKET_BYTES
from zlb.green_threads import (
    close_descriptor,
    find_popen,
    make_poll,
    start_real_thread,
)

if sys.platform == "linux":
    from zlb.drivers.system.workers.posix_child import kill_group_on_close

assert sys.platform != "win32"

NO_SIGPIPE = int(getattr(socket, "MSG_NOSIGNAL", 0))
"""The program may have restored the default action of SIGPIPE."""


class WorkerProcess:
    """A worker and its descendants. They are killed when this process ends. Only `reap` blocks."""

    is_confined = False
    """A sandbox ends its processes by itself, and its launcher must outlive the worker to report how that ended."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str], umask: int = -1) -> None:
        with contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:
            self._connection, connection = socket.socketpair()
            ours.enter_context(self._connection).setblocking(False)
            theirs.enter_context(connection)
            os.set_blocking(connection.fileno(), True)  # whatever the default timeout is, and under gevent
            lifeline, own_lifeline = _open_pipe(theirs, ours)
            self._tickets, self._new_tickets = _open_pipe(ours, ours)
            stdout = _open_pipe(ours, theirs)
            stderr = _open_pipe(ours, theirs)
            replies = _open_pipe(ours, theirs)  # reading them from the socket would wake the idle worker
            inherited = lifeline, self._tickets, replies[1], stdout[0], stderr[0]
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})  # until the worker has a handler
            theirs.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
            self._process = self._spawn(
                command,
                inherited,
                environment,
                stdin=connection.fileno(),
                stdout=stdout[1],
                stderr=stderr[1],
                umask=umask,
            )
            self.pid = self._process.pid
            if sys.platform == "linux" and not self.is_confined:
                # The worker watches its end, but whoever kills this process may kill the worker first.
                with contextlib.suppress(ProcessLookupError):  # it has exited, and the program has reaped it
                    kill_group_on_close(own_lifeline, self.pid)
            self.descriptors = replies[0], stdout[0], stderr[0], _watch_death(self.pid)
            """By event."""
            self.requests = self._connection.fileno()
            ours.callback(close_descriptor, self.descriptors[EXITED])
            self._resources = ours.pop_all()
        self.unsent = bytearray()

    def _spawn(
        self, command: Sequence[str], inherited: Sequence[int], environment: Mapping[str, str], **streams: Any
    ) -> subprocess.Popen[bytes]:
        """Start it as the leader of a process group, so a terminal's Ctrl-C goes to the parent only."""
        arguments = [*command, *map(str, inherited)]
        environment = {**environment, **guard_variables}
        return find_popen()(arguments, pass_fds=inherited, env=environment, process_group=0, **streams)

    def flush(self) -> None:
        """Send as much of `unsent` as the connection takes."""
        try:
            del self.unsent[: self._connection.send(self.unsent, NO_SIGPIPE)]
        except BlockingIOError:
            pass
        except ConnectionError:  # EXITED follows
            self.unsent.clear()

    def read(self, event: int) -> bytes | None:
        """Return available replies or output; None at the end of the stream."""
        try:
            return os.read(self.descriptors[event], READ_BYTES) or None
        except BlockingIOError:
            return b""

    def issue_tickets(self, tickets: list[int]) -> None:
        os.write(self._new_tickets, b"".join([ticket.to_bytes(TICKET_BYTES) for ticket in tickets]))

    def revoke_tickets(self) -> int:
        """Take back the tickets that the worker has not claimed, and return their number."""
        try:
            return len(os.read(self._tickets, READ_BYTES)) // TICKET_BYTES
        except BlockingIOError:
            return 0

    def interrupt(self) -> None:
        self._signal(signal.SIGINT)

    def kill(self) -> None:
        self._signal(signal.SIGKILL)

    def freeze(self, is_frozen: bool) -> None:
        self._signal(signal.SIGSTOP if is_frozen else signal.SIGCONT)

    def reap(self) -> tuple[str, int]:
        """Release an exited process. Return how it ended, and its peak memory in bytes."""
        self.kill()  # its descendants
        self._resources.close()
        try:
            _, status, usage = os.wait4(self.pid, 0)
        except ChildProcessError:  # the program ignores SIGCHLD, or reaps children itself
            self._process.returncode = 0
            return "an unknown cause", 0
        self._process.returncode = code = os.waitstatus_to_exitcode(status)
        names = {-number: number.name for number in signal.Signals}
        return names.get(code, f"exit status {code}"), usage.ru_maxrss * (
            1 if sys.platform == "darwin" else 1024
        )

    def _signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.pid, number)


class ProcessEvents:
    """A selector that lets one thread wait for many processes. After a change, other threads must call `wake`."""

    def __init__(self) -> None:
        self._poller = make_poll()
        self._watched: dict[int, tuple[int, WorkerProcess]] = {}
        self._wakeup = Wakeup()
        self.wake = self._wakeup.ring
        self._poller.register(self._wakeup.descriptor, select.POLLIN)
        self._diverted: dict[int, WorkerProcess] = {}
        self.diverted_descriptor: int | None = None
        """Readable while `list_replying` is not empty. None on systems where `divert` does nothing."""
        if sys.platform == "linux" and hasattr(select, "epoll"):  # gevent removes it
            self._replies = select.epoll()
            self.diverted_descriptor = self._replies.fileno()

    def divert(self, process: WorkerProcess) -> None:
        """Report its replies through `list_replying` instead of `wait`. Call this before `watch`."""
        if sys.platform == "linux" and self.diverted_descriptor is not None:
            self._replies.register(process.descriptors[REPLIES], select.EPOLLIN)
            self._diverted[process.descriptors[REPLIES]] = process

    def list_replying(self) -> list[WorkerProcess]:
        if sys.platform == "linux" and self._diverted:
            return [
                self._diverted[descriptor] for descriptor, _ in self._replies.poll(0, len(self._diverted))
            ]
        return []

    def watch(self, process: WorkerProcess, *events: int) -> None:
        """Report these events. While there is unsent data, REPLIES also means that more can be sent."""
        for event in events:
            self._register(process.descriptors[event], select.POLLIN, event, process)
        if process.unsent and REPLIES in events:
            self._register(process.requests, select.POLLOUT, REPLIES, process)
        elif not process.unsent:
            self._unregister(process.requests)

    def ignore(self, process: WorkerProcess, *events: int) -> None:
        for event in events:
            self._unregister(process.descriptors[event])
        if REPLIES in events:
            self._unregister(process.requests)

    def _register(self, descriptor: int, mask: int, event: int, process: WorkerProcess) -> None:
        if descriptor not in self._watched and descriptor not in self._diverted:
            self._watched[descriptor] = event, process
            self._poller.register(descriptor, mask)

    def _unregister(self, descriptor: int) -> None:
        if self._watched.pop(descriptor, None):
            self._poller.unregister(descriptor)
        elif sys.platform == "linux" and descriptor in self._diverted:
            del self._diverted[descriptor]
            self._replies.unregister(descriptor)

    def wait(self, timeout_ms: int | None) -> dict[WorkerProcess, list[int]]:
        ready: dict[WorkerProcess, list[int]] = {}
        for descriptor, _ in self._poller.poll(timeout_ms):
            if watched := self._watched.get(descriptor):
                ready.setdefault(watched[1], []).append(watched[0])
            elif descriptor == self._wakeup.descriptor:
                self._wakeup.answer()
        return ready

    def close(self) -> None:
        self._wakeup.close()
        if sys.platform == "linux" and self.diverted_descriptor is not None:
            self._replies.close()


def _open_pipe(reader_owner: contextlib.ExitStack, writer_owner: contextlib.ExitStack) -> tuple[int, int]:
    reader, writer = os.pipe()
    reader_owner.callback(close_descriptor, reader)
    writer_owner.callback(close_descriptor, writer)
    os.set_blocking(reader, False)
    return reader, writer


def _watch_death(pid: int) -> int:
    """Return a descriptor that becomes readable when that process ends.

    macOS has no pidfd, and neither has Python as conda-forge builds it.
    """
    if sys.platform == "linux" and hasattr(os, "pidfd_open"):
        with contextlib.suppress(OSError):
            return os.pidfd_open(pid)
    reader, writer = os.pipe()

    def wait() -> None:
        with contextlib.suppress(ChildProcessError, ProcessLookupError):
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        close_descriptor(writer)

    start_real_thread(wait, "zlb-death")
    return reader
