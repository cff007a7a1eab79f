"""The pool's side on Windows, with the interface of `posix_parent.py`.

Windows cannot wait for anonymous pipes, write to them without blocking, or signal a process. So the worker rings a
bell after writing, a thread sends the requests, and interrupts travel through a pipe. Threads only wake the pool and
never read for it, which would lose the order of replies and output. A running call's output is found by polling.
"""

import _winapi
import msvcrt
import os
import subprocess
import sys
import threading
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from queue import SimpleQueue

from zlb.drivers.system.workers import READ_BYTES, REPLIES, STDERR, STDOUT, TICKET_BYTES
from zlb.green_threads import make_queue

if sys.platform == "win32":
    from zlb.drivers.system.windows_jobs import KILLED, JobObject
    from zlb.drivers.system.workers.windows_child import OUTPUT_POLL_S, count_available, read_available

assert sys.platform == "win32"

PIPE_BYTES, PIPE_NOWAIT = 1 << 20, 1
STATUS_NAMES = {KILLED: "a kill", 0xC0000005: "an access violation", 0xC00000FD: "a stack overflow"}


class WindowsWorker:
    """A worker and its descendants. They are killed when this process ends. Only `reap` blocks."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str], umask: int = -1) -> None:
        with ExitStack() as theirs, ExitStack() as ours:
            requests = _open_pipe(theirs, ours)
            bell = _open_pipe(ours, theirs)
            tickets, interrupts, replies, stdout, stderr = (_open_pipe(ours, ours) for _ in range(5))
            shared = requests[0], bell[1], tickets[0], interrupts[0], replies[1], stdout[0], stderr[0]
            handles = list(map(msvcrt.get_osfhandle, shared))
            self._tickets = msvcrt.get_osfhandle(tickets[0])
            readers = {REPLIES: replies[0], STDOUT: stdout[0], STDERR: stderr[0]}
            self._pipes = {event: msvcrt.get_osfhandle(reader) for event, reader in readers.items()}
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
            self._their_ends = theirs.pop_all()
            self._resources = ours.pop_all()
        self.pid = self._process.pid
        self.unsent = bytearray()
        self._is_rung = self._has_exited = False
        self.watcher: WindowsEvents | None = None
        """Is woken when there is something to `poll`; None until the pool watches this worker."""
        self._new_tickets = tickets[1]
        self._interrupts = interrupts[1]
        self._last_issued = 0
        self._requests: SimpleQueue[bytearray | None] = make_queue()
        self._threads = [
            threading.Thread(target=self._send, args=(requests[1],), daemon=True),
            threading.Thread(target=self._listen, args=(bell[0],), daemon=True),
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
        count = min(count_available(self._pipes[event]), PIPE_BYTES if self._has_exited else READ_BYTES)
        return _winapi.ReadFile(self._pipes[event], count)[0] if count else b""

    def poll(self, events: set[int]) -> list[int]:
        """Return those of the events that are due."""
        if self._has_exited:
            return sorted(events)
        if not self._is_rung:
            return []
        self._is_rung = False
        if ready := [
            event for event, pipe in self._pipes.items() if event in events and count_available(pipe)
        ]:
            self._is_rung = True  # the pool may not read all of it
        return ready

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

    def freeze(self, is_frozen: bool) -> None:
        import psutil

        with suppress(psutil.Error):  # it has exited
            worker = psutil.Process(self.pid)
            for process in (worker, *worker.children(recursive=True)):
                with suppress(psutil.Error):
                    (process.suspend if is_frozen else process.resume)()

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

    def _listen(self, bell: int) -> None:
        while os.read(bell, READ_BYTES):
            self._ring()

    def _watch(self) -> None:
        while self._process.returncode is None:
            try:
                self._process.wait(OUTPUT_POLL_S)
            except subprocess.TimeoutExpired:
                if any(map(count_available, self._pipes.values())):
                    self._ring()
        self.kill()  # its descendants
        self._their_ends.close()  # which ends `_listen` and a blocked `_send`
        self._has_exited = True
        self._wake_watcher()

    def _ring(self) -> None:
        self._is_rung = True
        self._wake_watcher()

    def _wake_watcher(self) -> None:
        if self.watcher is not None:
            self.watcher.wake()


class WindowsEvents:
    """A selector that lets one thread wait for many processes. After a change, other threads must call `wake`."""

    def __init__(self) -> None:
        self._watched: dict[WindowsWorker, set[int]] = {}
        self._woken = threading.Event()
        self.diverted_descriptor: int | None = None

    def divert(self, process: WindowsWorker) -> None:
        """Replies always arrive through `wait` here."""

    def list_replying(self) -> list[WindowsWorker]:
        return []

    def watch(self, process: WindowsWorker, *events: int) -> None:
        self._watched.setdefault(process, set()).update(events)
        process.watcher = self

    def ignore(self, process: WindowsWorker, *events: int) -> None:
        if remaining := self._watched.get(process, set()).difference(events):
            self._watched[process] = remaining
        else:
            self._watched.pop(process, None)

    def wait(self, timeout_ms: int | None) -> dict[WindowsWorker, list[int]]:
        if ready := self._find_ready():
            return ready
        self._woken.wait(timeout_ms and timeout_ms / 1000)
        self._woken.clear()
        return self._find_ready()

    def wake(self) -> None:
        self._woken.set()

    def close(self) -> None:
        self._watched.clear()

    def _find_ready(self) -> dict[WindowsWorker, list[int]]:
        watched = self._watched.copy().items()
        return {process: ready for process, events in watched if (ready := process.poll(events))}


def _open_pipe(reader_owner: ExitStack, writer_owner: ExitStack) -> tuple[int, int]:
    reader, writer = (
        msvcrt.open_osfhandle(end, os.O_NOINHERIT) for end in _winapi.CreatePipe(None, PIPE_BYTES)
    )
    reader_owner.callback(os.close, reader)
    writer_owner.callback(os.close, writer)
    return reader, writer
