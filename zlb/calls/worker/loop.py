"""The main loop of a worker process: receive a batch of calls, run it, send its results.

The pool sends short batches ahead, and must be able to take them back while the worker is busy. So each batch has a
ticket in a queue that both processes read: whoever gets the ticket owns the batch.

`WorkerLoop._answer` has the steps for one batch, and `replies.py` the routes by which its results travel. The pool
interrupts a batch with SIGINT, which must stop the user's code but never tear a reply: see `_is_interruptible`.
"""

import marshal
import math
import os
import signal
import sys
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext, suppress
from functools import cached_property, partial
from importlib import import_module
from types import FrameType, ModuleType
from typing import TYPE_CHECKING, Any, NamedTuple

from zlb.calls.exchange.command_errors import CommandNotFound, fail_success
from zlb.calls.exchange.host_variables import LABELS_VARIABLE, SEED_VARIABLE, WORKER_SEED, is_at_home
from zlb.calls.exchange.messages import (
    CLEANED,
    GROWN,
    IMPORT_FAILED,
    INTERRUPTED,
    LENGTH,
    LOAD_FAILED,
    STORE_FAILED,
    ReplyKind,
    claim_first_batch,
    pack_interim_reply,
    work_path,
)
from zlb.calls.exchange.results import IN_PROJECT_REPORT, ON_ENGINE_REPORT, describe_error, pack_values
from zlb.calls.exchange.unsent import raise_refusal, refusals
from zlb.calls.program.common.import_hooks import FastImports
from zlb.calls.worker.clean_exit import exit_cleanly, has_unfinished_work, list_writing, report_finalizers
from zlb.calls.worker.generator_draws import generator_draws
from zlb.calls.worker.loading import CallLoader
from zlb.calls.worker.program import WorkerProgram
from zlb.calls.worker.replies import WHOLE_BATCH, BatchResults, CallErrors, ReplySender
from zlb.calls.worker.terminated_children import TerminatedChildren
from zlb.drivers.system.memory import is_memory_short, measure_memory
from zlb.drivers.system.peak_memory import PeakMeter
from zlb.drivers.system.priorities import lower_process_priority
from zlb.drivers.system.workers.child import ParentLink
from zlb.store.buffers import Source
from zlb.store.digests import installation
from zlb.version import __version__
from zlb.workspace.directory.running_call import RunningBatch, running
from zlb.workspace.directory.stray_files import StrayFiles
from zlb.workspace.notices import DISCARDED_TOPIC, notices, result_format

if TYPE_CHECKING:
    from zlb.workspace.directory.work_directory import WorkDirectory

MEMORY_CHECK_NS = 1_000_000_000
READ_ONLY = (
    "a call gets a memmap, or an array in shared memory, as a read-only copy: return the values instead"
)


class _Setup(NamedTuple):
    """A state of the program, as `WorkerHandle.add` sends it."""

    settings: Source
    modules: list[Source]
    initializer: list[Source]
    files: list[Source]
    replacements: int
    """See `WorkerGroup`."""


