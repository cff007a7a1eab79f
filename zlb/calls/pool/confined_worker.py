"""A worker process in a sandbox. It is untrusted: its calls can write anything to the pipes that it has inherited.

So each reply is checked before `WorkerHandle` sees it, and a worker that breaks the protocol is killed. No file is
shared for writing. Large inputs are hard links in the run's own directory, which is mounted read-only. Large results
follow their reply in the pipe, and the peer writes them to a file of its own.

That costs a copy, but the peer never opens or removes a path that untrusted code could have replaced by a link.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Protocol

from zlb.calls.exchange import messages
from zlb.calls.exchange.host_variables import LABELS_VARIABLE, PACKAGES_VARIABLE, SEED_VARIABLE
from zlb.calls.exchange.messages import END, REPLY, ReplyKind
from zlb.calls.packing.call_batch import Batch, Returned
from zlb.calls.packing.resources import WORKER_VARIABLES
from zlb.calls.pool.worker_handle import WorkerHandle
from zlb.core import limits
from zlb.drivers.system.priorities import lower_autogroup, lower_group_priority
from zlb.drivers.system.process_usage import list_processes, measure_processes
from zlb.drivers.system.sandbox import usage
from zlb.drivers.system.sandbox.bubblewrap import Sandbox
from zlb.drivers.system.sandbox.mounts import INPUTS, SCRATCH, list_python_paths
from zlb.drivers.system.sandbox.pipes import FileFromPipe
from zlb.drivers.system.workers import PIPE_BYTES_MAX, READ_BYTES, REPLIES
from zlb.store.blobs import Blob
from zlb.store.buffers import BUFFER_BYTES_MIN, Source
from zlb.wire.call_batches import Died, RunSetup

READS_MAX = 32
"""Per turn, so that an endless reply cannot hold the peer's thread. It is more than a pipe holds."""
LAUNCHERS = 2
"""bwrap's processes: one outside, and init."""
SIGNAL_STATUSES = {f"exit status {128 + number}": number.name for number in signal.Signals}
"""bwrap reports a fatal signal as a shell does."""


class _BrokenProtocol(Exception):
    pass


class SharedLimits(Protocol):
    """What a worker needs of the `Confinement` that started it."""

    sandbox: Sandbox

    def create_blob(self, size: int) -> Blob: ...

    def describe_memory_excess(self) -> str: ...

    def forget(self, worker: ConfinedWorker) -> None: ...


