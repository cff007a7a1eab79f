"""Starts child processes that run Python functions when they are needed, and replaces them when they die or grow.

This process never unpickles here: batches of calls and their results are bytes. What a child prints, and why it died,
is kept with the batch it was working on.
"""

from __future__ import annotations

import contextlib
import os
import pickle
import select
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections import deque
from collections.abc import Callable

from zlb.calls import task_child
from zlb.calls.call_batch import Batch, Died, NotRun, Returned
from zlb.calls.task_child import END, GROWN, START, Functions
from zlb.drivers.cores import count_cores

KILL_NS = 1_000_000_000
"""A call that was interrupted and goes on for this long is killed with its process."""
INTERRUPT_AGAIN_MS = 50
"""A child that has just been started does not notice the first SIGINT."""
OUTPUT_KEPT = 64 * 1024
"""Bytes of what calls print that are kept with them, the last ones."""
AHEAD_BYTES_MAX = 64 * 1024
"""A batch that waits in a busy child has to fit what the connection buffers, or sending it would wait, too."""
WRITTEN_AT_ONCE_BYTES_MAX = 1 << 20
"""A child takes a millisecond for so much, once it has started."""
CHILDREN_PER_SLOT = 2
"""Children that are kept for each slot, though only one runs calls, so that two programs with modules of their own can
take turns."""
MEMORY_SHARE = 0.5
"""A child that holds more than this part of its share of the memory between batches is replaced if memory is short."""
IDLE_NS = 600 * 1_000_000_000
"""A peer's children end after this time without calls, and free the memory of the lent machine."""
THREAD_VARIABLES = (
    "OMP_NUM_THREADS",
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "BLIS_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "NUMBA_NUM_THREADS",
)
"""Variables that numerical libraries read: n children with n threads each would only be in each other's way."""
CORES_VARIABLE = "ZLB_CORES"
"""The number of cores that a call may use, for grids that are created within calls."""


