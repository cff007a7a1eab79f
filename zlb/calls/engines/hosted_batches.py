"""Runs calls and commands on an engine's worker as a peer does: in a worker process of zlb.

A thread of Dask cannot be interrupted, and shares its modules and working directory with the other threads and with
later programs. So the cluster's task only hands its batch to a `LocalRunner` and waits. That gives variables, timeouts,
cancellation and files the same meaning as without an engine. An idle runner is kept for a moment, because starting one
costs more than a short call. It cannot wait for the end of its run, as a worker does not learn that the submitter has
gone.
"""

import socket
import sys
import sysconfig
import threading
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import NamedTuple

from msgspec.structs import replace

from zlb.calls.engines.engine_worker import is_task_abandoned, is_worker_closing, name_worker
from zlb.calls.engines.stored_files import FileCourier, Lacking, StoredName, pin_stored
from zlb.calls.engines.stored_objects import LackingObjects, NamedParts, read_parts
from zlb.calls.packing.call_batch import NO_PROGRAM, Batch, BatchEnd, Program, Returned
from zlb.calls.packing.pickled_calls import PackedArguments, PackedFunction
from zlb.calls.runners.local_runner import LocalRunner
from zlb.core import humanize, limits
from zlb.core.capacity import Needs
from zlb.drivers.system.orphan_guard import start_guard
from zlb.green_threads import make_queue
from zlb.store.blobs import Blob
from zlb.wire.call_batches import PEER_LEFT, Died, NotRun, RunSetup

IDLE_S = 3.0
CANCEL_CHECK_S = 0.1
NAMED_PACKAGES_MAX = 8
WORKER_LEFT = Died(f"{PEER_LEFT} (a worker of the engine)")
"""The batch ran in another process, so it is no more to blame than when a peer vanishes."""

Warnings = list[tuple[str, str]]
"""The topic and the text of each."""
Content = bytes | StoredName
FlatCalls = tuple[bytes, bytes, tuple[bytes, ...]]
"""See `Batch.flatten`."""


class HostedBatch(NamedTuple):
    """A `Batch` with contents in place of its blobs. `run` is unique to the submitter's runner.

    Its fields, and those of `HostedEnd`, are fixed, because a program's own client may lead to another release.
    """

    run: str
    setup: RunSetup
    blobs: dict[int, Content]
    function_key: int
    calls: FlatCalls
    files: list[Content]
    memory: int
    timeout_ns: int

    @classmethod
    def pack(cls, run: str, batch: Batch, calls: FlatCalls, courier: FileCourier | None) -> HostedBatch:
        """Without a courier, it carries all files. Raise `OSError`."""
        blobs = {
            number: courier.name_common(blob) if courier else blob.to_bytes()
            for number, blob in batch.program.blobs.items()
        }
        files = [courier.name_own(blob) if courier else blob.to_bytes() for blob in batch.files]
        limits = batch.memory, batch.timeout_ns
        return cls(run, batch.program.setup, blobs, batch.function.key, calls, files, *limits)


class HostedEnd(NamedTuple):
    """The end of a batch, as an engine's worker returns it."""

    end: BatchEnd
    expired: bool
    where: str
    container: bytes = b""
    """The results, if they are a pickle with its buffers or files, which only a blob can stand for."""

    def unpack(self) -> BatchEnd:
        if self.container and isinstance(self.end, Returned):
            return self.end._replace(results=Blob(memoryview(bytearray(self.container))))
        return self.end


class HostedReply(NamedTuple):
    """The end of a batch, with what the submitter shows."""

    ended: HostedEnd
    output: list[tuple[int, bytes]]
    """What the calls have printed, by stream and in order."""
    warnings: Warnings


_idle: dict[str, list[_Host]] = {}
"""By `HostedBatch.run`."""
_idle_lock = threading.Lock()


def run_hosted(
    packed: HostedBatch, parts: NamedParts | None = None
) -> HostedReply | Lacking | LackingObjects:
    """Run in a task of the cluster. `parts` replace the function and the buffers in `packed.calls`."""
    if parts:
        found = read_parts(parts)
        if isinstance(found, LackingObjects):
            return found
        function, buffers = found
        packed = packed._replace(calls=(function, packed.calls[1], buffers))
    start_guard()
    with _idle_lock:
        idle = _idle.get(packed.run)
        host = idle.pop() if idle else _Host(packed.run)
    try:
        reply = host.run(packed)
    except BaseException:  # Ray cancels a task with `KeyboardInterrupt`
        host.close()
        raise
    host.rest()
    return reply


