"""The main loop of a worker process: receive a batch of calls, run it, send its results.

The pool sends short batches ahead, and must be able to take them back while the worker is busy. So each batch has a
ticket in a queue that both processes read: whoever gets the ticket owns the batch.
"""

from __future__ import annotations

import marshal
import math
import os
import signal
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property, partial
from importlib import import_module
from types import FrameType, ModuleType
from typing import TYPE_CHECKING, Any

from zlb.calls.exchange.command_errors import CommandNotFound
from zlb.calls.exchange.messages import (
    CLEANED,
    END,
    ERROR_BYTES_MAX,
    GROWN,
    HAS_OUTPUTS,
    IMPORT_FAILED,
    IN_FILE,
    INTERRUPTED,
    LENGTH,
    LOAD_FAILED,
    REPLY,
    STORE_FAILED,
    ReplyKind,
    pack_interim_reply,
    result_path,
    work_path,
)
from zlb.calls.exchange.process_identity import report_finalizers
from zlb.calls.exchange.results import IN_PROJECT_REPORT, describe_error, pack_values
from zlb.calls.program.common.import_hooks import FastImports
from zlb.calls.worker.loading import CallLoader
from zlb.calls.worker.program import WorkerProgram
from zlb.drivers.system.memory import is_memory_short, measure_memory
from zlb.drivers.system.peak_memory import PeakMeter
from zlb.drivers.system.priorities import lower_process_priority
from zlb.drivers.system.raw_files import COPIED_BYTES, write_reserved
from zlb.drivers.system.workers.child import ParentLink
from zlb.store.buffers import BUFFER_BYTES_MIN, Source, join_parts, remove_container
from zlb.store.digests import installation
from zlb.version import __version__
from zlb.workspace.directory.call_files import OutputFile, pack_small_container, write_container
from zlb.workspace.directory.running_call import RunningBatch, running
from zlb.workspace.directory.stray_files import StrayFiles
from zlb.workspace.notices import notices

if TYPE_CHECKING:
    from zlb.workspace.directory.work_directory import WorkDirectory

MEMORY_CHECK_NS = 1_000_000_000
KIB_MAX = (1 << 32) - 1