class _Child:
    """A child process, its connection, and the batches it has, the running one first."""

    def __init__(self, slots: int, nice: int, modules: bytes, program: object) -> None:
        self.modules, self.program = modules, program
        ours, theirs = socket.socketpair()
        life_read, self._lifeline = os.pipe()
        cores = max(1, cores_here() // slots)
        environment = (
            {name: str(cores) for name in THREAD_VARIABLES} | os.environ | {CORES_VARIABLE: str(cores)}
        )
        memory_kept = int(memory_here() / slots * MEMORY_SHARE)
        numbers = theirs.fileno(), life_read, memory_kept, nice
        descriptors, path = [theirs.fileno(), life_read], list(sys.path)
        if modules:
            archive = _open_archive(modules)
            descriptors.append(archive)
            path.insert(0, f"/dev/fd/{archive}")
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})  # until the child has its handler
        try:
            self.process = subprocess.Popen(
                [sys.executable, "-P", task_child.__file__, *map(str, numbers)],
                pass_fds=descriptors,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                env=environment,
                process_group=0,  # a terminal's Ctrl-C is for this process, which then decides
            )
        except OSError:
            ours.close()
            theirs.close()
            for descriptor in (*descriptors[1:], self._lifeline):
                os.close(descriptor)
            raise
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        theirs.close()
        for descriptor in descriptors[1:]:
            os.close(descriptor)
        assert self.process.stdout is not None and self.process.stderr is not None
        self.pipes = {self.process.stdout.fileno(): 1, self.process.stderr.fileno(): 2}
        self.connection = ours
        self.fd = ours.fileno()
        self.death = _watch_death(self.process.pid)
        """Readable once the process has ended."""
        self.batches: deque[Batch] = deque()
        self.kill_at = self.expire_at = 0
        self._functions = Functions()
        self._writer: threading.Thread | None = None
        """The last one that still writes large batches: who sends them, such as a peer's poll loop, has other work."""
        self._received = bytearray()
        setup = pickle.dumps((path, list(sys.argv), sys.getrecursionlimit()))
        ours.sendall(struct.pack("<Q", len(setup)) + setup)

    def send(self, batch: Batch) -> None:
        """Send a batch. If the child has died, that is noticed when its answers are read."""
        is_known = batch.function_id in self._functions
        self._functions.use(batch.function_id)
        function = b"" if is_known else batch.function
        sizes = [len(buffer) for buffer in batch.buffers]
        head = START.pack(batch.function_id, batch.memory, len(function), len(batch.calls), len(sizes))
        head += struct.pack(f"<{len(sizes)}Q", *sizes)
        self.batches.append(batch)
        if len(self.batches) == 1:
            self._start_clock()
        parts = [head, function, batch.calls, *batch.buffers]
        if self._writer is None and sum(map(len, parts)) <= WRITTEN_AT_ONCE_BYTES_MAX:
            self._write([b"".join(parts)])
        else:
            self._writer = threading.Thread(target=self._write, args=(parts, self._writer), daemon=True)
            self._writer.start()

    def finish_writing(self) -> None:
        """Wait until everything is sent."""
        if (writer := self._writer) is not None:
            writer.join()

    def _write(self, parts: list[bytes], former: threading.Thread | None = None) -> None:
        if former is not None:
            former.join()
        with contextlib.suppress(OSError):
            for part in parts:
                self.connection.sendall(part)
        if self._writer is threading.current_thread():
            self._writer = None

    def take_first(self) -> Batch:
        """Remove the finished batch; the next one runs now."""
        batch = self.batches.popleft()
        self.kill_at = self.expire_at = 0
        if self.batches:
            self._start_clock()
        return batch

    def _start_clock(self) -> None:
        timeout_ns = self.batches[0].timeout_ns
        self.expire_at = time.monotonic_ns() + timeout_ns if timeout_ns else 0

    def receive(self) -> list[tuple[int, int, bytes]] | None:
        """Return the answers that are complete, as flags, time and results; None if the child has closed."""
        try:
            data = self.connection.recv(1 << 18, socket.MSG_DONTWAIT)
        except BlockingIOError:
            return []
        except OSError:
            data = b""
        if not data:
            return None
        self._received += data
        answers = []
        while len(self._received) >= END.size:
            flags, spent, size = END.unpack_from(self._received)
            if len(self._received) < END.size + size:
                break
            answers.append((flags, spent, bytes(self._received[END.size : END.size + size])))
            del self._received[: END.size + size]
        return answers

    def interrupt(self) -> None:
        """Interrupt the running call. May be repeated."""
        self.kill_at = self.kill_at or time.monotonic_ns() + KILL_NS
        self.signal(signal.SIGINT)

    def signal(self, number: int) -> None:
        """Send a signal to the child and the processes it has started."""
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.process.pid, number)

    def end(self) -> tuple[str, int]:
        """Close the connection, and wait for the end of the process. Return how it ended, and its peak memory."""
        self.connection.close()
        _, status, usage = os.wait4(self.process.pid, 0)
        self.process.returncode = code = os.waitstatus_to_exitcode(status)
        for pipe in (self.process.stdout, self.process.stderr):
            assert pipe is not None
            pipe.close()
        os.close(self._lifeline)
        os.close(self.death)
        how = signal.Signals(-code).name if code < 0 else f"exit status {code}"
        return how, usage.ru_maxrss * (1 if sys.platform == "darwin" else 1024)