class WorkerLoop:
    """The main loop of a worker: it receives batches, runs them and replies."""

    def __init__(self, parent: ParentLink) -> None:
        self._parent = parent
        _prepare_imports(*self._receive())
        scratch, generation, uses_files, memory_kept, nice, is_confined = self._receive()
        self._scratch: str = scratch
        self._memory_kept: int = memory_kept
        """A worker that has grown beyond this asks to be replaced when memory is short."""
        self._is_confined: bool = is_confined
        """Whether it runs in the sandbox."""
        self._replies = ReplySender(parent, scratch, uses_files, is_confined)
        lower_process_priority(nice)
        running.work_path = work_path(self._scratch, os.getpid())
        self._program = WorkerProgram(self._scratch, generation, is_confined)
        running.pool = self
        self._loader = CallLoader()
        self._own_files = list_writing()
        """What zlb itself has open for writing: the pipes, and the locks of a project's copy."""
        self._children = TerminatedChildren()
        self._children.install()
        self._setup: _Setup | None = None
        """Set until it has been applied."""
        self._common_files: list[Source] = []
        """The files that every call gets, such as a project."""
        self._directory: WorkDirectory | None = None
        """Set from the start of a batch with files until its outputs have been written."""
        self._strays = StrayFiles(os.path.realpath(self._scratch))
        self._is_ready = False
        """Whether a set-up has succeeded."""
        self._has_modules = False
        """Whether the program's modules were sent. Files that calls write beside those copies are strays."""
        self._module_count = 0
        """Of `sys.modules` at the latest `_accept_files`; 0 after a set-up."""
        self._pid = os.getpid()
        self._is_interruptible = False
        """True while a batch is loaded or called. An interrupt clears it, and is ignored at other times."""
        self._began = 0
        """When the batch's run time began to count."""
        self._check_memory_at = 0
        parent.handle_interrupts(self._on_interrupt)

    def run(self) -> None:
        claimed = 0
        while True:
            request = self._receive()
            if not request:  # see `WorkerHandle.ask_to_exit`
                if self._program.has_settings and not has_unfinished_work(self._own_files):
                    _flush_streams()
                    return
                exit_cleanly()
            ticket, setup, measures_memory, *batch = request
            if setup:  # it applies to later batches too, even if this one is taken back
                self._setup = _Setup(*setup)
            if claimed < ticket:
                claimed = self._parent.claim_ticket()
            if claimed == ticket:  # else the pool has taken this batch back
                running.batch = RunningBatch(PeakMeter() if measures_memory else None)
                self._answer(ticket, batch)

    def _receive(self) -> Any:
        header = self._parent.read(LENGTH.size)
        if len(header) < LENGTH.size:
            raise EOFError
        return marshal.loads(self._parent.read(*LENGTH.unpack(header)))

    def _on_interrupt(self, number: int, frame: FrameType | None) -> None:
        if self._is_interruptible:
            self._is_interruptible = False
            raise KeyboardInterrupt

    def _answer(self, ticket: int, batch: list[Any]) -> None:
        """Run a batch, and send its reply."""
        received_at = time.perf_counter_ns()
        self._began = received_at
        results = self._call_all(ticket, *batch)
        if os.getpid() != self._pid:  # a call has forked, and the copy has returned
            os._exit(0)
        self._settle_files(results)

        route = self._replies.choose_route(results)
        reply = self._replies.build(route, results, ticket)

        if results.outputs:
            running.batch.drop_spooled()
        self._leave_directory()
        spent_ns = time.perf_counter_ns() - self._began
        if received_at > self._check_memory_at:
            self._check_memory_at = received_at + MEMORY_CHECK_NS
            del results  # their memory is no growth
            if measure_memory() > self._memory_kept and is_memory_short():
                reply.flags |= GROWN

        _flush_streams()
        self._replies.send(reply, spent_ns, running.batch.meter)

    def _settle_files(self, results: BatchResults) -> None:
        """Decide which files go back, and note whether a cleaner has removed inputs under the calls."""
        has_had_files = "_work_directory" in vars(self)  # reading that property would create it
        if has_had_files and self._work_directory.was_cleaned:
            results.flags |= CLEANED
        if results.errors and not self._keeps_failed_outputs():
            results.outputs = []
        if running.batch.spooled:
            results.outputs = results.outputs + running.batch.spooled

    def _keeps_failed_outputs(self) -> bool:
        return self._directory is not None and self._directory.keeps_failed

    def _call_all(
        self,
        ticket: int,
        memory: int,
        files: list[Source],
        key: int,
        code: list[Source],
        head: list[Source],
        tail: bytes,
        buffers: list[Source],
    ) -> BatchResults:
        """Load a batch, make its calls, and pack their results. The parameters are the fields of the pool's request."""
        results = BatchResults()
        values: list[Any] = []
        function = None
        try:
            self._is_interruptible = True
            if self._setup and self._program.is_spent(self._setup.settings, self._loader.has_filled_caches()):
                self._is_interruptible = False
                self._parent.write(pack_interim_reply(ReplyKind.SPENT))
                results.flags = LOAD_FAILED
                return results
            if self._setup is not None:
                may_be_withdrawn = self._setup.initializer and not self._is_ready  # during the initializer
                self._set_up(self._setup, files)
                if may_be_withdrawn and self._is_withdrawn(ticket):
                    self._is_interruptible = False
                    return results
            if files or self._common_files:
                self._enter_directory(files)
            function = self._loader.load_function(key, code)
            self._began = time.perf_counter_ns()  # imports say nothing about the next call
            function, rows, keywords = self._loader.load_calls((head, tail, buffers))
            self._program.report_paths()  # what an import has missed must not fail a call
            if self._module_count != len(sys.modules):
                self._accept_files()
            call = partial(function, **keywords) if keywords else function
            call = self._guard(call, len(rows), memory)
            if self._program.surrounds_calls:
                with self._program.around_calls(values, results.errors):
                    results.flags = self._call_each(call, rows, values, results.errors)
            else:
                results.flags = self._call_each(call, rows, values, results.errors)
            self._children.hold()
            self._is_interruptible = False
            self._refuse_differences(results, len(values))
            self._collect_files(results, values)
        except BaseException as error:  # noqa: BLE001 - raised in the submitter
            results.flags = LOAD_FAILED if self._is_interruptible else INTERRUPTED
            self._is_interruptible = False
            results.errors[WHOLE_BATCH] = self._describe_failure(error)
            if isinstance(error, CommandNotFound) and error.is_unmet_need:
                self._parent.write(pack_interim_reply(ReplyKind.UNMET))
            if function is not None and isinstance(error, CommandNotFound):
                _decline(results)
                return results
            if results.flags == INTERRUPTED and self._keeps_failed_outputs():
                self._collect_files(results, values)  # a log may say why it has timed out

        if results.errors:
            self._report_failure(results, len(values))
        else:
            if self._program.observer:
                self._program.observer.end_calls(has_failed=False)
            self._program.report_paths()
        self._pack(results, function, values)
        return results

    def _refuse_differences(self, results: BatchResults, count: int) -> None:
        """Fail the `count` calls if their results are known to differ from those of a plain loop."""
        if why := self._program.explain_lacking():
            results.flags |= GROWN
        elif generator_draws.copies:
            why = generator_draws.report()
        if why:
            from zlb.core.grid_errors import JobFailed  # most workers need none

            results.errors.update(dict.fromkeys(range(count), describe_error(JobFailed(why))))

    def _is_withdrawn(self, ticket: int) -> bool:
        try:
            return not claim_first_batch(self._scratch, ticket)
        except OSError:  # then the pool has not made the claim either
            return False

    def _report_failure(self, results: BatchResults, count: int) -> None:
        """Add the notices that may explain an error, after `count` calls were made."""
        is_one_call_with_files = self._directory is not None and count <= 1
        if is_one_call_with_files and not self._is_confined:
            _report_full_disk(results, self._scratch)
        if self._program.observer:
            self._program.observer.end_calls(has_failed=True)
            notices.add_report(IN_PROJECT_REPORT)
        if result_format.is_on_engine:
            notices.add_report(ON_ENGINE_REPORT)
        self._program.report_paths()
        notices.note_failure()

    def _pack(self, results: BatchResults, function: object, values: list[Any]) -> None:
        """Pack the values and count the successes. A function that `returns_packed` packs its single result itself."""
        errors = results.errors
        if getattr(function, "returns_packed", False) is True:
            if not errors:
                results.packed = values[0] if values else b""
                results.done = 1
            return
        buffers = results.buffers if self._replies.uses_files else None
        results.packed = pack_values(values, errors, buffers)  # which may add errors
        results.done = len(values) - len(errors)
        if WHOLE_BATCH in errors:  # that error has no place in `values`
            results.done += 1

    def _call_each(
        self,
        call: Callable[..., Any],
        rows: Sequence[Sequence[Any]],
        values: list[Any],
        errors: CallErrors,
    ) -> int:
        """Fill `values` and `errors`, and return flags. If it stops early, the submitter sends the rest again."""
        flags = 0
        read_clock = time.monotonic
        end_at = read_clock() + (self._program.batch_ns / 1e9 or math.inf)
        for row in rows:
            try:
                value = call(*row)
                if refusals:
                    raise_refusal()
                values.append(value)
            except CommandNotFound:
                if not values:
                    raise
                break
            except BaseException as error:
                if not self._is_interruptible:  # raised by `_on_interrupt`
                    raise
                refusals.clear()
                if isinstance(error, ImportError):
                    flags |= IMPORT_FAILED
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

    def _set_up(self, setup: _Setup, first_own_files: list[Source]) -> None:
        pickled_settings, modules, initializer, files, replacements = setup
        open_before = list_writing() if files else set()
        settings = self._program.read(pickled_settings)
        if files != self._common_files:  # before a library starts threads, which rule out an overlay
            self._work_directory.set_common(files, first_own_files)
        self._program.apply(settings, modules)
        if settings and files and self._work_directory.project:
            self._program.observe_paths(settings, self._work_directory.project)
        if settings:
            self._program.observe_reads(settings, self._work_directory if files else None, bool(initializer))
        reads = self._program.reads
        self._has_modules = bool(modules)
        self._module_count = 0
        if files:
            self._enter_directory(())
            self._own_files |= list_writing() - open_before
        self._program.apply_variables()
        random_states = generator_draws.read_library_states() if initializer else {}
        with (
            self._program.filters.noting(),
            reads.around_initializer() if reads and initializer else nullcontext(),
        ):
            self._loader.initialize(initializer)
        if reads:
            reads.note_common()
        if initializer and not self._is_ready:
            generator_draws.watch_libraries("the initializer", random_states)
        self._program.note_set_up(settings, replacements)
        generator_draws.skip_changes()
        if files and not self._common_files:
            self._work_directory.keep_written()
        self._common_files = files
        self._leave_directory()
        self._parent.write(pack_interim_reply(ReplyKind.READY))
        self._is_ready = True
        self._setup = None

    @cached_property
    def _work_directory(self) -> WorkDirectory:
        from zlb.workspace.directory.work_directory import WorkDirectory  # most programs have no files

        is_on_peer = LABELS_VARIABLE in os.environ  # a peer's names are among its labels
        return WorkDirectory(work_path(self._scratch, self._pid), self._is_confined, is_at_home(), is_on_peer)

    def _enter_directory(self, files: Sequence[Source]) -> None:
        self._directory = self._work_directory
        self._directory.enter(files)
        self._strays.patterns.update(self._directory.patterns)

    def _leave_directory(self) -> None:
        if self._directory is not None:
            self._directory.leave()
            self._directory = None

    def _accept_files(self) -> None:
        """Note the files that the set-up and imports have written. These are caches, for which no call fails."""
        self._module_count = len(sys.modules)
        self._program.accept_written()
        if self._has_modules:
            self._strays.accept()

    def _collect_files(self, results: BatchResults, values: list[Any]) -> None:
        """Find the output files of the calls with these `values`. If that fails, or a file is lost, they all fail."""
        if self._has_modules:
            self._strays.report()
        if running.project or self._program.discards_files:
            report_finalizers()
        if self._program.left_files and not self._strays.patterns:  # else `collect` returns or reports them
            self._program.left_files.report()
        try:
            if self._directory is None:
                self._program.report_written()
            else:
                results.outputs = self._directory.collect(bool(results.errors), results.flags == INTERRUPTED)
                if self._program.observer and not results.errors:
                    self._program.observer.refuse_missed_files()
        except OSError as error:
            if results.errors and self._keeps_failed_outputs():  # its own error stays
                notices.add(f"a failed item's files are not returned: {error}", f"{DISCARDED_TOPIC}: failed")
            for index in range(len(values)):
                if index not in results.errors:
                    results.errors[index] = describe_error(error)
        if running.batch.objection:
            _fail_successes(results.errors, values, running.batch.objection)


