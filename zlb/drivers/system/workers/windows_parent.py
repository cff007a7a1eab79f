"""The pool's side on Windows, with the interface of `posix_parent.py`.

Windows can neither poll pipes nor signal a process. So threads move requests and replies, and interrupts travel
through a pipe. Output stays in its pipes until the pool reads it, which is how the worker knows that it was read. The
pool looks for output periodically, and whenever the worker sends an empty reply.
"""

from __future__ import annotations

import _winapi
import msvcrt
import os
import subprocess
import sys
import threading
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from queue import SimpleQueue

from zlb.drivers.system.windows_jobs import KILLED, JobObject
from zlb.drivers.system.workers import EXITED, READ_BYTES, REPLIES, STDERR, STDOUT, TICKET_BYTES
from zlb.drivers.system.workers.windows_child import SIZE_BYTES, count_available, read_available

assert sys.platform == "win32"

PIPE_BYTES, PIPE_NOWAIT = 1 << 20, 1
OUTPUT_POLL_S = 0.05
STATUS_NAMES = {KILLED: "a kill", 0xC0000005: "an access violation", 0xC00000FD: "a stack overflow"}


class WindowsWorker:
    """A worker and its descendants. They are killed when this process ends. Only `reap` blocks."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        with ExitStack() as theirs, ExitStack() as ours:
            requests, replies = _open_pipe(theirs, ours), _open_pipe(ours, theirs)
            tickets, interrupts, stdout, stderr = (_open_pipe(ours, ours) for _ in range(4))
            shared = requests[0], replies[1], tickets[0], interrupts[0], stdout[0], stderr[0]
            handles = list(map(msvcrt.get_osfhandle, shared))
            self._tickets, self._output = handles[2], {STDOUT: handles[4], STDERR: handles[5]}
            _winapi.SetNamedPipeHandleState(self._tickets, PIPE_NOWAIT, None, None)
            self._job = JobObject()
            ours.callback(self._job.close)
            self._process = self._job.start(
                [*command, *map(str, (os.getpid(), *handles))],
                subprocess.CREATE_NEW_PROCESS_GROUP,  # Ctrl-C goes to the parent only
                stdin=subprocess.DEVNULL,
                stdout=stdout[1],
                stderr=stderr[1],
                env=environment,
            )
            self._their_ends, self._resources = theirs.pop_all(), ours.pop_all()
        self.pid = self._process.pid
        self.unsent = bytearray()
        self.pending: set[int] = set()
        """Events that have not been handled."""
        self.notify: Callable[[], None] = lambda: None
        self._new_tickets, self._interrupts, self._last_issued = tickets[1], interrupts[1], 0
        self._requests: SimpleQueue[bytearray | None] = SimpleQueue()
        self._replies: deque[bytes] = deque()
        self._threads = [
            threading.Thread(target=self._send, args=(requests[1],), daemon=True),
            threading.Thread(target=self._receive, args=(replies[0],), daemon=True),
            threading.Thread(target=self._watch, daemon=True),
        ]
        for thread in self._threads:
            thread.start()

    def flush(self) -> None:
        if self.unsent:
            self._requests.put(self.unsent)
            self.unsent = bytearray()

    def read(self, event: int) -> bytes | None:
        """Return available replies or output."""
        self.pending.discard(event)
        if event == REPLIES:
            return b"".join([self._replies.popleft() for _ in range(len(self._replies))])
        count = min(
            count_available(self._output[event]), PIPE_BYTES if EXITED in self.pending else READ_BYTES
        )
        data = _winapi.ReadFile(self._output[event], count)[0] if count else b""
        self._look_for_output()
        return data

    def issue_tickets(self, tickets: list[int]) -> None:
        os.write(self._new_tickets, b"".join([ticket.to_bytes(TICKET_BYTES) for ticket in tickets]))
        self._last_issued = tickets[-1]

    def revoke_tickets(self) -> int:
        """Take back the tickets that the worker has not claimed, and return their number."""
        return len(read_available(self._tickets, READ_BYTES)) // TICKET_BYTES

    def interrupt(self) -> None:
        os.write(self._interrupts, self._last_issued.to_bytes(TICKET_BYTES))

    def kill(self) -> None:
        self._job.kill()

    def reap(self) -> tuple[str, int]:
        """Release an exited process. Return how it ended, and its peak memory in bytes."""
        self._requests.put(None)
        for thread in self._threads:
            thread.join()
        with self._resources:
            code = self._process.wait()
            number = f"{code:#x}" if code > 0xFFFF else code
            return STATUS_NAMES.get(code, f"exit status {number}"), self._job.peak_memory()

    def _send(self, pipe: int) -> None:
        with suppress(OSError), open(pipe, "wb", closefd=False) as requests:  # after an error, EXITED follows
            while (data := self._requests.get()) is not None:
                requests.write(data)
                requests.flush()

    def _receive(self, pipe: int) -> None:
        with open(pipe, "rb", closefd=False) as replies:
            while header := replies.read(SIZE_BYTES):
                if data := replies.read(int.from_bytes(header)):
                    self._replies.append(data)
                    self._report(REPLIES)
                else:
                    self._look_for_output()
        self._report(EXITED)

    def _watch(self) -> None:
        while self._process.returncode is None:
            try:
                self._process.wait(OUTPUT_POLL_S)
            except subprocess.TimeoutExpired:
                self._look_for_output()
        self.kill()  # its descendants
        self._their_ends.close()  # which ends `_receive` and a blocked `_send`

    def _look_for_output(self) -> None:
        for stream, pipe in self._output.items():
            if count_available(pipe):
                self._report(stream)

    def _report(self, event: int) -> None:
        self.pending.add(event)
        self.notify()


class WindowsEvents:
    """Lets one thread wait for many processes. After a change, other threads must call `wake`."""

    def __init__(self) -> None:
        self._watched: dict[WindowsWorker, set[int]] = {}
        self._woken = threading.Event()

    def watch(self, process: WindowsWorker, *events: int) -> None:
        self._watched.setdefault(process, set()).update(events)
        process.notify = self.wake

    def ignore(self, process: WindowsWorker, *events: int) -> None:
        if remaining := self._watched.get(process, set()).difference(events):
            self._watched[process] = remaining
        else:
            self._watched.pop(process, None)

    def wait(self, timeout_ms: int | None) -> dict[WindowsWorker, list[int]]:
        if not self._find_ready():
            self._woken.wait(timeout_ms and timeout_ms / 1000)
        self._woken.clear()
        return self._find_ready()

    def wake(self) -> None:
        self._woken.set()

    def close(self) -> None:
        self._watched.clear()

    def _find_ready(self) -> dict[WindowsWorker, list[int]]:
        watched = self._watched.copy().items()
        return {process: ready for process, events in watched if (ready := sorted(events & process.pending))}


def _open_pipe(reader_owner: ExitStack, writer_owner: ExitStack) -> tuple[int, int]:
    reader, writer = (
        msvcrt.open_osfhandle(end, os.O_NOINHERIT) for end in _winapi.CreatePipe(None, PIPE_BYTES)
    )
    reader_owner.callback(os.close, reader)
    writer_owner.callback(os.close, writer)
    return reader, writer