class WorkerLoop:
    """The main loop of a worker: it receives batches, runs them and replies."""

    def __init__(self, parent: ParentLink) -> None:
        self._parent = parent
        _prepare_imports(*self._receive())
        self._scratch, generation, self._uses_files, self._memory_kept, nice, is_confined = self._receive()
        self._is_confined: bool = is_confined
        """Then the peer cannot see our files, and a stored result follows its reply."""
        lower_process_priority(nice)
        running.work_path = work_path(self._scratch, os.getpid())
        self._program = WorkerProgram(self._scratch, generation, is_confined)
        running.pool = self
        self._loader = CallLoader()
        self._setup: tuple[Source, list[Source], list[Source], list[Source]] | None = None
        """Settings, modules, initializer and common files that have not been applied yet."""
        self._common_files: list[Source] = []
        self._directory: WorkDirectory | None = None
        """Set from the start of a batch with files until its outputs have been written."""
        self._outputs: list[OutputFile] = []
        self._strays = StrayFiles(os.path.realpath(self._scratch))
        self._has_modules = False
        self._pid = os.getpid()
        self._running = False
        self._check_memory_at = self._began = 0
        parent.handle_interrupts(self._on_interrupt)

    def run(self) -> None:
        claimed = 0
        while True:
            ticket, setup, measures_memory, *batch = self._receive()
            self._setup = setup or self._setup
            if claimed < ticket:
                claimed = self._parent.claim_ticket()
            if claimed == ticket:
                running.batch = RunningBatch(PeakMeter() if measures_memory else None)
                self._answer(ticket, batch)

    def _receive(self) -> Any:
        header = self._parent.read(LENGTH.size)
        if len(header) < LENGTH.size:
            raise EOFError
        return marshal.loads(self._parent.read(*LENGTH.unpack(header)))

    def _on_interrupt(self, number: int, frame: FrameType | None) -> None:
        if self._running:
            self._running = False
            raise KeyboardInterrupt

    def _answer(self, ticket: int, batch: list[Any]) -> None:
        began = self._began = time.perf_counter_ns()
        large: list[memoryview] | None = [] if self._uses_files else None
        flags, results, done, errors = self._call_all(large, *batch)
        if os.getpid() != self._pid:  # a call has forked, and the copy has returned
            os._exit(0)
        if "_work_directory" in vars(self) and self._work_directory.was_cleaned:
            flags |= CLEANED
        summary = _shorten(errors[max(errors)][1]) if errors else b""
        size = len(results)
        if errors and not (self._directory and self._directory.keeps_failed):
            self._outputs = []
        outputs, self._outputs = self._outputs + running.batch.spooled, []
        is_large = large is not None and bool(large or outputs or size >= BUFFER_BYTES_MIN)
        piped: list[bytes | memoryview] = []
        is_plain_success = large == [] and not (flags or errors)
        if outputs and is_plain_success and (container := pack_small_container(results, outputs)):
            results = container
            size = len(container)
        elif is_large and self._is_confined and not outputs:  # their size is known, so they need no file here
            piped += join_parts([results, *(large or ())])
            flags |= IN_FILE
            results = b""
            size = sum(map(len, piped))
        elif is_large:
            path = result_path(self._scratch, ticket)
            try:
                size = _store(path, [results, *(large or ())], outputs, is_split=not self._is_confined)
                flags |= IN_FILE | HAS_OUTPUTS * bool(outputs)
                results = b""
            except OSError as error:
                remove_container(path)
                error.add_note(f"the result could not be stored: {_explain_full()}")
                flags, results = flags | STORE_FAILED, pack_values([], {-1: describe_error(error)})
                size = len(results)
        if outputs:
            running.batch.drop_spooled()
        self._leave_directory()
        spent = time.perf_counter_ns() - self._began
        if began > self._check_memory_at:
            self._check_memory_at = began + MEMORY_CHECK_NS
            del large
            flags |= GROWN * (measure_memory() > self._memory_kept and is_memory_short())
        for stream in (sys.stdout, sys.stderr):
            try:
                stream.flush()
            except (ValueError, AttributeError):  # a call has closed or replaced it
                continue
        header = REPLY.pack(END, flags, spent, size, done, len(errors), len(summary))
        if running.batch.meter:
            header = (
                _pack_peak(running.batch.meter) + header
            )  # a write of its own would wake the parent twice
        self._parent.wait_until_output_is_read()
        self._parent.write(header + summary + results)
        for part in piped:
            self._parent.write(part)
        if self._is_confined and flags & HAS_OUTPUTS:
            self._send_file(result_path(self._scratch, ticket))

    def _send_file(self, path: str) -> None:
        with open(path, "rb") as file:
            os.unlink(path)
            while piece := file.read(COPIED_BYTES):
                self._parent.write(piece)

    def _call_all(
        self,
        large: list[memoryview] | None,
        memory: int,
        files: list[Source],
        key: int,
        code: list[Source],
        head: list[Source],
        tail: bytes,
        buffers: list[Source],
    ) -> tuple[int, bytes, int, dict[int, tuple[bytes, str]]]:
        """Return flags, packed results, the number of successful calls, and the errors.

        A function that `returns_packed` packs its single result itself.
        """
        values: list[Any] = []
        errors: dict[int, tuple[bytes, str]] = {}
        flags = 0
        function = None
        try:
            self._running = True
            if self._setup is not None:
                self._set_up(*self._setup, files)
            if files or self._common_files:
                self._enter_directory(files)
            function = self._loader.load_function(key, code)
            self._began = time.perf_counter_ns()  # imports say nothing about the next call
            function, rows, keywords = self._loader.load_calls((head, tail, buffers))
            self._program.report_paths()  # what an import has missed must not fail a call
            call = partial(function, **keywords) if keywords else function
            flags = self._call_each(self._guard(call, len(rows), memory), rows, values, errors)
            self._running = False
            self._collect_files(values, errors)
            report_finalizers()
        except BaseException as error:  # noqa: BLE001 - raised in the submitter
            flags, self._running = LOAD_FAILED if self._running else INTERRUPTED, False
            errors[-1] = self._describe_failure(error)
            if function is not None and isinstance(error, CommandNotFound):  # see `Finished.is_declined`
                running.batch.drop_spooled()
                # The submitter may never read these results, so warnings wait for the next ones.
                return flags | IMPORT_FAILED, pack_values([], errors, takes_notices=False), 0, errors
            if flags == INTERRUPTED and self._directory and self._directory.keeps_failed:
                self._collect_files(values, errors)  # a log may say why it has timed out
        if errors and self._directory and len(values) <= 1 and not self._is_confined:
            flags |= STORE_FAILED * _report_full_disk(
                *errors[max(errors)], self._scratch, flags != LOAD_FAILED
            )
        if self._program.observer:
            self._program.observer.end_calls(has_failed=bool(errors))
            if errors:
                notices.add_report(IN_PROJECT_REPORT)
        self._program.report_paths()
        if errors:
            notices.note_failure()
        if getattr(function, "returns_packed", False) is True:
            return flags, values[0] if values and not errors else b"", int(not errors), errors
        results = pack_values(values, errors, large)  # which may add errors
        return flags, results, len(values) - len(errors) + (-1 in errors), errors

    def _call_each(
        self,
        call: Callable[..., Any],
        rows: Sequence[Sequence[Any]],
        values: list[Any],
        errors: dict[int, tuple[bytes, str]],
    ) -> int:
        """Fill `values` and `errors`, and return flags. If it stops early, the submitter sends the rest again."""
        flags = 0
        read_clock = time.monotonic
        end_at = read_clock() + (self._program.batch_ns / 1e9 or math.inf)
        for row in rows:
            try:
                values.append(call(*row))
            except CommandNotFound:
                if not values:
                    raise
                break
            except BaseException as error:
                if not self._running:  # raised by `_on_interrupt`
                    raise
                flags |= IMPORT_FAILED * isinstance(error, ImportError)
                errors[len(values)] = self._describe_failure(_add_advice(error))
                values.append(None)
            if read_clock() > end_at:
                break
        return flags

    def _describe_failure(self, error: BaseException) -> tuple[bytes, str]:
        if self._program.observer:
            self._program.observer.note_error(error)
        return describe_error(error)

    def _guard(self, call: Callable[..., Any], count: int, memory: int) -> Callable[..., Any]:
        """Keep `count` calls out of each other's files, and within their memory."""
        if self._directory and count > 1:
            call = self._directory.isolate(call)
        if memory:
            from zlb.calls.exchange.memory_limit import limit_calls

            call = limit_calls(call, memory, self._send_limit_note)
        return call

    def announce_commands(self) -> None:
        self._parent.write(pack_interim_reply(ReplyKind.COMMANDS))

    def send_tail(self, stream: int, tail: bytes) -> None:
        self._parent.write(pack_interim_reply(ReplyKind.TAIL, stream, data=tail))

    def _send_limit_note(self, note: bytes) -> None:
        self._parent.write(pack_interim_reply(ReplyKind.LIMITED, data=note))

    def _set_up(
        self,
        pickled_settings: Source,
        modules: list[Source],
        initializer: list[Source],
        files: list[Source],
        first_own_files: list[Source],
    ) -> None:
        settings = self._program.read(pickled_settings)
        if files != self._common_files:  # before a library starts threads, which rule out an overlay
            self._work_directory.set_common(files, first_own_files)
        self._program.apply(settings, modules)
        if settings and files and self._work_directory.project:
            self._program.observe_paths(settings, self._work_directory.project)
        self._has_modules = bool(modules)
        if files:
            self._enter_directory(())
        self._program.apply_variables()
        self._loader.initialize(initializer)
        if files and not self._common_files:
            self._work_directory.keep_written()
        self._common_files = files
        self._leave_directory()
        self._parent.write(pack_interim_reply(ReplyKind.READY))
        self._setup = None

    @cached_property
    def _work_directory(self) -> WorkDirectory:
        from zlb.workspace.directory.work_directory import WorkDirectory  # most programs have no files

        return WorkDirectory(work_path(self._scratch, self._pid), self._is_confined)

    def _enter_directory(self, files: Sequence[Source]) -> None:
        self._directory = self._work_directory
        self._directory.enter(files)
        self._strays.patterns.update(self._directory.patterns)

    def _leave_directory(self) -> None:
        if self._directory is not None:
            self._directory.leave()
            self._directory = None

    def _collect_files(self, values: list[Any], errors: dict[int, tuple[bytes, str]]) -> None:
        if self._has_modules:
            self._strays.report()
        if self._program.left_files and not self._strays.patterns:  # else `collect` returns or reports them
            self._program.left_files.report()
        if self._directory is None:
            self._program.report_written()
            return
        try:
            self._outputs = self._directory.collect(has_failed=bool(errors))
            if self._program.observer and not errors:
                self._program.observer.refuse_missed_files()
        except OSError as error:
            errors |= {index: describe_error(error) for index in range(len(values)) if index not in errors}


