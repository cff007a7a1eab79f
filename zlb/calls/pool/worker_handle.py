"""The pool's view of one worker process: its batches, and the requests and replies of `worker/loop.py`.

A worker answers in order, so `batches` is a queue whose head is running. A request that is already in the pipe cannot
be unsent. Each therefore has a ticket, which the worker must take before it starts the batch, and which `take_back` can
take first. So a batch either starts here or moves to another worker, never both.

A handle has no thread and no lock: the pool's lock guards it.
"""

import codecs
import itertools
import os
import shutil
import signal
import sys
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from types import MappingProxyType
from typing import TYPE_CHECKING

from zlb.calls.exchange import messages
from zlb.calls.exchange.messages import END, REPLY, ReplyKind
from zlb.calls.packing.call_batch import Batch, Program, Returned
from zlb.calls.pool.helper_processes import kill_helpers
from zlb.calls.pool.memory_samples import MemorySamples
from zlb.calls.pool.memory_watch import POLL_NS_MIN, MemoryWatch
from zlb.calls.pool.worker_launch import EarlyWorker, plan_launch
from zlb.core.limits import MS, WORKER_QUEUE_MAX
from zlb.core.timers import NEVER
from zlb.drivers.step_thread import StepThread
from zlb.drivers.system.memory import memory_here
from zlb.drivers.system.process_trees import find_descendants
from zlb.drivers.system.workers import READ_BYTES, REPLIES, STDERR, STDOUT
from zlb.drivers.system.workers.parent import WorkerProcess
from zlb.store.blobs import Blob
from zlb.store.buffers import SEPARATE_BYTES, remove_container
from zlb.wire.call_batches import FILES_CLEANED, DeclineReason, Died, RunSetup, decode_variables
from zlb.workspace.directory.leftovers import remove_leftovers
from zlb.workspace.inputs.file_blobs import FileBlob

if TYPE_CHECKING:
    from psutil import Process

    from zlb.calls.pool.submitter_environment import SubmitterEnvironment

MEMORY_SHARE = 0.5
"""A worker that keeps more than this part of its share of the memory is replaced when memory is short."""
LEAD_NS = 20 * MS
"""Work that waits in a busy worker. It lasts while replies gather, or while the pool's thread waits for the GIL."""
GATHERED_MIN = 2
"""Waiting for fewer replies would save nothing."""
SAMPLED_NS_MIN = 100 * MS
"""Sampling the memory of a shorter batch would take about as long as running it."""
OVERDUE_NS = 20 * MS

_tickets = itertools.count(1)


_Reply = tuple[int, int, int, int, int, int, str, bytes]
"""The first six fields of `REPLY`, the error and the data. It is a plain tuple because each batch has one."""


class _PipeDecoder:
    """Cuts what arrives from a worker into whole replies, and its output into whole characters."""

    def __init__(self) -> None:
        self.received = bytearray()
        """The replies that were read and not taken yet. The last one may be incomplete."""
        self.ending_bytes = REPLY.size
        """The size of the latest reply that has ended a batch."""
        self._text_decoders = {
            stream: codecs.getincrementaldecoder("utf-8")("surrogateescape") for stream in (STDOUT, STDERR)
        }

    def take_reply(self) -> _Reply | None:
        """Return None if the next one is incomplete."""
        received = self.received
        if len(received) < REPLY.size:
            return None
        kind, flags, busy_ns, size, done, failed, error_size = REPLY.unpack_from(received)
        start = REPLY.size + error_size
        end = start + (0 if flags & messages.IN_FILE else size)
        if len(received) < end:
            return None
        error = received[REPLY.size : start].decode(errors="ignore") if error_size else ""
        data = bytes(received[start:end])
        del received[:end]
        if kind == END:
            self.ending_bytes = end
        return kind, flags, busy_ns, size, done, failed, error, data

    def align_output(self, stream: int, data: bytes) -> bytes:
        """Hold back the start of a UTF-8 character until its end has arrived."""
        return self._text_decoders[stream].decode(data).encode(errors="surrogateescape")


