"""The life of a call in the submitter, from its pickled arguments to its result, for `submit` and `map` alike.

A call must get exactly one outcome, although it may need several attempts, and may be cancelled at any moment. Runners
start a batch at most once and never retry, so all of that is decided here. Read `call_states.py` first. When a batch
ends, `Call._conclude` takes three steps:

1. `_judge` records the attempt, and says how it has ended. `protocols/calls/attempts.py` has the rules for repeats.
2. Under the lock, `choose_next_step` combines that with the call's state, and `TRANSITIONS` gives the new state.
3. The step is carried out without the lock, because it may run the program's callbacks.

The short calls of a `map` share a batch and a `Call`; when anything goes wrong they are separated, so that retries
and errors concern single calls. Calls with a timeout, a memory limit, cores or GPUs never share a batch.
"""

import os
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping
from concurrent.futures import CancelledError, Future
from functools import partial
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeGuard

from zlb.calls.client import objections
from zlb.calls.client.call_queue import CallQueue
from zlb.calls.client.call_states import (
    ACCEPTED,
    ENDED,
    INTERRUPTED,
    QUEUED,
    SENT,
    TRANSITIONS,
    UNCONFIRMED,
    WAITING,
    WITH_RUNNER,
    BatchVerdict,
    CallTrigger,
    choose_answer_step,
    choose_next_step,
)
from zlb.calls.client.map_delivery import MapDelivery
from zlb.calls.client.options import Options
from zlb.calls.client.tally import format_error
from zlb.calls.exchange.command_errors import USED_UP
from zlb.calls.exchange.missed_paths import find_missed_path
from zlb.calls.exchange.repeated_draws import find_repeated_draws
from zlb.calls.packing.call_batch import NONE_ELIGIBLE, Batch, BatchEnd, Program, Returned
from zlb.calls.packing.pickled_calls import (
    PackedArguments,
    PackedFunction,
    ResultSnapshot,
    insert_results,
    name_of,
    relay_notices,
    unpack_results,
)
from zlb.calls.packing.volunteer_setup import ask_for_data
from zlb.core import humanize
from zlb.core.call_progress import summarize_traceback
from zlb.core.devices import to_amount
from zlb.core.grid_errors import JobFailed, WorkerLost
from zlb.core.labels import has_alternatives
from zlb.drivers.feed_versions import feed_versions
from zlb.drivers.system.errors import FULL_DISK_ERRORS
from zlb.protocols.calls.attempts import (
    CRASHED,
    FULL_DISK,
    MACHINE_LEFT,
    RAISED,
    RETURNED,
    TIMED_OUT,
    AttemptRecord,
    History,
    count_retries_left,
    has_met_full_disk,
    may_move,
    should_repeat,
)
from zlb.store.blobs import Blob
from zlb.wire.call_batches import PEER_LEFT, Died, NotRun, Recalled
from zlb.workspace.inputs.file_blobs import FileBlob
from zlb.workspace.inputs.input_files import CallFiles
from zlb.workspace.outputs.written_files import Written, has_outputs

if TYPE_CHECKING:  # most programs need none of what these import
    from zlb.calls.client.answer_comparison import PeerAnswer
    from zlb.calls.client.verification import Poll
    from zlb.calls.program.submitter.function_cache import FunctionCache
    from zlb.calls.program.submitter.program_tracker import ProgramTracker

GIB = 1 << 30
LAST_LINES = 5
"""Lines of a lost process's output that its error shows."""
OVERHEAD_NS = 30_000
"""What a batch costs besides its calls."""
NO_ARGUMENTS = PackedArguments((), b"", ())
NO_SNAPSHOTS: Mapping[int, ResultSnapshot] = MappingProxyType({})


class DiskFull(JobFailed):
    """The error that this process has no room for output files or results."""


class CallSpec(NamedTuple):
    """What all calls of one `map`, or the one call of a `submit`, have in common."""

    name: str
    function: PackedFunction
    program: Program
    options: Options
    files: CallFiles | None
    """The files that the function holds, and the outputs of `options`."""
    trailer: bytes = b""
    """The versions of the program's feeds: see `feed_versions`."""
    submitted_ns: int = 0
    """On the monotonic clock. A file that was delivered later is one that the calls have not seen."""


class CallPacking(Protocol):
    """What pickles the functions of one program: its `CallQueue`, or the packer of a stored map."""

    functions: FunctionCache

    @property
    def program(self) -> ProgramTracker: ...

    def capture(self, function: PackedFunction, arguments: PackedArguments | None = None) -> Program:
        """Return the state of the program for new calls."""