def _pack_peak(meter: PeakMeter) -> bytes:
    """The worker's own peak counts only if it has run no command."""
    own_peak = 0 if meter.command_peak else meter.read()
    command_kib, own_kib = [min(peak >> 10, KIB_MAX) for peak in (meter.command_peak, own_peak)]
    return pack_interim_reply(ReplyKind.PEAK, command_kib, own_kib)


def _add_advice(error: BaseException) -> BaseException:
    """Say if the kind of a project's copy may have caused an error."""
    if isinstance(error, OSError) and running.copy and (advice := running.copy.explain_failure(str(error))):
        error.add_note(advice)
    return error


def _prepare_imports(
    path: list[str], preloaded: Sequence[str], parent_python: str, parent_path: list[str]
) -> None:
    """See `Launch.pack_greeting`."""
    installation.python = parent_python
    installation.search_path = parent_path
    sys.path[:] = path or sys.path
    with FastImports(), suppress(Exception):  # the call that needs the module reports that
        for name in preloaded:
            import_module(name)


def _store(path: str, parts: list[bytes | memoryview], outputs: list[OutputFile], is_split: bool) -> int:
    """Write large results, and any output files, to a file. Return its size."""
    with open(path, "wb") as file:
        if not outputs:
            return sum(write_reserved(file, part) for part in join_parts(parts))
        return write_container(file, parts, outputs, is_split)