class _BatchMemory:
    """The memory of a worker's running batch: its peak, and its limit."""

    def __init__(self) -> None:
        self.watch: MemoryWatch | None = None
        """Set while a batch with a memory limit is running, once the worker has said that it applies."""
        self._samples: MemorySamples | None = None
        """What the pool has seen from outside. None until the batch has run for `SAMPLED_NS_MIN`."""
        self._peak_bytes = 0
        """Known when the worker reports it, just before the batch ends."""

    def sample(self, now: int, thread: StepThread, pid: int, workers: int) -> None:
        self._samples = self._samples or MemorySamples()
        self._samples.request(now, thread, pid, workers)

    def note_peak(self, command_kib: int, worker_kib: int) -> None:
        """Take the worker's report. The samples complete only a figure for the worker itself."""
        self._peak_bytes = 1024 * (command_kib or worker_kib)
        if worker_kib and not command_kib and self._samples:
            self._peak_bytes = max(self._peak_bytes, self._samples.peak_bytes)

    def end_batch(self) -> int:
        """Return its peak in bytes, and start afresh for the next one."""
        peak_bytes = self._peak_bytes
        self._peak_bytes = 0
        self._samples = None
        self.watch = None
        return peak_bytes


class _CallProcesses:
    """The processes that a worker's calls have started. They must be found while it lives, and die with it."""

    def __init__(self, worker_pid: int) -> None:
        self._worker_pid = worker_pid
        self._kill_noted: Callable[[], None] | None = None
        """Kills the processes that its call had when it was first told to stop."""
        self.helpers: frozenset[Process] = frozenset()
        """Those that `kill_helpers` has killed. They may hold memory of a GPU for a while longer."""

    def note(self) -> None:
        self._kill_noted = self._kill_noted or find_descendants(self._worker_pid)

    def kill_noted(self) -> None:
        if self._kill_noted:
            self._kill_noted()

    def kill_helpers(self) -> None:
        self.helpers |= kill_helpers(self._worker_pid)