def pack_spec(
    queue: CallPacking,
    options: Options,
    function: Callable[..., Any],
    arguments: PackedArguments | None = None,
) -> CallSpec:
    """Take a snapshot of the function and the program."""
    tracker = queue.program
    places = tracker.places
    packed, files = queue.functions.pack(function, places)
    program = queue.capture(packed, arguments)
    if tracker.places is not places:  # now it is known which objects the function shares with modules
        packed, files = queue.functions.pack(function, tracker.places)
        program = queue.capture(packed, arguments)
    if options.outputs:
        files = CallFiles(outputs=options.outputs).merge(files)
    trailer = feed_versions.pack_trailer()
    return CallSpec(name_of(function), packed, program, options, files, trailer, time.monotonic_ns())


def may_prefetch(options: Options) -> bool:
    """Return whether calls may share a batch, and wait behind others on a peer.

    If that peer is lost they may all have started, so each needs a retry left. Limits apply to a whole batch.
    A call with alternative labels is for the peer that is free first, which is not known in advance.
    """
    if options.labels and has_alternatives(options.labels):
        return False
    if options.retries <= 0 or options.tries > 1:
        return False
    if options.timeout is not None:
        return False
    return not (options.memory or options.cores or options.gpus)


class Call(ABC):
    """A call in the submitter, or several calls of a map that travel together.

    Subclasses say where a call queues and where its result goes. Their methods are called without a lock.
    """

    state = QUEUED
    """Only `_advance` changes it."""
    history: History = ()
    """The attempts that were repeated."""
    count = 1
    """How many calls of a `map` travel together."""
    where = ""
    """The peer of its latest attempt."""
    outputs = Written()
    is_delivering = False
    """Whether the user's files have begun to change, so that a checkpoint needs its result. It then ignores `cancel`.
    This is no state, because the map still asks after the call has `ENDED`, until it has the result."""
    _batch: Batch | None = None
    """Its present attempt, in the states `WITH_RUNNER`."""
    _files: tuple[Blob, ...] = ()
    _own_paths = Batch.own_paths
    """See `BatchTerms` for these two."""
    _patterns: tuple[str, ...] = ()
    _directory = ""
    """Its declared outputs, and where they go."""
    _poll: Poll | None = None
    """The answers of the machines so far, if its result is verified."""
    _snapshots: Mapping[int, ResultSnapshot] = NO_SNAPSHOTS
    """For `_inputs`. A `map` takes none, as it reads its input only when it needs it."""

    def __init__(
        self, queue: CallQueue, spec: CallSpec, arguments: PackedArguments, inputs: dict[int, Future[Any]]
    ) -> None:
        self._queue = queue
        self._spec = spec
        self._arguments = arguments
        self._inputs = inputs
        """The futures among its arguments, until their results have replaced them."""
        self._takes_files = bool(spec.options.spool or spec.options.hold_files)
        """Whether its results may contain output files."""
        if spec.options.project_root:
            self._takes_files = True
            queue.open_output_writer()
        if spec.options.check:
            self._poll = spec.options.check.open_poll()

    def validate_state(self) -> None:
        """Assert the invariants that hold while no thread is inside this call. Only tests call this."""
        state = self.state
        has_batch = self._batch is not None
        assert has_batch == (state in WITH_RUNNER), f"a call is {state}, and its batch is {self._batch}"
        if has_batch:
            assert not self._inputs, "a call was sent with futures among its arguments"
        if state is WAITING:
            assert not all(future.done() for future in self._inputs.values()), "a call waits for nothing"
        if state is UNCONFIRMED:
            assert self._poll is not None, "a call without `verify` waits for a confirmation"
        if state is INTERRUPTED:
            assert not self.is_delivering, "a call was interrupted while it changed the user's files"
        if state is ENDED:
            assert self._arguments is NO_ARGUMENTS, "a call has ended, and keeps its arguments"
        assert count_retries_left(self.history, self._spec.options.retries) >= 0, (
            "a call has too many retries"
        )

    def add_files(self, files: CallFiles, directory: str) -> None:
        """Called before `start`. Outputs go to `directory`."""
        options = self._spec.options
        if files.inputs and self._queue.has_volunteers:
            files = files.for_volunteers()
        self._files = files.pack(directory, options.keeps_failed_outputs, options.project)
        self._own_paths = {blob: path for file in files.inputs for blob, path in file.own_paths.items()}
        self._patterns = files.outputs
        self._directory = directory
        self._queue.recent.keep_files(self._files)
        if files.outputs:
            self._takes_files = True
            self._queue.open_output_writer()

    @abstractmethod
    def _enqueue(self, is_retry: bool) -> None:
        """Have `make_batch` called when there is a slot."""

    @abstractmethod
    def _on_returned(self, batch: Batch, returned: Returned) -> None:
        """Deliver the results. Exactly one of the four `_on` methods, or `_separate`, is called."""

    @abstractmethod
    def _on_answered(self, answer: PeerAnswer, is_unchecked: bool) -> None:
        """Deliver results that were data. `is_unchecked`: a spot check has let them pass without repeating them."""

    @abstractmethod
    def _on_failed(self, error: BaseException) -> None: ...

    @abstractmethod
    def _on_cancelled(self) -> None: ...

    @abstractmethod
    def _describe(self) -> str:
        """Name the call in an error."""

    def _note_attempt(self, batch: Batch, attempt: AttemptRecord, is_repeated: bool) -> None:  # noqa: B027
        """For a journal. Called only with `Options.measures_memory`."""

    def _begin_delivery(self, is_wanted: Callable[[], bool]) -> bool:
        """Return whether to put the files of a successful attempt in place, which then happens at once."""
        return is_wanted()

    def _is_last(self) -> bool:
        """Return whether it is known to be the last call of a map that has not ended."""
        return False

    def _name_item(self) -> tuple[int, str]:
        """Return the number and the label under which its changes to the user's files are recorded."""
        return 0, ""

    def _separate(self) -> None:
        """Queue each of the calls on its own, with the `history` so far. Called only if `count` exceeds 1."""
        raise AssertionError(self)

    def start(self) -> None:
        """Queue the call, as soon as the futures among its arguments are done."""
        options = self._spec.options
        is_choosy = options.cores or options.memory or options.gpus or options.labels
        if is_choosy and (why := self._queue.explain_misfit(options)):
            if self._move("fail"):
                error = JobFailed(f"{self._describe()} was not run: {why}", why)
                self._release()
                self._on_failed(error)
        elif self._inputs:
            if self._move("await inputs"):
                _InputWatcher(self._inputs.values(), self)
        else:
            self._enqueue(is_retry=False)

    def on_inputs_done(self) -> None:
        if self._move("inputs done"):
            self._enqueue(is_retry=False)

    def has_started(self) -> bool:
        batch = self._batch
        if self.history or self.where:
            return True
        return batch is not None and batch.started

    def make_batch(self, expected_ns: float) -> Batch | None:
        """Return the next attempt; None if the call has ended instead. `expected_ns` is 0 if it is unknown."""
        if self._inputs and not self._insert_inputs():
            return None
        name, function, program, options, _, trailer, _ = self._spec
        history = self.history
        cost_ns = 0
        is_predictable = expected_ns and not history
        if is_predictable and may_prefetch(options):
            cost_ns = int(expected_ns) + OVERHEAD_NS
        batch = Batch(program, function, self._arguments, self._on_end, options.memory, 0, cost_ns)
        if options.timeout is not None:
            batch.timeout_ns = options.timeout_ns
        batch.name = name
        batch.wait_s = options.wait
        if history:
            batch.history = history
            batch.retries_left = count_retries_left(history, options.retries)
            batch.may_move = may_move(history, options.retries)
        else:
            batch.retries_left = options.retries
            batch.may_move = options.retries > 0
        # A plain `submit` leaves all of the following at the defaults of the class.
        if trailer:
            batch.arguments = self._arguments._replace(tail=self._arguments.tail + trailer)
        if self.count > 1:
            batch.calls = self.count
        if options.cores:
            batch.cores = options.cores
        if self._files:
            batch.files = self._files
            batch.own_paths = self._own_paths
        if options.gpus or options.labels:
            batch.gpus = to_amount(options.gpus)
            batch.labels = options.labels
        if options.measures_memory:
            batch.measures_memory = True
        if poll := self._poll:
            batch.program = ask_for_data(program)
            batch.eligibility = poll.eligibility
            batch.is_silent = bool(poll.answers)
        with self._queue.state_lock:
            if not self._advance("send"):
                return None
            self._batch = batch
        return batch

    def cancel(self, running: bool) -> None:
        """End the call if it has not started, and never retry it. With `running`, interrupt it otherwise."""
        trigger: CallTrigger = "interrupt" if running else "withdraw"
        with self._queue.state_lock:
            if self.is_delivering:
                return
            if not self._advance(trigger):
                return
            batch = self._batch
        if batch is None:
            self._release()
            self._on_cancelled()
        elif running or not batch.started:
            if running:
                self._queue.attempts.has_unseen_endings = True
            self._queue.stop(batch, running)

    def _advance(self, trigger: CallTrigger) -> bool:
        """Apply `TRANSITIONS`, and return whether the present state lists the trigger. The caller has the lock."""
        state = TRANSITIONS[self.state].get(trigger)
        if state is None:
            return False
        self.state = state
        if state not in WITH_RUNNER:
            self._batch = None
        return True

    def _move(self, trigger: CallTrigger) -> bool:
        """Take the lock, and `_advance`."""
        with self._queue.state_lock:
            return self._advance(trigger)

    def _insert_inputs(self) -> bool:
        """Replace the futures by their results. If one has none, end the call in the same way."""
        try:
            self._arguments, modules = insert_results(self._arguments, self._inputs, self._snapshots)
            self._inputs = {}
            self._snapshots = NO_SNAPSHOTS
            if modules:
                program = self._queue.program.extend(self._spec.program, modules=modules)
                self._spec = self._spec._replace(program=program)
        except CancelledError:
            self.cancel(running=False)
        except BaseException as error:  # noqa: BLE001 - the call fails like its argument
            if self._move("fail"):
                self._release()
                self._on_failed(error)
        return self.state is QUEUED

    def _on_end(self, batch: Batch, end: BatchEnd) -> None:
        """Called in the runner's thread. Large data and files are passed on to the thread that writes outputs."""
        is_disk_full = type(end) is Returned and end.store_failed
        if is_disk_full and self._takes_files and not batch.where:
            self._queue.open_output_writer().submit(partial(self._make_room, batch, end))
        else:
            self._read_end(batch, end)

    def _make_room(self, batch: Batch, end: BatchEnd) -> None:
        """A local worker has lacked room, which the versions kept for `zlb undo` may give to its next attempt."""
        open_recorder = self._spec.options.open_recorder or self._queue.open_recorder
        try:
            if not has_met_full_disk(batch.history):
                open_recorder().make_room_for_retry()
        finally:
            self._read_end(batch, end)

    def _read_end(self, batch: Batch, end: BatchEnd) -> None:
        has_input_files = self._files or batch.program.setup.files
        is_data = batch.data or self._poll
        if has_input_files and (path := _find_damaged(batch)):
            text = f"{path} has changed since {self._describe()} was submitted, and before it was read"
            error = OSError(f"{text}: keep a large file unchanged until its calls have ended")
            self._conclude(batch, end, error)
        elif is_data and _has_results(end, batch):
            packed = batch.data.packed if batch.data else end.results
            if isinstance(packed, Blob):
                self._queue.open_output_writer().submit(partial(self._read_data, batch, end))
            else:
                self._read_data(batch, end)
        elif (reports := self._queue.reports) and reports.refusal and _has_results(end, batch):
            self._conclude(batch, end, self._explain_refused(reports.refusal))
        elif self._takes_files and _has_files(end, batch):
            self._queue.open_output_writer().submit(partial(self._write_outputs, batch, end))
        elif self._takes_files and type(end) is Returned and (notices := self._list_notices(batch, end)):
            self._queue.open_output_writer().submit(partial(self._compare_paths, batch, end, notices))
        else:
            self._conclude(batch, end)

    def _list_notices(self, batch: Batch, end: BatchEnd) -> list[tuple[str, str]]:
        """Return those of successful calls in a project, unless the user's disk is not here to compare them with."""
        options = self._spec.options
        if not options.project_root or options.hold_files or not _has_results(end, batch) or end.failed:
            return []
        return objections.list_notices(end.results)

    def _compare_paths(self, batch: Batch, end: Returned, notices: list[tuple[str, str]]) -> None:
        error = None
        try:
            if objection := objections.find_objection(notices, batch.where):
                if self._repeat_at_home(batch, end, objection):
                    return
                error = self._object(objection, end.results, batch.where)
        except Exception as raised:  # noqa: BLE001 - the call fails
            error = raised
        self._conclude(batch, end, error, is_objection=True)

    def _repeat_at_home(self, batch: Batch, end: Returned, objection: str) -> bool:
        """Return whether the batch runs again, on this machine. The call stays `SENT` meanwhile."""
        home = self._queue.home
        where = batch.where
        if home is None or batch.is_repeated_at_home or not batch.may_move or self.state is not SENT:
            return False
        notices = objections.list_notices(end.results)
        if objections.has_lasting_effects(notices, end.results):
            return False
        batch.where = ""
        batch.started = False
        batch.output = b""
        batch.is_repeated_at_home = True
        if home.offer(batch):
            batch.where = where
            return False
        relay_notices([notice for notice in notices if notice[0]], where, warns=True)
        objections.announce_repetition(objection)
        return True

    def _object(self, objection: str, results: bytes | Blob, where: str) -> Exception:
        """Return the error that replaces successful results. A worker sends each warning only once, so these pass."""
        if self._spec.options.spool:
            values, _ = unpack_results(results, where)
            return objections.make_error(objection, self._describe(), values[0])
        relay_notices(objections.list_notices(results), where, warns=True)
        return objections.make_error(objection, self._describe())

    def _store_files(
        self,
        container: bytes | Blob,
        has_failed: bool,
        is_wanted: Callable[[], bool],
        may_use_own_disk: bool = True,
        peer: str = "",
        is_refused: bool = False,
    ) -> Blob:
        """Return the results without the files."""
        from zlb.workspace.outputs.receiver import (
            ArrivedAttempt,
            OutputDestination,
            choose_scope,
            write_outputs,
        )

        options = self._spec.options
        whole = Blob(container) if isinstance(container, bytes) else container
        if options.hold_files:
            results, self.outputs = options.hold_files(whole, has_failed)
            return results
        attempt = ArrivedAttempt(
            whole,
            has_failed,
            is_verified=self._poll is not None,
            item=self._name_item(),
            needs_room_ahead=may_use_own_disk and not self._is_last(),
            peer=peer,
            submitted_ns=self._spec.submitted_ns,
            is_refused=is_refused,
        )
        destination = OutputDestination(
            self._directory or os.getcwd(),
            choose_scope(self._patterns, options.project_root, options.project_parts),
            options.spool,
            options.keeps_failed_outputs,
            options.open_recorder or self._queue.open_recorder,
            options.release_spare,
        )
        may_deliver = is_wanted if has_failed else partial(self._begin_delivery, is_wanted)
        results, self.outputs = write_outputs(attempt, destination, may_deliver)
        if self.outputs.receipt:
            self._queue.undo_records.add(self.outputs.receipt.recorder)
        return results

    def _write_outputs(self, batch: Batch, end: Returned) -> None:
        """The call stays `SENT` meanwhile, so its future completes only after this, and it can still be cancelled."""
        objected = None
        try:
            has_failed = end.failed > 0 or batch.expired
            objection = objections.find_objection(self._list_notices(batch, end), batch.where)
            if objection and self._repeat_at_home(batch, end, objection):
                return
            results = self._store_files(
                end.results,
                has_failed,
                lambda: self.state is not INTERRUPTED,
                batch.may_use_own_disk,
                batch.where,
                is_refused=bool(objection),
            )
            objection = objection or self.outputs.conflict
            if objection and not has_failed:
                objected = self._object(objection, results, batch.where)
        except Exception as error:  # noqa: BLE001 - the call fails
            self._conclude(batch, end, self._explain_unstored(error))
        else:
            self._conclude(batch, end._replace(results=results), objected, is_objection=True)

    def _explain_refused(self, why: str) -> JobFailed:
        return JobFailed(f"the result of {self._describe()} is discarded: {humanize.text(why)}", why)

    def _explain_unstored(self, error: Exception) -> JobFailed:
        text = f"the output files of {self._describe()} cannot be stored"
        if isinstance(error, OSError) and error.errno in FULL_DISK_ERRORS:
            return DiskFull(f"{text} on this machine: {error}")
        return JobFailed(f"{text}: {error}")

    def _read_answer(self, batch: Batch, end: Returned) -> PeerAnswer:
        """A missed path is that machine's failure, so a check goes on to a machine that may have it."""
        from zlb.calls.client.answer_comparison import make_failure, read_answer
        from zlb.calls.packing.volunteer_results import DataResults

        data = batch.data or DataResults(end.results)
        answer = read_answer(batch.where, data, self.count, end.busy_ns, self._takes_files)
        reports = self._queue.reports
        difference = answer.difference or (reports and reports.withheld.get(answer.where))
        if difference and (referee := self._queue.find_referee()):
            referee.note_difference(answer.where, difference)
        has_users_disk = self._spec.options.hold_files is None
        has_values = len(answer.errors) < len(answer.values)
        if has_users_disk and has_values and (why := find_missed_path(answer.notices)):
            return make_failure(answer.where, len(answer.values), JobFailed(why))
        return answer

    def _read_data(self, batch: Batch, end: Returned) -> None:
        answer = self._read_answer(batch, end)
        self._conclude(batch, end._replace(results=b"", failed=len(answer.errors)), answer=answer)

    def _conclude(
        self,
        batch: Batch,
        end: BatchEnd,
        error: Exception | None = None,
        answer: PeerAnswer | None = None,
        is_objection: bool = False,
    ) -> None:
        """Decide what follows a batch. `answer` is its results as data.

        An `error` is a failure in this process, unless it `is_objection` to what the batch has done.
        """
        verdict = self._judge(batch, end, error, answer)
        where = batch.where
        if (error and not is_objection) or batch.dropped_bytes:
            where = ""  # no peer is to blame
        with self._queue.state_lock:
            step = choose_next_step(self.state, verdict, self.count)
            self.where = where
            self._advance(step)
        match step:
            case "deliver":
                assert type(end) is Returned
                self._on_returned(batch, end)
            case "fail":
                self._on_failed(error or self._explain_last(batch, end))
            case "cancel":
                self._on_cancelled()
            case "separate":
                self._separate()
            case "retry":
                self._enqueue(is_retry=True)
                return
            case "weigh":
                self._weigh(batch, answer or self._make_failure(batch, end))
                return
        self._release()

    def _judge(
        self, batch: Batch, end: BatchEnd, error: Exception | None, answer: PeerAnswer | None
    ) -> BatchVerdict:
        """Record an attempt, and return how it has ended."""
        if self._poll and batch.is_unrepeatable and not error and self._poll.waive():
            return "unverified"
        if self._poll and end == NONE_ELIGIBLE and not error and self._poll.turn_to_trusted():
            return "repeatable"
        has_succeeded = _has_succeeded(batch, end, answer)
        if not has_succeeded:
            attempt = _record_attempt(batch, end, answer)
            if error is None and self._should_repeat(batch, end, attempt):
                self._log_attempt(batch, attempt, is_repeated=True)
                return "repeatable"
            self._log_attempt(batch, attempt, is_repeated=False)
        elif self._spec.options.measures_memory:  # only a journal records a success
            self._log_attempt(batch, _record_attempt(batch, end, answer), is_repeated=False)

        if type(end) is Recalled:
            return "recalled"
        if error:
            return "failed"
        if answer:
            return "unverified"
        if poll := self._poll:
            if batch.where:  # a machine's word that the call has crashed is an answer too
                return "unverified"
            if poll.fallback:  # no machine has run it, but the poll has an earlier answer to settle for
                return "unverified"
        if has_succeeded or _has_results(end, batch):
            return "returned"
        return "failed"

    def _log_attempt(self, batch: Batch, attempt: AttemptRecord | None, is_repeated: bool) -> None:
        if attempt is None:  # no call has started
            return
        self._queue.attempts.add(batch, attempt, is_repeated and self.state is SENT)
        if self._spec.options.measures_memory:
            self._note_attempt(batch, attempt, is_repeated)
        if is_repeated:
            self.history += (attempt,)

    def _explain_last(self, batch: Batch, end: BatchEnd) -> BaseException:
        """Return the error of the whole call, whereas `_explain` returns that of one attempt."""
        if self._poll and end == NONE_ELIGIBLE:
            return JobFailed(f"{self._describe()} cannot be verified: {self._poll.explain_deadlock()}")
        if self._poll and self._poll.answers and isinstance(end, NotRun):
            why = humanize.shorten(end.why)
            return JobFailed(f"{self._describe()} has run, but cannot be verified: {why}", end.why)
        return self._explain(batch, end)

    def _explain(self, batch: Batch, end: BatchEnd) -> BaseException:
        if batch.disk_error:
            return self._explain_unstored(batch.disk_error)
        error = _explain_failure(self._describe(), self._spec.options, batch, end)
        if batch.expired and type(end) is Returned and end.interrupted:
            # What the interrupt has raised shows where the call was stuck, or has a command's output.
            if batch.data or (self._poll and end.results):
                error.__cause__ = self._read_answer(batch, end).errors.get(0)
            elif end.results:
                error.__cause__ = MapDelivery(1, end.results, batch.where).unpack().errors.get(0)
        return error

    def _make_failure(self, batch: Batch, end: BatchEnd) -> PeerAnswer:
        from zlb.calls.client.answer_comparison import make_failure

        return make_failure(batch.where, self.count, self._explain(batch, end))

    def _weigh(self, batch: Batch, answer: PeerAnswer) -> None:
        """Accept an answer that is data, or queue the call for another machine."""
        poll = self._poll
        confirmed: PeerAnswer | None = answer
        if poll:
            confirmed = poll.add(answer)  # it may be slow, so the call can be cancelled meanwhile
        with self._queue.state_lock:
            step = choose_answer_step(self.state, is_confirmed=confirmed is not None)
            self.where = batch.where
            self._advance(step)
        match step:
            case "cancel":
                self._on_cancelled()
                self._release()
            case "ask again":
                self._enqueue(is_retry=True)
            case "accept":
                assert confirmed is not None
                awaits_spot_check = poll and poll.hold(confirmed, partial(self._accept, confirmed))
                if not awaits_spot_check:
                    self._accept(confirmed)

    def _accept(self, answer: PeerAnswer) -> None:
        if answer.container:
            self._queue.open_output_writer().submit(partial(self._deliver, answer))
        else:
            self._deliver(answer)

    def _deliver(self, answer: PeerAnswer) -> None:
        error: Exception | None = None
        is_unchecked = bool(self._poll and self._poll.is_unchecked)
        if self._poll and self._poll.is_revoked(answer):
            if self._move("ask again"):
                self._enqueue(is_retry=True)
            return
        reports = self._queue.reports
        if why := (reports and reports.refusal) or find_repeated_draws(answer.notices):
            error = self._explain_refused(why)
        try:
            if answer.container and not error:
                self._store_files(answer.container, bool(answer.errors), lambda: self.state is ACCEPTED)
        except Exception as raised:  # noqa: BLE001 - the call fails
            error = self._explain_unstored(raised)
        if self.outputs.conflict and not (error or answer.errors):
            command_result = answer.values[0] if self._spec.options.spool else None
            error = objections.make_error(self.outputs.conflict, self._describe(), command_result)
        if error:
            if self._move("fail"):
                self._on_failed(error)
                self._release()
        elif self._move("deliver"):
            self._on_answered(answer, is_unchecked)
            self._release()

    def _should_repeat(self, batch: Batch, end: BatchEnd, attempt: AttemptRecord | None) -> bool:
        """`retries` is for crashes and faults of a peer. The call's own exception or timeout needs `tries` above 1.

        With `verify`, a failure that is not repeated here is an answer, so `_weigh` may still ask another machine.
        """
        if attempt is None:
            return self._may_start_later(batch, end)
        if type(end) is Returned and end.interrupted and not batch.expired:  # somebody wants it to stop
            return False
        if type(end) is Returned and USED_UP in end.last_error:
            return False
        return should_repeat(self.history, attempt, self._spec.options.retries, self._spec.options.tries)

    def _may_start_later(self, batch: Batch, end: BatchEnd) -> bool:
        """Return whether to queue calls again that have not started, which is not an attempt."""
        if type(end) is Returned:
            return self.count > 1  # perhaps only one argument has failed to load
        if not isinstance(end, NotRun):
            return batch.is_postponed
        if end == NONE_ELIGIBLE:  # machines may disagree on one call only
            return self.count > 1
        # Perhaps its data did not fit beside that of earlier calls.
        needed = {*batch.function.blobs, *batch.arguments.head, *batch.arguments.buffers, *batch.files}
        return self._queue.recent.shrink(needed) or self.count > 1

    def _release(self) -> None:
        """Free the arguments, although a queue or a future among them may still refer to this call."""
        self._snapshots = NO_SNAPSHOTS
        self._arguments = NO_ARGUMENTS
        self._inputs = {}
        self._files = ()
        if self._poll:
            self._poll.close()