class ConfinedWorker(WorkerHandle):
    """`needed` are the paths of the run's environment. The other arguments are those of `WorkerHandle`."""

    is_confined = True

    def __init__(
        self,
        confinement: SharedLimits,
        needed: Sequence[str],
        python: str,
        setup: RunSetup,
        scratch: str,
        slots: int,
        cores: int,
        nice: int,
        variables: Mapping[str, str],
    ) -> None:
        self._confinement, self._needed, self._inputs = confinement, needed, scratch
        self._began = time.monotonic_ns()
        self._takes_files = bool(setup.settings)
        self._processes: list[int] = []
        """As of the last poll."""
        self._interpreter = 0
        """Kept once it is ready, because `--max-cpu` makes the pool ask twenty times a second."""
        self._peak = 0
        self._abort_cause = ""
        self._result: Blob | None = None
        """The large result that is arriving. Meanwhile its reply waits in `_decoder`."""
        self._result_offset = 0
        self._result_file: FileFromPipe | None = None
        """Set while a result arrives that is worth bypassing `_unchecked`."""
        self._unchecked = bytearray()
        self._reply_writer = -1
        """Kept open, because the end of the replies would get bwrap killed before it reports how the worker ended."""
        self._nice = nice
        sandbox = confinement.sandbox
        self._cgroup: Path | None = None
        if sandbox.cgroup:
            self._cgroup = sandbox.cgroup.add_worker(sandbox.limits.processes + LAUNCHERS, nice)
        try:
            super().__init__(python, setup, f"{SCRATCH}/zlb", slots, cores, nice, variables)
        except BaseException:
            self._leave_cgroup()
            raise
        lower_group_priority(self.pid, nice)

    def abort(self, cause: str) -> None:
        """Kill it, and ignore its further replies. Its batches end "by `cause`"."""
        self._abort_cause, self.is_retired = self._abort_cause or cause, True
        self.kill()

    # -- the process

    def _spawn(
        self, command: Sequence[str], inherited: Sequence[int], environment: Mapping[str, str], **streams: Any
    ) -> subprocess.Popen[bytes]:
        sandbox = self._confinement.sandbox
        with ExitStack() as stack:
            own = [_reopen(stack, descriptor) for descriptor in inherited]
            line, descriptors = stack.enter_context(
                sandbox.confine(
                    [*command, *map(str, own)],
                    [*list_python_paths(), *self._needed],
                    self._inputs,
                    self._cgroup,
                )
            )
            passed = *WORKER_VARIABLES, SEED_VARIABLE, PACKAGES_VARIABLE, LABELS_VARIABLE
            variables = {name: environment[name] for name in passed if name in environment}
            process = subprocess.Popen(
                line,
                pass_fds=[*own, *descriptors],
                env=sandbox.make_environment(command[0], variables),
                start_new_session=True,
                **streams,
            )
        if sys.platform == "linux":
            os.set_blocking(self._new_tickets, False)
            self._reply_writer = os.dup(next(filter(os.get_blocking, inherited)))
        return process

    def find_interpreter(self) -> int:
        pid = (
            self._interpreter or list_processes(self.pid)[0][: LAUNCHERS + 1][-1]
        )  # a launcher if it has exited
        if self.is_ready:
            self._interpreter = pid
        return pid

    def count_threads(self) -> int:
        """Begin a poll, which `measure_memory` completes."""
        self._processes, threads = list_processes(self.pid)
        return threads - LAUNCHERS

    def measure_memory(self, is_exact: bool) -> int:
        """Return the bytes of its processes, its files, and the requests that it has not read."""
        inside = self._processes[LAUNCHERS:]  # init has children only once the mounts are complete
        files = usage.measure_scratch(self._processes[1]) if inside else 0
        used = measure_processes(inside, is_exact) + files + len(self.unsent)
        self._peak = max(self._peak, used)
        return used

    def lower_sessions(self) -> bool:
        """Lower its session, and those that calls have begun. Return False if the kernel wants that repeated."""
        return not self._nice or all(lower_autogroup(pid, self._nice) for pid in self._processes)

    def reap(self) -> tuple[str, int]:
        self._confinement.forget(self)
        self._close_result_file()
        how, peak = super().reap()
        if self._leave_cgroup():
            self._abort_cause = self._abort_cause or self._confinement.describe_memory_excess()
        os.close(self._reply_writer)
        self._result = None
        return self._abort_cause or SIGNAL_STATUSES.get(how, how), max(peak, self._peak)

    def _leave_cgroup(self) -> bool:
        """Return whether the kernel has killed it for lack of memory."""
        parent = self._confinement.sandbox.cgroup
        return bool(parent and self._cgroup and parent.remove_worker(self._cgroup))

    def remove_files(self, ticket: int) -> None:
        """Its files have vanished with the sandbox."""

    # -- requests

    def issue_tickets(self, tickets: list[int]) -> None:
        try:
            super().issue_tickets(tickets)
        except BlockingIOError:
            self.abort("breaking the worker protocol: it does not take its tickets")

    def revoke_tickets(self) -> int:
        return min(super().revoke_tickets(), len(self.batches))

    def _to_source(self, blob: Blob) -> Source:
        return (
            blob.to_source() if blob.size < BUFFER_BYTES_MIN else f"{INPUTS}/{blob.link_into(self._inputs)}"
        )

    # -- replies

    def read_replies(self, on_end: Callable[[Batch, Returned | Died], None]) -> bool:
        try:
            for _ in range(READS_MAX):
                if self._result_file and not self._abort_cause:
                    self._result_offset += self._result_file.receive(self._result_offset)
                    if not self._check_next():
                        break
                    self._end_answered(on_end)
                if self._abort_cause or (data := self.read(REPLIES)) is None:
                    return False
                self._unchecked += data
                while self._check_next():
                    self._end_answered(on_end)
                if self._result and not self._result_file and self._result.size > PIPE_BYTES_MAX:
                    self._open_result_file(self._result)
                elif len(data) < READ_BYTES:
                    break
        except _BrokenProtocol as error:
            self.abort(f"breaking the worker protocol: {error}")
        except OSError as error:
            self.abort(f"a result that could not be stored: {error}")
        return not self._abort_cause

    def _check_next(self) -> bool:
        """Move one reply to `_decoder`. Return whether it is complete."""
        unchecked = self._unchecked
        if self._result is None:
            if len(unchecked) < REPLY.size:
                return False
            kind, flags, busy_ns, size, done, failed, error_size = REPLY.unpack_from(unchecked)
            self._check_reply(kind, flags, size)
            end = REPLY.size + error_size + (0 if flags & messages.IN_FILE else size)
            if len(unchecked) < end:
                return False
            busy_ns = min(busy_ns, time.monotonic_ns() - self._began)
            self._decoder.received += REPLY.pack(kind, flags, busy_ns, size, done, failed, error_size)
            self._decoder.received += unchecked[REPLY.size : end]
            del unchecked[:end]
            if not flags & messages.IN_FILE:
                return True
            self._result, self._result_offset = self._confinement.create_blob(size), 0
        if piece := unchecked[: self._result.size - self._result_offset]:
            self._result.write(self._result_offset, memoryview(piece))
            self._result_offset += len(piece)
            del unchecked[: len(piece)]
        if not self.batches:  # it has forged a ticket, so that its batch was taken back
            raise _BrokenProtocol("a result without a request")
        return self._result_offset == self._result.size

    def _check_reply(self, kind: int, flags: int, size: int) -> None:
        if kind != END and (flags or kind not in ReplyKind.ALL):
            raise _BrokenProtocol(f"a reply of kind {kind} with the flags {flags}")
        if not self.batches and kind != ReplyKind.READY:
            raise _BrokenProtocol("a reply without a request")
        if not flags & messages.IN_FILE:
            most = limits.SANDBOX_REPLY_BYTES_MAX
            if self.serves_requests:  # with room for the errors of results that did not fit
                most = limits.REQUEST_BATCH_BYTES_MAX + limits.REQUEST_BYTES_MAX
            if size > most:
                raise _BrokenProtocol(f"a reply of {size:,} bytes")
        elif not (self._takes_files and 0 < size <= self._confinement.sandbox.limits.memory):
            raise _BrokenProtocol(f"a result of {size:,} bytes")

    def _take_result(self, batch: Batch, size: int) -> Blob:
        result, self._result = self._result, None
        assert result is not None
        self._close_result_file()
        return result

    def _add_separate_files(self, container: Blob) -> Blob:
        """It has come through the pipe whole."""
        return container

    def _open_result_file(self, result: Blob) -> None:
        if sys.platform == "linux":
            self._result_file = FileFromPipe(self.descriptors[REPLIES], str(result.to_source()), result.size)

    def _close_result_file(self) -> None:
        if self._result_file:
            self._result_file.close()
            self._result_file = None


def _reopen(stack: ExitStack, descriptor: int) -> int:
    """Open a pipe again. Copies of a descriptor share their flags, so the worker could make our reads block."""
    if sys.platform == "linux" and not os.get_blocking(descriptor):  # a reading end
        descriptor = os.open(f"/proc/self/fd/{descriptor}", os.O_RDONLY | os.O_NONBLOCK)
        stack.callback(os.close, descriptor)
    return descriptor