def _report_full_disk(error: bytes, traceback: str, scratch: str, has_started: bool) -> bool:
    """Return whether a call with files has failed for lack of room in the store."""
    from zlb.calls.worker.full_disk import has_lacked_room

    if is_full := has_lacked_room(error, traceback, scratch, has_started):
        notices.add_again(f"an item has run out of disk space: {_explain_full()}")
    return is_full


def _explain_full() -> str:
    from zlb.store.place import explain_full

    return explain_full()


def _shorten(traceback: str) -> bytes:
    """Keep the innermost frames and the start of the message, which follows the last frame."""
    text = traceback.strip().encode(errors="backslashreplace")
    last_frame = max(text.rfind(b'\n  File "'), 0)
    start = max(min(len(text) - ERROR_BYTES_MAX, last_frame - ERROR_BYTES_MAX // 3), 0)
    start = start and text.find(b"\n", start)  # keep whole lines
    return text[start : start + ERROR_BYTES_MAX]


def _reopen_stream(descriptor: int, name: str) -> None:
    """The unbuffered streams of `python -u` would lose the rest of a write that a signal interrupts."""
    stream: Any = os.fdopen(descriptor, "w", 1, "utf-8", "backslashreplace", newline="\n", closefd=False)
    stream.buffer.raw.name = f"<{name}>"
    setattr(sys, name, stream)
    setattr(sys, f"__{name}__", stream)


def serve(arguments: Sequence[str]) -> None:
    """Run batches until the parent closes the connection. The first argument is the parent's version of zlb."""
    if arguments[0] != __version__:  # see `pool/replaced_files.py`
        sys.exit(f"zlb was upgraded to {__version__} under a running peer or program: restart that")
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    parent = ParentLink(arguments[1:])
    _reopen_stream(1, "stdout")
    _reopen_stream(2, "stderr")
    sys.modules["__main__"] = ModuleType("__main__")  # for the submitter's classes
    with suppress(EOFError, ConnectionError):
        WorkerLoop(parent).run()