class _InputWatcher:
    """A watcher that tells a call when all futures are done.

    A future never forgets its callbacks. So this lets go of the call, which would keep a whole chain of results alive.
    """

    def __init__(self, futures: Iterable[Future[Any]], call: Call) -> None:
        self._left = list(futures)
        self._calls = [call]
        self._wait_for_next()

    def _wait_for_next(self, _done: object = None) -> None:
        while self._left:
            if not (future := self._left.pop()).done():
                future.add_done_callback(self._wait_for_next)
                return
        self._calls.pop().on_inputs_done()


def _has_results(end: BatchEnd, batch: Batch) -> TypeGuard[Returned]:
    return type(end) is Returned and not (end.interrupted or batch.expired)


def _has_succeeded(batch: Batch, end: BatchEnd, answer: PeerAnswer | None) -> bool:
    """Return whether all calls of an attempt have succeeded."""
    if type(end) is not Returned or batch.expired:
        return False
    if answer and answer.errors:
        return False
    return not (end.failed or end.interrupted or end.load_failed or end.store_failed)


def _record_attempt(batch: Batch, end: BatchEnd, answer: PeerAnswer | None) -> AttemptRecord | None:
    """Return how an attempt has ended; None if no call has started."""
    duration_ns = batch.ran_ns
    blames_peer = batch.blames_peer
    if type(end) is Returned:
        duration_ns = end.busy_ns or duration_ns
        if _has_succeeded(batch, end, answer):
            outcome, cause = RETURNED, ""
        elif batch.expired:
            outcome, cause = TIMED_OUT, "a timeout"
        elif end.store_failed:
            outcome, cause = RAISED, FULL_DISK
            blames_peer |= _may_fit_alone(batch)
        elif end.load_failed:
            return None
        elif answer and answer.errors:
            outcome, cause = RAISED, format_error(answer.errors[max(answer.errors)])
        else:
            outcome, cause = RAISED, summarize_traceback(end.last_error)
    elif type(end) is Died:
        if batch.expired:
            outcome, cause = TIMED_OUT, "a timeout"
        else:
            outcome = MACHINE_LEFT if end.how.startswith(PEER_LEFT) else CRASHED
            cause = end.how
    else:
        return None
    devices = ",".join(batch.devices) if batch.devices else ""
    return AttemptRecord(
        outcome, batch.where, batch.started_at, duration_ns, end.peak_bytes, cause, blames_peer, devices
    )