def _fail_successes(errors: CallErrors, values: list[Any], objection: str) -> None:
    for index, value in enumerate(values):
        if index not in errors:
            error = fail_success(objection, value) if notices.are_for_commands else OSError(objection)
            errors[index] = describe_error(error)
            values[index] = None


def _decline(results: BatchResults) -> None:
    """Say that this machine lacks the batch's command, so that another may run it. See `Finished.is_declined`."""
    running.batch.drop_spooled()
    results.flags |= IMPORT_FAILED
    # The submitter may never read these results, so warnings wait for the next ones.
    results.packed = pack_values([], results.errors, takes_notices=False)


def _flush_streams() -> None:
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except ValueError, AttributeError:  # a call has closed or replaced it
            continue


def _add_advice(error: BaseException) -> BaseException:
    """Say if the kind of a copy, of the project or of an array, may have caused an error."""
    if type(error) is ValueError and "read-only" in str(error):
        error.add_note(READ_ONLY)
    if isinstance(error, OSError) and running.copy:
        advice = running.copy.explain_failure(str(error))
        if advice:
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


def _report_full_disk(results: BatchResults, scratch: str) -> None:
    """Add a flag and a notice if a call with files has failed for lack of room in the store."""
    from zlb.calls.worker.full_disk import has_lacked_room

    error, traceback = results.last_error
    if has_lacked_room(error, traceback, scratch, has_started=results.flags != LOAD_FAILED):
        from zlb.store.place import explain_full

        notices.add_again(f"an item has run out of disk space: {explain_full()}")
        results.flags |= STORE_FAILED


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
    if os.environ.get(SEED_VARIABLE) == WORKER_SEED:
        del os.environ[SEED_VARIABLE]
    parent = ParentLink(arguments[1:])
    _reopen_stream(1, "stdout")
    _reopen_stream(2, "stderr")
    sys.modules["__main__"] = ModuleType("__main__")  # for the submitter's classes
    with suppress(EOFError, ConnectionError):
        WorkerLoop(parent).run()
