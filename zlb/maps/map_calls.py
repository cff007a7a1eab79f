"""One `map` in the queue: turns its rows into calls, and their ends into results."""

import math
import threading
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import CancelledError
from typing import TYPE_CHECKING

from zlb.calls.client.call_queue import CallQueue
from zlb.calls.client.lifecycle import Call, CallSpec, DiskFull, may_prefetch
from zlb.calls.client.map_delivery import MapDelivery, Unpacked
from zlb.calls.client.tally import format_error
from zlb.calls.exchange.command_errors import FIRST_ROUND, LAST_ROUND
from zlb.calls.exchange.missed_paths import MISSED_REPORT
from zlb.calls.packing.call_batch import Batch, BatchEnd, Returned
from zlb.calls.unread_failures import MapFailures
from zlb.core import humanize
from zlb.drivers.system.this_process import DirectoryReader
from zlb.maps.input_reader import MapInput, PackedRow, pack_rows
from zlb.maps.map_buffer import BatchSizer, CallRows, MapBuffer
from zlb.maps.plan import MapPlan
from zlb.maps.slot_numbers import choose_slot, replace_mark, write_slot
from zlb.protocols.calls.attempts import AttemptRecord, History
from zlb.store.buffers import BUFFER_BYTES_MIN
from zlb.workspace.notices import DISCARDED_TOPIC
from zlb.workspace.outputs.expected_outputs import ExpectedOutputs
from zlb.workspace.outputs.written_files import Written

if TYPE_CHECKING:
    from zlb.calls.client.answer_comparison import PeerAnswer
    from zlb.maps.halting import HaltCounter
    from zlb.maps.journal import Journal
    from zlb.maps.result_writer import ResultWriter
    from zlb.store.blobs import Blob

NO_OUTPUTS = Written()


def _needs_single_calls(plan: MapPlan, spec: CallSpec) -> bool:
    """Return whether each call needs a batch of its own."""
    is_reordered = plan.ordered and plan.order is not None
    if plan.halt or plan.numbers_slots or is_reordered:
        return True
    options = spec.options
    return bool(
        not may_prefetch(options)
        or options.project_root
        or spec.files
        or spec.program.setup.max_tasks_per_child
    )


