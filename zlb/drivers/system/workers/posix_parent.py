"""Starts, signals and talks to worker processes on Linux and macOS."""

from __future__ import annotations

import contextlib
import os
import select
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence

from zlb.drivers.system.workers import EXITED, READ_BYTES, REPLIES, TICKET_BYTES

assert sys.platform != "win32"

NO_SIGPIPE = int(getattr(socket, "MSG_NOSIGNAL", 0))
"""The program may have restored the default action of SIGPIPE."""


class WorkerProcess:
    """A worker and its descendants. They are killed when this process ends. Only `reap` blocks."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        with contextlib.ExitStack() as theirs, contextlib.ExitStack() as ours:
            self._connection, connection = socket.socketpair()
            ours.enter_context(self._connection).setblocking(False)
            theirs.enter_context(connection).setblocking(True)  # whatever the default timeout is
            lifeline, _ = _open_pipe(theirs, ours)
            self._tickets, self._new_tickets = _open_pipe(ours, ours)
            stdout, stderr = _open_pipe(ours, theirs), _open_pipe(ours, theirs)
            inherited = lifeline, self._tickets, stdout[0], stderr[0]
            mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})  # until the worker has a handler
            theirs.callback(signal.pthread_sigmask, signal.SIG_SETMASK, mask)
            self._process = subprocess.Popen(
                [*command, *map(str, inherited)],
                pass_fds=inherited,
                stdin=connection.fileno(),
                stdout=stdout[1],
                stderr=stderr[1],
                env=environment,
                process_group=0,  # a terminal's Ctrl-C goes to the parent only
            )
            self.pid = self._process.pid
            self.descriptors = self._connection.fileno(), stdout[0], stderr[0], _watch_death(self.pid)
            """By event."""
            ours.callback(os.close, self.descriptors[EXITED])
            self._resources = ours.pop_all()
        self.unsent = bytearray()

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
        except ConnectionError:
            return None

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
    """Lets one thread wait for many processes. After a change, other threads must call `wake`."""

    def __init__(self) -> None:
        self._poller = select.poll()
        self._watched: dict[int, tuple[int, WorkerProcess]] = {}
        self._bell, self._ringer = socket.socketpair()
        self._bell.setblocking(False)
        self._ringer.setblocking(False)
        self._poller.register(self._bell, select.POLLIN)
        self._is_rung = False

    def watch(self, process: WorkerProcess, *events: int) -> None:
        """Report these events. While there is unsent data, REPLIES also means that more can be sent."""
        for event in events:
            self._watched[process.descriptors[event]] = event, process
            writable = select.POLLOUT if event == REPLIES and process.unsent else 0
            self._poller.register(process.descriptors[event], select.POLLIN | writable)

    def ignore(self, process: WorkerProcess, *events: int) -> None:
        for event in events:
            if self._watched.pop(process.descriptors[event], None):
                self._poller.unregister(process.descriptors[event])

    def wait(self, timeout_ms: int | None) -> dict[WorkerProcess, list[int]]:
        ready: dict[WorkerProcess, list[int]] = {}
        for descriptor, _ in self._poller.poll(timeout_ms):
            if watched := self._watched.get(descriptor):
                ready.setdefault(watched[1], []).append(watched[0])
            elif descriptor == self._bell.fileno():
                self._bell.recv(READ_BYTES)
                self._is_rung = False
        return ready

    def wake(self) -> None:
        if not self._is_rung:
            self._is_rung = True
            with contextlib.suppress(OSError):  # closed
                self._ringer.send(b"\0")

    def close(self) -> None:
        self._ringer.close()
        self._bell.close()


def _open_pipe(reader_owner: contextlib.ExitStack, writer_owner: contextlib.ExitStack) -> tuple[int, int]:
    reader, writer = os.pipe()
    reader_owner.callback(os.close, reader)
    writer_owner.callback(os.close, writer)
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
            if sys.platform == "darwin":  # which has no waitid before Python 3.13
                with contextlib.closing(select.kqueue()) as queue:
                    queue.control([select.kevent(pid, select.KQ_FILTER_PROC, fflags=select.KQ_NOTE_EXIT)], 1)
            else:
                os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        os.close(writer)

    threading.Thread(target=wait, name="zlb-death", daemon=True).start()
    return reader