class TaskProcesses:
    """Runs the batches of `feed` in up to `slots` child processes.

    `feed(ahead)` returns the next batch or None; with `ahead` only one that may wait in a busy child.
    `on_output(stream, data)` gets what calls print, stream 1 or 2. Both are called by several threads, `feed` by one
    at a time. Children stand back behind other processes by `nice`, and end when idle for `idle_ns` (0: never).
    They are replaced when `see_program` returns something else, as after a change of imported modules.
    """

    def __init__(
        self,
        slots: int,
        feed: Callable[[bool], Batch | None],
        on_output: Callable[[int, bytes], None],
        nice: int = 0,
        see_program: Callable[[], object] = tuple,
        idle_ns: int = 0,
    ) -> None:
        self._nice, self._see_program, self._idle_ns = nice, see_program, idle_ns
        self.slots, self._feed, self._on_output = slots, feed, on_output
        self._lock = threading.RLock()
        self._put_off: Batch | None = None
        """A batch that is too large to wait in a busy child."""
        self._children: dict[int, _Child] = {}
        self._poller = select.poll()
        self._bell, self._ringer = os.pipe()
        os.set_blocking(self._ringer, False)
        self._poller.register(self._bell, select.POLLIN)
        self._closing = False
        self._thread = threading.Thread(target=self._watch, name="zlb-tasks", daemon=True)
        self._thread.start()

    def kick(self) -> None:
        """Distribute the batches of `feed`: to idle children first, then to new ones, then to busy ones."""
        while refused := self._distribute():
            batch, error = refused
            batch.end(NotRun(f"no process could be started: {error.strerror}"))

    def _distribute(self) -> tuple[Batch, OSError] | None:
        """Give out batches until there is no more room, or one needs a child that could not be started: return that."""
        with self._lock:
            if self._closing:
                return None
            program = self._see_program()
            idle = [child for child in self._children.values() if not child.batches]
            for old in idle:
                if old.program != program:
                    old.signal(signal.SIGKILL)
            while len(self._children) - len(idle) < self.slots:
                batch, self._put_off = self._put_off or self._feed(False), None
                if batch is None:
                    return None
                wanted = batch.modules, program
                child = next((child for child in idle if (child.modules, child.program) == wanted), None)
                if child is not None:
                    idle.remove(child)
                elif len(self._children) < CHILDREN_PER_SLOT * self.slots:
                    try:
                        child = self._start_child(*wanted)
                    except OSError as error:
                        if len(idle) == len(self._children):
                            return batch, error
                        self._put_off = batch  # until another one has ended
                        return None
                else:  # one with other modules makes room; once it has ended, we are called again
                    idle[0].signal(signal.SIGKILL)
                    self._put_off = batch
                    return None
                child.send(batch)
                if batch.timeout_ns:
                    self._ring()
            for child in self._children.values():
                has_room = len(child.batches) == 1 and child.batches[0].is_short and not child.kill_at
                if has_room and child.program == program and self._put_off is None:
                    batch = self._feed(True)
                    if batch is None:
                        return None
                    if batch.size > AHEAD_BYTES_MAX:
                        self._put_off = batch
                    else:
                        child.send(batch)
        return None

    def stop(self, batch: Batch) -> None:
        """Interrupt a batch, and kill its process a second later. `Batch.end` is called in any case."""
        with self._lock:
            batch.stopped = True
            has_begun = self._put_off is not batch
            if not has_begun:
                self._put_off = None
            for child in self._children.values():
                if child.batches and child.batches[0] is batch:
                    child.interrupt()
                    self._ring()
        if not has_begun:
            batch.end(Returned(b"", 0, interrupted=True))

    def pids(self) -> list[int]:
        """Return the ids of all child processes."""
        with self._lock:
            return [child.process.pid for child in self._children.values()]

    def close(self, kill: bool = False) -> None:
        """End all children and wait for that. With `kill`, running batches are interrupted."""
        with self._lock:
            is_first, self._closing = not self._closing, True
            for child in list(self._children.values()):
                if kill:
                    child.signal(signal.SIGKILL)
                elif is_first:
                    child.finish_writing()
                    child.connection.shutdown(socket.SHUT_WR)
            self._ring()
        if threading.current_thread() is not self._thread:
            self._thread.join()

    def _start_child(self, modules: bytes, program: object) -> _Child:
        child = _Child(self.slots, self._nice, modules, program)
        self._children[child.fd] = child
        for fd in (child.fd, child.death, *child.pipes):
            self._poller.register(fd, select.POLLIN)
        self._ring()
        return child

    def _ring(self) -> None:
        """Wake the thread, if it still runs."""
        with contextlib.suppress(BlockingIOError):
            if self._ringer >= 0:
                os.write(self._ringer, b"\0")

    def _watch(self) -> None:
        while not self._closing or self._children:
            ready = self._wait()
            for fd in ready:  # what was printed before a result comes before it
                if fd not in self._children:
                    self._read_output(fd)
            for fd in ready:
                if fd in self._children:
                    self._read_answers(self._children[fd])
            self._enforce_limits()
        with self._lock:
            os.close(self._bell)
            os.close(self._ringer)
            self._ringer = -1

    def _wait(self) -> list[int]:
        wait_ms = None
        for child in list(self._children.values()):
            if child.kill_at:
                wait_ms = INTERRUPT_AGAIN_MS
            elif child.expire_at:
                left_ms = max(0, -(-(child.expire_at - time.monotonic_ns()) // 1_000_000))
                wait_ms = left_ms if wait_ms is None else min(wait_ms, left_ms)
        return [fd for fd, _ in self._poller.poll(wait_ms)]

    def _enforce_limits(self) -> None:
        """Interrupt calls that take too long, repeat that, and kill those that go on."""
        with self._lock:
            for child in list(self._children.values()):
                if child.kill_at and time.monotonic_ns() > child.kill_at:
                    child.signal(signal.SIGKILL)
                elif child.kill_at and len(child.batches) == 1:  # else the next one might be hit
                    child.interrupt()
                elif child.expire_at and not child.kill_at and time.monotonic_ns() >= child.expire_at:
                    if not child.batches:
                        self._end_idle(child)
                        continue
                    child.batches[0].expired = child.batches[0].stopped = True
                    child.interrupt()

    def _read_output(self, fd: int) -> None:
        if fd == self._bell:
            os.read(fd, 4096)
            return
        with self._lock:
            if dead := next((one for one in self._children.values() if one.death == fd), None):
                self._poller.unregister(fd)
                # a process that it has left behind may keep the other end open
                with contextlib.suppress(OSError):
                    dead.connection.shutdown(socket.SHUT_RDWR)
                return
            child = next((one for one in self._children.values() if fd in one.pipes), None)
            data = os.read(fd, 1 << 16) if child else b""
            if not data:
                with contextlib.suppress(KeyError):
                    self._poller.unregister(fd)
                return
            assert child is not None
            if child.batches:
                output = child.batches[0].output
                output += data
                del output[:-OUTPUT_KEPT]
            stream = child.pipes[fd]
        self._on_output(stream, data)

    def _read_answers(self, child: _Child) -> None:
        answers = child.receive()
        if answers is None:
            self._report_death(child)
            return
        ended = []
        with self._lock:
            for flags, spent, results in answers:
                batch = child.take_first()
                ended.append((batch, Returned(results, spent, bool(flags & task_child.INTERRUPTED))))
                if child.batches and child.batches[0].stopped:
                    child.interrupt()
                if flags & GROWN and not child.batches:
                    self._end_idle(child)
                elif self._idle_ns and not child.batches:
                    child.expire_at = time.monotonic_ns() + self._idle_ns
        for batch, outcome in ended:
            batch.end(outcome)
        self.kick()

    def _end_idle(self, child: _Child) -> None:
        """End an idle child."""
        self._forget(child)
        child.end()

    def _forget(self, child: _Child) -> None:
        del self._children[child.fd]
        for fd in (child.fd, child.death, *child.pipes):
            with contextlib.suppress(KeyError, ValueError):
                self._poller.unregister(fd)

    def _report_death(self, child: _Child) -> None:
        """Tell the owners of a dead child's batches how it died."""
        for fd in child.pipes:
            os.set_blocking(fd, False)
            with contextlib.suppress(BlockingIOError, KeyError):
                self._read_output(fd)
        with self._lock:
            self._forget(child)
            child.signal(signal.SIGKILL)  # it has closed its end, whatever else it may be doing
            how, peak_bytes = child.end()
        for number, batch in enumerate(child.batches):
            batch.end(Died(how, peak_bytes, number == 0, memory_here()))
        self.kick()


def _open_archive(modules: bytes) -> int:
    """Return the descriptor of an unnamed file with that content."""
    with tempfile.TemporaryFile() as file:
        file.write(modules)
        file.flush()
        return os.dup(file.fileno())


def _watch_death(pid: int) -> int:
    """Return a descriptor that becomes readable when that process ends.

    macOS has no pidfd, and neither has Python as conda-forge builds it.
    """
    if hasattr(os, "pidfd_open"):
        with contextlib.suppress(OSError):
            return os.pidfd_open(pid)
    reader, writer = os.pipe()

    def wait() -> None:
        with contextlib.suppress(ChildProcessError):
            os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
        os.close(writer)

    threading.Thread(target=wait, name="zlb-death", daemon=True).start()
    return reader


def cores_here() -> int:
    """Return how many cores this process, or the call that it is part of, may use."""
    if given := os.environ.get(CORES_VARIABLE, ""):
        return int(given)
    return count_cores()


def memory_here() -> int:
    """Return the bytes of memory of this machine."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")