class MapCalls:
    """A map as a `BatchSource`: it makes calls of the rows in its `buffer`, and delivers their results there.

    With a `writer`, which is a checkpoint or a keeper's store, results are stored on their way to the buffer, and it is
    the writer that gives their attempts to the `journal`. `entry.py` makes and starts it.
    """

    def __init__(
        self,
        queue: CallQueue,
        plan: MapPlan,
        spec: CallSpec,
        source: MapInput,
        writer: ResultWriter | None,
        journal: Journal | None,
    ) -> None:
        self.queue = queue
        self.spec = spec
        self.source = source
        options = self.options = spec.options
        self.writer = writer
        self.journal = journal
        self._has_ended: threading.Event | None = None
        """Only a map with an observer has this."""
        self.directory = DirectoryReader().read()
        self._expected = ExpectedOutputs(options.outputs, self.directory, self.spec.name, is_map=True)
        if options.spool:
            queue.open_output_writer()
        tally = queue.tallies.add_map(humanize.title(self.spec.name), source.size)
        # A keeper leaves unread failures to the submitter.
        logs_unread = plan.kind.logs_unread_failures and not source.is_packed
        self.buffer = MapBuffer(
            source,
            tally,
            plan.buffersize,
            plan.ordered,
            self._kick,
            self._stop,
            BatchSizer(plan.chunksize, _needs_single_calls(plan, spec)),
            MapFailures(spec.name) if logs_unread else None,
            skips_cancelled=bool(plan.halt),
        )
        self._is_queued = False
        self.is_paused = False
        self._calls: dict[_MapCall, None] = {}
        """Those that have left the buffer and have not ended."""
        self._ready: deque[_MapCall] = deque()
        """Of these, the ones that wait for a slot. They go before new rows."""
        self._cancels_running: bool | None = None
        """The argument of `cancel`, once that was called."""
        self._is_cut_off = False
        """Whether `cancel` has reached all running calls, so that no further delivery can begin."""
        self._failure: BaseException | None = None
        """Why it was aborted."""
        self.halt: HaltCounter | None = None
        """It decides in the thread that ends a call, before the slot is filled again."""
        self._open_max: float = 0
        """If not 0, how many `_calls` there may be, and none waits in a busy slot.

        The runner enforces the plan's limit too, but frees a slot a moment before its call is delivered or retried.
        That is too early if the call may halt the map, holds a slot number, or could be overtaken before its retry.
        """
        self._numbers_slots = plan.numbers_slots
        retries_in_order = plan.limit == 1 and options.tries > 1
        if plan.halt or plan.numbers_slots or retries_in_order:
            self._open_max = plan.limit or math.inf
        if plan.numbers_slots and not (plan.limit or queue.is_remote):
            self._open_max = queue.count_slots()
        if options.check and not writer:  # what a writer has stored counts as delivered
            options.check.referee.watch(self._redo_results)
        self._connect_journal()

    def _connect_journal(self) -> None:
        if self.journal:
            self.source.note_row = self.journal.note_row
            self.journal.follow(self.buffer.tally, self._list_running)
        if self.writer:
            self.writer.journal = self.journal

    @property
    def is_cancelled(self) -> bool:
        return self._cancels_running is not None

    def start_observer(self, observe: Callable[[threading.Event], None]) -> None:
        """Run `observe` in a thread, with an event that is set once all has ended and is stored.

        Call this before `begin`. The map stays in its queue until `observe` returns, so a shutdown waits for that.
        """
        has_ended = self._has_ended = threading.Event()

        def run() -> None:
            try:
                observe(has_ended)
            finally:
                self.queue.end(self)

        threading.Thread(target=run, name="zlb-journal", daemon=True).start()

    def begin(self) -> None:
        """Enter the queue. Calls start once the buffer has read their rows."""
        self.queue.begin(self)
        if self.writer:
            self.buffer.is_saving = True
            self.writer.start(self._deliver_now, self._end_journal, self._on_saved)

    def can_wait(self, ahead_ns: int) -> bool:
        if self._open_max or self._ready:
            return False
        return may_prefetch(self.options) and self.buffer.sizer.may_wait(ahead_ns)

    def take(self) -> Batch | None:
        self._is_queued = False
        while not self.is_paused:
            if self._ready:
                call = self._ready.popleft()
                if batch := call.make_batch(self.buffer.sizer.call_ns * call.count):
                    batch.backlog = self.buffer.backlog
                    if self._open_max:
                        batch.may_hold = False  # further calls would start meanwhile
                    if not self._is_queued:
                        self._is_queued = True
                        self.queue.enqueue(self)
                    return batch
            elif self._open_max and len(self._calls) >= self._open_max:
                break  # `remove` and `enqueue` queue this map again
            elif rows := self.buffer.take(self.queue.count_slots()):
                self._is_queued = True  # so that the new call does not kick the runner, which is here already
                self.add_call(rows)
                self._is_queued = False
            elif not self._ready:  # else a future among some arguments has just finished
                self._end_if_over()
                break
        return None

    @property
    def is_drained(self) -> bool:
        """Whether it is paused, and no call is with a worker or on its way to one."""
        return self.is_paused and not any(call.batch for call in list(self._calls))

    def set_paused(self, is_paused: bool) -> None:
        """No calls start during a pause."""
        self.is_paused = self.buffer.tally.is_paused = is_paused
        for call in list(self._calls):
            if batch := call.batch:
                batch.is_paused = is_paused
                if is_paused and batch.is_queued and not batch.is_postponed:
                    batch.is_postponed = True
                    self.queue.stop(batch, running=False)
        if self.buffer.backlog or self._calls:  # else it may not have begun
            self._kick()

    def _list_running(self) -> Iterator[tuple[int, Batch]]:
        for call in list(self._calls):
            batch = call.batch
            if batch is not None and batch.started and not batch.is_queued:
                yield call.first, batch

    def count_running(self) -> list[int]:
        """Return the number of calls in each batch that has started."""
        return [batch.calls for _, batch in self._list_running()]

    def finish_input(self, wait: bool) -> None:
        self.buffer.read_rest(wait)

    def cancel(self, running: bool) -> None:
        if running and self.journal and not self._cancels_running:
            self.journal.add_cancelled()
        self._cancels_running = running or self._cancels_running or False
        self.buffer.withdraw()
        for call in reversed(list(self._calls)):  # else cancelling one would start the next
            call.cancel(running)
        if running:
            self._is_cut_off = True
            self._finish_writer()
        self._end_if_over()

    def _finish_writer(self) -> None:
        """No more results will count, except that of a call whose files are being put in place."""
        if self.writer and not any(call.is_delivering for call in list(self._calls)):
            self.writer.finish()

    # -- for its calls

    def find_number(self, row: int) -> int:
        """Return the number of a row's item."""
        return self.journal.find_number(row) if self.journal else row

    def add_call(self, rows: CallRows, history: History = ()) -> None:
        if self.halt and self.halt.count_start(self.find_number(rows.first)):
            self._note_halt(self.halt)
            self.buffer.drop(len(rows.rows))
            self.cancel(self.halt.rule.kills)
            return
        slot = choose_slot({call.slot for call in list(self._calls)}) if self._numbers_slots else 0
        try:
            call = _MapCall(self, rows, history, slot)
        except Exception as error:  # noqa: BLE001 - raised in place of the result
            self.deliver(rows.first, MapDelivery(len(rows.rows), error))
            return
        self._calls[call] = None
        call.start()
        if self._cancels_running is not None:  # `cancel` may have missed it
            call.cancel(self._cancels_running)

    def abort(self, error: BaseException) -> None:
        """Stop all calls. The consumer gets `error`, once the writer has saved the results so far."""
        self._failure = self._failure or error
        if not self.writer:
            self.buffer.end_saving(self._failure)
        self.cancel(running=True)

    def deliver(self, first: int, delivery: MapDelivery, outputs: Written = NO_OUTPUTS) -> None:
        has_failed = bool(delivery.failed) or isinstance(delivery.results, BaseException)
        if self.halt and self.halt.count_end(has_failed):
            self._note_halt(self.halt)
            self._pass_on(first, delivery, outputs, has_failed)
            self.cancel(self.halt.rule.kills)
        else:
            self._pass_on(first, delivery, outputs, has_failed)

    def deliver_retried(self, number: int, outputs: Written) -> None:
        """Tell the writer of the files of a failed attempt that another will follow."""
        if self.writer:
            self._pass_on(number, MapDelivery(0, Unpacked([], {})), outputs, has_failed=True)

    def _note_halt(self, halt: HaltCounter) -> None:
        """No call starts after this."""
        if self.journal:
            self.journal.halt = halt.rule.phase
        self.buffer.withdraw()

    def _pass_on(self, first: int, delivery: MapDelivery, outputs: Written, has_failed: bool) -> None:
        shared = self._expected.find_shared(first, outputs) if outputs.names else ()
        if self.options.outputs and not has_failed:
            self._expected.add(outputs.names)
        if self.writer:
            self.writer.add(first, delivery, outputs, shared)
            return
        if self.journal:
            unpacked = delivery.unpack()
            self.journal.add_delivery(first, delivery, unpacked)
            if not isinstance(delivery.results, BaseException):
                delivery = delivery._replace(results=unpacked, failed=len(unpacked.errors))
        self.buffer.deliver(first, delivery)

    def enqueue(self, call: _MapCall) -> None:
        self._ready.append(call)
        self._kick()

    def remove(self, call: _MapCall) -> None:
        del self._calls[call]
        if call.is_delivering and self._is_cut_off:
            self._finish_writer()
        self._kick()

    def _kick(self) -> None:
        if self.buffer.is_over:
            self._end_if_over()
        elif not self._is_queued:
            self._is_queued = True
            self.queue.offer(self)

    def _redo_results(self, machine: str) -> None:
        if self.buffer.retract(machine):
            self._kick()

    def _stop(self) -> None:
        self.cancel(running=True)

    @property
    def has_one_call_left(self) -> bool:
        return len(self._calls) == 1 and not self.buffer.has_further_rows

    def _end_if_over(self) -> None:
        if not self.buffer.is_over:
            return
        # A program that has taken the last result closes the map, perhaps before the runner's thread gets here.
        if self.options.outputs and (self.buffer.is_complete or not self.is_cancelled):
            self._expected.report_missing()
        if self.writer and self.buffer.is_saving:
            self.writer.finish()
        else:
            self.buffer.finish_tally()
            self._end_journal()
            if self._has_ended is None:
                self.queue.end(self)
            else:
                self._has_ended.set()

    def _end_journal(self) -> None:
        if self.halt and self.buffer.is_complete and self.halt.count_rest(self.buffer.tally.read()):
            self._note_halt(self.halt)
        if self.journal:
            self.journal.end(self.buffer.is_complete, self._failure or self.buffer.input_error)

    # -- for the writer's thread

    def _deliver_now(self, first: int, delivery: MapDelivery) -> None:
        if delivery.calls:
            self.buffer.deliver(first, delivery)
            self._end_if_over()

    def _on_saved(self, error: BaseException | None) -> None:
        if error and self.journal:  # first, because the job's end is published as soon as saving has ended
            self.journal.fail(error)
        self.buffer.end_saving(error or self._failure)
        if error:  # further results would be lost
            self.cancel(running=True)
        self._end_if_over()