class WorkerHandle(WorkerProcess):
    """A worker process. Large results arrive as files in `scratch`.

    It takes over the process of `early`, if that suits. See `plan_launch` for the other arguments. Whichever thread
    holds the pool's lock may use the fields: the pool's own, or one that submits, stops or collects batches.
    """

    is_confined = False
    serves_requests = False
    """That of its group. The pool sets it."""
    gpus = 0
    devices: tuple[str, ...] = ()
    """Those of all its batches, because a process cannot move to other GPUs."""

    def __init__(
        self,
        python: str,
        setup: RunSetup,
        scratch: str,
        slots: int,
        cores: int,
        nice: int,
        variables: Mapping[str, str] = MappingProxyType({}),
        submitter: SubmitterEnvironment | None = None,
        early: EarlyWorker | None = None,
        inherited: Mapping[str, str] | None = None,
    ) -> None:
        # The submitter's own peer has them already, and a sandbox's launcher runs with our user's rights.
        takes_variables = not (submitter or self.is_confined)
        if takes_variables and setup.variables:
            inherited = os.environ | decode_variables(setup.variables)
        launch = plan_launch(scratch, slots, setup.depth, variables, cores, python, submitter, inherited)
        started = early.take(launch) if early else None
        if started is None:
            super().__init__(launch.command, launch.environment, launch.umask)
            self.unsent += launch.pack_greeting()
        else:
            self.__dict__ = started.__dict__  # not a copy, because on Windows its threads go on using it
        self._variables = setup.variables if takes_variables else None
        self.generation = setup.generation
        """Of the program whose modules it imports. It serves no other."""
        self.revision = setup.revision
        """That of the latest batch that it has run."""
        self.is_pinned = False
        """Whether it has declined another revision, so that it gets only its own."""
        self.declined: list[Batch] = []
        """The batches that it has just handed back for that reason, in order."""
        self.replacements = 0
        """That of its group when it started. The pool sets it."""
        self._cores = cores
        """The thread count that its libraries were given."""
        self._tasks_max = setup.max_tasks_per_child or NEVER
        """It retires after answering this many batches."""
        self._scratch = scratch
        """As the worker names it. It never changes, so `remove_files` needs no lock."""

        self.batches: deque[Batch] = deque()
        """Those that were added and have not ended, the running one first."""
        self.since = time.monotonic_ns()
        """When the running batch began, or the worker became idle."""
        self.kill_at = NEVER
        """Set when the running batch is interrupted: the pool kills the worker unless it has answered by then."""
        self.answered = 0
        """The number of batches that it has ended."""
        self.is_ready = False
        """Whether its set-up, including the initializer, is done."""
        self.setup_ns = 0
        """How long that has taken."""
        self._placeholder: Batch | None = None
        """Stands for a batch that was withdrawn during the set-up, and takes its empty reply."""
        self.is_retired = False
        """It gets no more batches, and ends once it has none."""
        self.is_exiting = False
        """Whether it was asked to exit. It is killed at `kill_at`."""
        self._is_killed = False
        self._is_frozen = False
        """Whether its processes are stopped, because its run or its peer is paused or limited."""
        self._runs_commands = False
        """Whether it has said so. A command is stopped in another way than a Python call."""
        self._decline_reason = DeclineReason.UNLOADABLE
        """Counts if the running batch fails to load."""
        self._is_declining = False
        """Whether the next END hands its batch back."""

        self._program: Program | None = None
        """That of the latest request. A batch with the same one need not carry it."""
        self._unissued: list[int] = []
        """The tickets of the requests that were added since the last `flush`."""
        self._decoder = _PipeDecoder()
        self._memory = _BatchMemory()
        self._call_processes = _CallProcesses(self.pid)
        memory_kept = int(memory_here() / slots * MEMORY_SHARE)
        uses_files = bool(setup.settings)  # named tasks need their results as bytes
        self._queue((scratch, setup.generation, uses_files, memory_kept, nice, self.is_confined))

    @property
    def overdue_at(self) -> int:
        """When the running batch has turned out to be too slow for others to wait behind it."""
        return self.since + 2 * self.batches[0].cost_ns + OVERDUE_NS

    @property
    def helpers(self) -> frozenset[Process]:
        """If it has GPUs: the processes that were killed with it."""
        return self._call_processes.helpers

    def suits(self, batch: Batch) -> bool:
        """Libraries read their variables only once, so a worker serves one environment and one value of `cores`."""
        is_same = batch.cores == self._cores and batch.gpus == self.gpus and batch.devices == self.devices
        setup = batch.program.setup
        if self.is_pinned and setup.revision != self.revision:
            return False
        return is_same and setup.generation == self.generation and self._variables in (None, setup.variables)

    def is_outdated_by(self, other: WorkerHandle) -> bool:
        return other.generation > self.generation or (self.is_pinned and other.revision > self.revision)

    def is_on_time(self, now: int) -> bool:
        """Return whether it runs a batch that is expected to end soon."""
        return bool(self.batches) and now < self.overdue_at

    def has_room(self) -> bool:
        """Return whether another batch may wait behind the running one, if that is on time."""
        count = len(self.batches)
        return (
            0 < count < WORKER_QUEUE_MAX
            and 0 < self.answered < self._tasks_max - count
            and (cost_ns := self.batches[-1].cost_ns) > 0
            and (count - 1) * cost_ns < LEAD_NS
            and self.kill_at == NEVER
            and not self.is_retired
        )

    def has_long_queue(self) -> bool:
        return len(self.batches) > WORKER_QUEUE_MAX // 4

    def estimate_slack_ns(self) -> int:
        """Return how long its pipes can be left alone: until half of its queue is done, or its replies fill one."""
        count = min(len(self.batches) // 2, READ_BYTES // self._decoder.ending_bytes)
        if self.unsent or count < GATHERED_MIN:
            return 0
        return min(count * self.batches[-1].cost_ns, LEAD_NS // 2)

    def add(self, batch: Batch) -> None:
        """Queue a batch for the next `flush`. Raise `OSError` if its data cannot be stored."""
        update = None
        if batch.program is not self._program:
            setup = batch.program.setup
            sources = {number: self._to_source(blob) for number, blob in batch.program.blobs.items()}
            lists = (
                [sources[number] for number in ids] for ids in (setup.modules, setup.initializer, setup.files)
            )
            update = sources.get(setup.settings, b""), *lists, self.replacements
        key, code = batch.function
        head, tail, buffers = batch.arguments
        to_sources = self._list_sources
        data = to_sources(code), head and to_sources(head), tail, buffers and to_sources(buffers)
        batch.ticket = next(_tickets)
        files = batch.files and [self._find_file(batch, blob) for blob in batch.files]
        self._queue((batch.ticket, update, batch.measures_memory, batch.memory, files, key, *data))
        self._program = batch.program
        self._unissued.append(batch.ticket)
        if not self.batches:
            self.since, batch.started = time.monotonic_ns(), True
        self.batches.append(batch)

    @property
    def may_hold_data(self) -> bool:
        """Whether it is idle, and may have to finish files that Python code has left open."""
        has_run_code = self.serves_requests or (self.answered > 0 and not self._runs_commands)
        return has_run_code and not (self.batches or self._is_frozen or self._is_killed)

    def ask_to_exit(self, kill_at: int) -> None:
        """Let an idle worker end as a Python program does. What an interrupted call has started ends at once."""
        self._call_processes.kill_noted()
        self._queue(())
        self.flush()
        self.is_exiting = True
        self.kill_at = kill_at

    def set_frozen(self, is_frozen: bool) -> None:
        if is_frozen != self._is_frozen:
            self._is_frozen = is_frozen
            self.freeze(is_frozen)

    @property
    def is_cleaning_up(self) -> bool:
        """Whether its command is being stopped, and gets time for its traps."""
        return self._runs_commands and any(batch.stopped and batch.may_clean_up for batch in self.batches)

    def interrupt(self) -> None:
        self._call_processes.note()
        if not self._runs_commands:
            super().interrupt()
        elif self.is_cleaning_up:
            with suppress(ProcessLookupError):
                os.kill(self.find_interpreter(), signal.SIGINT)
        else:
            self.kill()

    def kill(self) -> None:
        self._is_killed = True
        if self.gpus:
            self._call_processes.kill_helpers()
        if self.batches:
            self._call_processes.note()
        super().kill()
        self._call_processes.kill_noted()

    def sample_memory(self, now: int, thread: StepThread, workers: int) -> None:
        """See `MemorySamples.request`."""
        if now - self.since >= SAMPLED_NS_MIN:
            self._memory.sample(now, thread, self.find_interpreter(), workers)

    def enforce_memory(self, now: int) -> int:
        """Kill it if its batch exceeds `memory`. Return when to call again."""
        if (watch := self._memory.watch) is None:
            return now + POLL_NS_MIN if self.batches and self.batches[0].memory else NEVER
        watch.poll(now)
        if watch.excess:
            self.is_retired = True
            self.kill()
        return watch.poll_at

    def end_excess(self, on_end: Callable[[Batch, Returned], None]) -> None:
        """Called after its exit. If `enforce_memory` has killed it, pass the running batch to `on_end`."""
        watch = self._memory.watch
        if watch and watch.excess and self.batches:
            on_end(self.batches.popleft(), watch.excess)

    def flush(self) -> None:
        self._issue()
        super().flush()

    def take_back(self) -> list[Batch]:
        """Remove and return the batches that have not started, the last one first."""
        self._issue()
        batches = [self.batches.pop() for _ in range(self.revoke_tickets())]
        for batch in batches:
            batch.started = False
        return batches

    @property
    def has_withdrawn(self) -> bool:
        """Whether it is still being set up for a batch that was withdrawn."""
        return not self.is_ready and bool(self.batches) and self.batches[0] is self._placeholder

    def withdraw(self) -> Batch | None:
        """Remove and return its first batch, if the initializer still keeps the calls from starting."""
        batch = self.batches[0]
        if self.is_ready or self.is_confined or batch.files or not batch.program.setup.initializer:
            return None
        try:
            if not messages.claim_first_batch(self._scratch, batch.ticket):
                return None
        except OSError:  # the pool interrupts it instead
            return None
        self._placeholder = Batch(batch.program, batch.function, batch.arguments, lambda _batch, _end: None)
        self._placeholder.ticket = batch.ticket
        self.batches[0] = self._placeholder
        batch.started = False
        return batch

    def read_replies(self, on_end: Callable[[Batch, Returned | Died], None]) -> bool:
        """Pass all answered batches to `on_end`. Return False if the connection is closed."""
        while data := self.read(REPLIES):
            self._decoder.received += data
            if len(data) < READ_BYTES:
                break
        self._end_answered(on_end)
        return data is not None

    def _end_answered(self, on_end: Callable[[Batch, Returned | Died], None]) -> None:
        while reply := self._decoder.take_reply():
            kind, flags, busy_ns, size, done, failed, error, data = reply
            if kind != END:
                self._on_interim_reply(kind, done, failed, data)
                continue
            peak_bytes = self._memory.end_batch()
            batch = self.batches.popleft()
            if self._is_declining:
                self._take_declined(batch)
                continue
            self.revision = batch.program.setup.revision
            results: bytes | Blob = data
            if flags & messages.IN_FILE:
                results = self._take_result(batch, size)
                if flags & messages.HAS_OUTPUTS:
                    results.is_streamed = True
                    results = self._add_separate_files(results)
            if self.kill_at != NEVER and not flags & messages.INTERRUPTED:
                # The call has caught the interrupt, or `os.system` has, and returned what it had so far.
                flags |= messages.INTERRUPTED
                results = b""
            batch.started_at = self.since
            ending: Returned | Died = Returned(
                results,
                busy_ns,
                flags & messages.INTERRUPTED > 0,
                flags & messages.LOAD_FAILED > 0,
                flags & messages.IMPORT_FAILED > 0,
                done,
                failed,
                error,
                flags & messages.STORE_FAILED > 0,
                peak_bytes,
                self._take_decline_reason() if flags & messages.LOAD_FAILED else 0,
            )
            if flags & messages.CLEANED and not flags & messages.INTERRUPTED:
                ending = Died(FILES_CLEANED)
            on_end(batch, ending)
            self.answered += 1
            if self.serves_requests:  # its successor would load the same model
                flags &= ~messages.GROWN
            self.is_retired |= (
                flags & (messages.GROWN | messages.INTERRUPTED | messages.CLEANED) > 0
                or self.answered >= self._tasks_max
            )
            self.since, self.kill_at = time.monotonic_ns(), NEVER
        if self.batches:
            self.batches[0].started = True

    def _take_declined(self, batch: Batch) -> None:
        self._is_declining = False
        batch.started = False
        batch.stopped &= not batch.expired  # its time has not begun
        batch.expired = False
        self.declined.append(batch)
        self.since = time.monotonic_ns()
        self.kill_at = NEVER

    def _on_interim_reply(self, kind: int, first: int, second: int, data: bytes) -> None:
        """Handle a reply that ends no batch. `exchange/messages.py` says what its fields mean."""
        match kind:
            case ReplyKind.PEAK:
                self._memory.note_peak(command_kib=first, worker_kib=second)
            case ReplyKind.TAIL:
                self.batches[0].keep_tail(first, data)
            case ReplyKind.LIMITED:
                if limit := self.batches[0].memory:
                    self._memory.watch = MemoryWatch(self.find_interpreter(), limit, data)
            case ReplyKind.READY:
                self.setup_ns = self.setup_ns or time.monotonic_ns() - self.since
                self.is_ready = True
                self.since = time.monotonic_ns()
            case ReplyKind.SPENT:
                self._is_declining = self.answered > 0  # a new worker holds nothing
            case ReplyKind.UNMET:
                self._decline_reason = DeclineReason.UNMET_NEED
            case ReplyKind.COMMANDS:
                self._runs_commands = sys.platform != "win32"  # which has no SIGTERM

    def _take_decline_reason(self) -> int:
        reason, self._decline_reason = self._decline_reason, DeclineReason.UNLOADABLE
        return reason.value

    def _take_result(self, batch: Batch, size: int) -> Blob:
        return Blob.from_file(messages.result_path(self._scratch, batch.ticket), size)

    def _add_separate_files(self, container: Blob) -> Blob:
        from zlb.workspace.outputs.split_container import split_stored

        return split_stored(container) if container.size > SEPARATE_BYTES else container

    def find_interpreter(self) -> int:
        """Return the process that runs the calls."""
        return self.pid

    def read_output(self, stream: int) -> bytes | None:
        """Like `read`, but never split a UTF-8 character."""
        data = self.read(stream)
        return data and self._decoder.align_output(stream, data)

    def remove_files(self, ticket: int) -> None:
        """Delete its working directory, and the result of the batch that it had when it died. For any thread."""
        work_path = messages.work_path(self._scratch, self.pid)
        if os.path.isdir(work_path):
            remove_leftovers(work_path, was_busy=ticket > 0)
            shutil.rmtree(work_path, ignore_errors=True)
        remove_container(messages.result_path(self._scratch, ticket))

    def _issue(self) -> None:
        if self._unissued:
            self.issue_tickets(self._unissued)
            self._unissued = []

    def _queue(self, request: tuple[object, ...]) -> None:
        self.unsent += messages.pack_request(request)

    def _to_source(self, blob: Blob) -> bytes | str:
        return blob.to_source()

    def _find_file(self, batch: Batch, blob: Blob) -> bytes | str:
        if isinstance(blob, FileBlob) and blob.id in batch.own_paths:
            return blob.to_source(batch.own_paths[blob.id])
        return self._to_source(blob)

    def _list_sources(self, blobs: tuple[Blob, ...]) -> list[bytes | str]:
        return list(map(self._to_source, blobs))