class _Host:
    """One slot for the batches of one run. One task at a time uses it, and its runner's thread adds the output."""

    def __init__(self, run: str) -> None:
        self._run = run
        self._setup: RunSetup | None = None
        """As the submitter has sent it for `_program`."""
        self._program = NO_PROGRAM
        self._waiting: deque[Batch] = deque()
        self._output: deque[tuple[int, bytes]] = deque()
        self._output_bytes = 0
        self._warnings: Warnings = []
        self._runner = LocalRunner(1, self._take, self._keep_output, is_at_home=False)
        self.close = self._runner.close
        self._timer: threading.Timer | None = None

    def run(self, packed: HostedBatch) -> HostedReply | Lacking:
        if self._timer:
            self._timer.cancel()
        if why := self._runner.explain_misfit(Needs(0, packed.memory)):
            return self._reply(NotRun(why), False)
        lacking: list[bytes] = []
        self._update_program(packed, lacking)
        files = tuple(_open_contents(packed.files, lacking))
        if lacking:
            return Lacking(name_worker(), lacking)

        ends: SimpleQueue[BatchEnd] = make_queue()
        function, tail, buffers = packed.calls
        batch = Batch(
            self._program,
            PackedFunction(packed.function_key, (Blob(function),)),
            PackedArguments((), tail, tuple(map(Blob, buffers))),
            lambda _, end: ends.put(end),
            packed.memory,
            packed.timeout_ns,
        )
        batch.files = files
        self._waiting.append(batch)
        self._runner.kick()
        end = self._await_end(batch, ends)
        if self._has_overflowed():
            most = humanize.size(limits.RUN_BACKLOG_BYTES_MAX)
            end = Died(f"printing more than {most} on an engine: write that text to a file")
        return self._reply(end, batch.expired)

    def _update_program(self, packed: HostedBatch, lacking: list[bytes]) -> None:
        """Unchanged blobs stay the same objects, so that the worker process keeps its copy of the project."""
        if packed.setup == self._setup:
            return
        known = self._program.blobs
        new = {number: content for number, content in packed.blobs.items() if number not in known}
        opened = _open_contents(new.values(), lacking)
        if lacking:
            return
        blobs = {number: known[number] for number in packed.blobs.keys() & known.keys()}
        blobs.update(zip(new, opened, strict=True))
        if self._setup is None and (difference := _compare_packages(packed.setup)):
            self._warnings.append(("engine packages", difference))
        self._setup = packed.setup
        self._program = Program(replace(packed.setup, requirements="", package_origin=None), blobs)

    def _await_end(self, batch: Batch, ends: SimpleQueue[BatchEnd]) -> BatchEnd:
        is_abandoned = False
        while True:
            with suppress(Empty):
                end = ends.get(timeout=CANCEL_CHECK_S)
                return WORKER_LEFT if is_abandoned else end
            if is_task_abandoned():
                is_abandoned = True
                batch.may_clean_up = not is_worker_closing()  # a trap would run beside the repetition
                self._runner.stop(batch)
            elif self._has_overflowed():
                self._runner.stop(batch)

    def _keep_output(self, stream: int, data: bytes) -> None:
        """A call may print without end, and its text waits in the memory of the engine's worker."""
        if not self._has_overflowed():
            self._output.append((stream, data))
            self._output_bytes += len(data)

    def _has_overflowed(self) -> bool:
        return self._output_bytes > limits.RUN_BACKLOG_BYTES_MAX

    def _reply(self, end: BatchEnd, expired: bool) -> HostedReply:
        container = b""
        if isinstance(end, Returned) and isinstance(end.results, Blob):
            container = end.results.to_bytes()
            end = end._replace(results=b"")
        output = [self._output.popleft() for _ in range(len(self._output))]
        self._output_bytes = 0
        warnings, self._warnings = self._warnings, []
        return HostedReply(HostedEnd(end, expired, socket.gethostname(), container), output, warnings)

    def rest(self) -> None:
        with _idle_lock:
            _idle.setdefault(self._run, []).append(self)
            self._timer = threading.Timer(IDLE_S, self._close_if_idle)
            self._timer.daemon = True
            self._timer.start()

    def _close_if_idle(self) -> None:
        with _idle_lock:
            if self not in (idle := _idle.get(self._run, [])):
                return
            idle.remove(self)
            if not idle:
                del _idle[self._run]
        self.close()
        self._program = (
            NO_PROGRAM  # its runner refers to it, so its pins would wait for the garbage collector
        )

    def _take(self, ahead_ns: int) -> Batch | None:
        return self._waiting.popleft() if self._waiting and not ahead_ns else None


def _open_contents(contents: Iterable[Content], lacking: list[bytes]) -> list[Blob]:
    """Add the digests that the store does not have to `lacking`."""
    blobs = []
    for content in contents:
        if isinstance(content, bytes):
            blobs.append(Blob(content))
        elif blob := pin_stored(content):
            blobs.append(blob)
        else:
            lacking.append(content[0])
    return blobs


def _compare_packages(setup: RunSetup) -> str:
    """Return how the cluster's Python differs from the virtual environment of commands. Calls compare their imports."""
    if not (setup.package_origin and setup.package_origin.python):
        return ""
    from zlb.software.packages.installed import list_lacking, select_sites

    pins = list_lacking(select_sites(map(str, sys.path)), setup.requirements.splitlines())
    names = [pin.partition(" ; ")[0] for pin in pins]
    if setup.package_origin.python != sysconfig.get_python_version():
        names.insert(0, f"Python {setup.package_origin.python}")
    if not names:
        return ""
    missing = humanize.list_some(names, NAMED_PACKAGES_MAX)
    return f"your virtual environment has {missing}, which the cluster lacks: install there what the commands need"