class _MapCall(Call):
    """One call of a map, or several short ones."""

    _last_attempt: tuple[AttemptRecord, bytes] | None = None
    """With what it has printed. Only kept for a journal."""

    def __init__(self, owner: MapCalls, rows: CallRows, history: History, slot: int) -> None:
        arguments, inputs = pack_rows(rows.rows, owner.spec.name, owner.source.has_only_scalars)
        self.slot = slot
        """The number that it keeps through all attempts; 0 if the map has none."""
        if slot:
            arguments = write_slot(arguments, slot)
        if not owner.source.is_packed:
            program = owner.queue.program.extend(owner.spec.program, arguments)
            if program is not owner.spec.program:
                owner.spec = owner.spec._replace(program=program)
        super().__init__(owner.queue, owner.spec, arguments, inputs)
        self._owner = owner
        self._rows = rows
        self.count = len(rows.rows)
        self.history = history
        owner.queue.recent.keep(self._arguments.buffers)
        self._directory = owner.directory
        row = rows.rows[0]
        files = row.files if isinstance(row, PackedRow) else None
        if owner.spec.files:
            files = owner.spec.files.merge(files)
        if files:
            self.add_files(files, owner.directory)

    @property
    def first(self) -> int:
        return self._rows.first

    @property
    def batch(self) -> Batch | None:
        """The attempt that a runner has."""
        return self._batch

    def _note_attempt(self, batch: Batch, attempt: AttemptRecord, is_repeated: bool) -> None:
        if is_repeated and self.outputs != NO_OUTPUTS:
            self._owner.deliver_retried(self.first, self.outputs)
            self.outputs = NO_OUTPUTS
        if not self._owner.journal:
            return
        if is_repeated:
            self._owner.journal.add_repeated(self._rows.first, self.count, attempt, batch.output)
        self._last_attempt = None if is_repeated else (attempt, batch.output)

    def _begin_delivery(self, is_wanted: Callable[[], bool]) -> bool:
        if self._owner.writer is None:
            return is_wanted()
        with self._queue.state_lock:
            self.is_delivering = is_wanted()
        return self.is_delivering

    def _is_last(self) -> bool:
        return self._owner.has_one_call_left

    def _name_item(self) -> tuple[int, str]:
        journal = self._owner.journal
        return self.first, journal.find_text(self.first) if journal and self._owner.writer else ""

    def _deliver_to_map(self, delivery: MapDelivery, outputs: Written = NO_OUTPUTS) -> None:
        if self._last_attempt:
            delivery = delivery._replace(attempt=self._last_attempt[0], printed=self._last_attempt[1])
        self._owner.deliver(self._rows.first, delivery, outputs)
        self._owner.remove(self)

    def _may_start_later(self, batch: Batch, end: BatchEnd) -> bool:
        """A command that all machines have declined may have easier terms to offer: see `FIRST_ROUND`."""
        if super()._may_start_later(batch, end):
            return True
        if not isinstance(end, Returned) or FIRST_ROUND not in self._arguments.join():
            return False
        self._arguments = replace_mark(self._arguments, FIRST_ROUND, LAST_ROUND)
        return True

    def _enqueue(self, is_retry: bool) -> None:
        self._owner.enqueue(self)

    def _describe(self) -> str:
        return f"call {self._owner.find_number(self.first)} of {self._spec.name}"

    def _separate(self) -> None:
        for number, row in enumerate(self._rows.rows, self._rows.first):
            self._owner.add_call(CallRows(number, [row]), self.history)
        self._owner.remove(self)

    def _on_returned(self, batch: Batch, returned: Returned) -> None:
        buffer = self._owner.buffer
        count = min(returned.done + returned.failed, self.count) or self.count  # engines do not count
        self._account(count, returned.busy_ns)
        delivery = MapDelivery(
            count, returned.results, batch.where, False, returned.failed, returned.last_error
        )
        needs_failures = buffer.tally.on_finished or buffer.unread  # for a bar, or for the log
        if needs_failures and not returned.done + returned.failed:
            unpacked = delivery.unpack()
            delivery = delivery._replace(results=unpacked, failed=len(unpacked.errors))
        if _tells_of_discarded(returned.results) and not self._spec.options.hold_files:
            # Unpacking gives the warning, also if nobody takes the results.
            delivery = delivery._replace(results=delivery.unpack())
        self._deliver_to_map(delivery, self.outputs)

    def _on_answered(self, answer: PeerAnswer, is_unchecked: bool) -> None:
        count = len(answer.values)
        errors = answer.errors
        self._account(count, answer.busy_ns)
        missed_reports = [("", text) for text in answer.notices if text.startswith(MISSED_REPORT)]
        delivery = MapDelivery(
            count,
            Unpacked(answer.values, errors, answer.size, missed_reports),
            answer.where,
            failed=len(errors),
            last_error=format_error(errors[max(errors)]) if errors else "",
            unchecked_rows=self._rows.rows[:count] if is_unchecked else (),
        )
        self._deliver_to_map(delivery, self.outputs)

    def _account(self, count: int, busy_ns: int) -> None:
        """Note how long the first `count` calls took, and put back the others."""
        buffer = self._owner.buffer
        first, rows = self._rows
        if busy_ns:
            buffer.sizer.measure(busy_ns / count)
        if count < self.count:
            buffer.put_back(CallRows(first + count, rows[count:]))

    def _on_failed(self, error: BaseException) -> None:
        if isinstance(error, DiskFull):  # every further call would be computed and dropped
            self._owner.abort(error)
            self._on_cancelled()
            return
        self._deliver_to_map(MapDelivery(self.count, error, self.where), self.outputs)

    def _on_cancelled(self) -> None:
        if self._owner.is_cancelled:
            self._owner.buffer.drop(self.count)
            self._owner.remove(self)
        else:  # a future among its arguments was cancelled
            self._on_failed(CancelledError())


def _tells_of_discarded(results: bytes | Blob) -> bool:
    """Results that came with output files are a blob even if they are small."""
    if not isinstance(results, bytes):
        results = bytes(results.view()) if results.size < BUFFER_BYTES_MIN else b""
    return DISCARDED_TOPIC.encode() in results