def _may_fit_alone(batch: Batch) -> bool:
    """Return whether to repeat a call that has met a full disk, which the files of its neighbours may have filled."""
    has_files = bool(batch.files or batch.program.setup.files)
    return has_files and batch.retries_left > 0 and not has_met_full_disk(batch.history)


def _has_files(end: BatchEnd, batch: Batch) -> TypeGuard[Returned]:
    """Return whether there are output files to store now. Those of a verified call wait until it is `ACCEPTED`."""
    if type(end) is not Returned or batch.eligibility:
        return False
    if end.interrupted and not batch.expired:  # a command that has timed out still returns its files
        return False
    return has_outputs(end.results)


def _find_damaged(batch: Batch) -> str:
    blobs = (*batch.files, *batch.program.blobs.values())
    return next((blob.original for blob in blobs if isinstance(blob, FileBlob) and blob.is_damaged), "")


def _explain_failure(call: str, options: Options, batch: Batch, end: BatchEnd) -> BaseException:
    """Return the exception for a call that has no result and is not retried."""
    if batch.expired:
        return TimeoutError(f"{call} took longer than {options.timeout:g} s")
    if batch.dropped_bytes:
        return MemoryError(
            f"{call} returned {batch.dropped_bytes:,} bytes, which this program cannot allocate or store on its disk"
        )
    if isinstance(end, NotRun):
        return JobFailed(f"{call} {_describe_fate(batch)}: {humanize.shorten(end.why)}", end.why)
    if isinstance(end, Died):
        times = f"{len(batch.history) + 1} times, the last time " if batch.history else ""
        return WorkerLost(f"{call} ended its process {times}{_describe_death(end, batch)}")
    return CancelledError(f"{call} was interrupted by SIGINT")


def _describe_fate(batch: Batch) -> str:
    """Return what has become of a call whose last attempt was refused. It may have had effects all the same."""
    if batch.is_lost:
        return "may have started, but has no result"
    if not batch.history:
        return "was not run"
    if batch.history[-1].outcome is MACHINE_LEFT:
        return "was interrupted, and could not run again"
    return f"has failed ({batch.history[-1].cause}), and could not run again"


def _describe_death(died: Died, batch: Batch) -> str:
    """Return how a process ended and what may have been the reason, in a line or a few."""
    if not died.memory_bytes:  # it was lost with its machine
        return f"by {humanize.shorten(died.how)}"
    peak = died.peak_bytes / GIB
    memory = died.memory_bytes / GIB
    on = f" on {humanize.shorten(batch.where)}" if batch.where else ""
    text = f"by {died.how}{on} with {peak:.1f} of {memory:.1f} GiB in use"
    if died.how == "SIGKILL" and peak > memory / 2:
        text += ": out of memory?"
    printed = batch.output.decode(errors="replace").strip().splitlines()[-LAST_LINES:]
    return "\n  ".join([text, *printed])
