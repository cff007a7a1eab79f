"""Records each attempt at each item of a map, for `zlb status` and `zlb logs`.

The thread that reads the input names the items. The threads that end calls add attempts, which wait in memory. Whoever
has the journal's file open calls `write` about twice a second, so that no call waits for a disk, and a checkpoint
commits an attempt together with its result. `checkpoint/journal_tables.py` has the stored form.
"""

import io
import pickle
import reprlib
import sqlite3
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

from msgspec.structs import replace

from zlb.calls.client.map_delivery import MapDelivery, Unpacked
from zlb.calls.client.tally import CallTally, format_error
from zlb.calls.exchange.results import SCALARS
from zlb.calls.packing.call_batch import Batch
from zlb.core.call_progress import summarize_traceback
from zlb.core.grid_errors import RemoteTraceback
from zlb.core.humanize import clip
from zlb.core.job_phase import Cancelled, Complete, Failed, Halted, JobPhase, Paused, Running
from zlb.core.job_summary import CANCELLED, Attempt, FailureGroup, JobSummary, RunningItem
from zlb.core.limits import (
    FAILURE_GROUPS_MAX,
    JOB_WARNINGS_MAX,
    JOURNAL_ARGUMENTS_BYTES_MAX,
    JOURNAL_TEXT_BYTES_MAX,
    RUNNING_ITEMS_MAX,
)
from zlb.maps.checkpoint.journal_tables import JournalWriter, NewAttempt
from zlb.protocols.calls.attempts import RAISED, RETURNED, AttemptRecord

NOT_RUN = "not run"
OTHER_CAUSES = "other causes"
NO_KEYS: Mapping[int, bytes] = MappingProxyType({})
RUNNING_OUTPUT_BYTES_MAX = 16 * 1024
"""The output of all running items in a summary, which other machines poll. Their streams have equal shares."""


class ItemNote(NamedTuple):
    """What the journal knows of an item."""

    number: int
    text: str
    arguments: bytes | None
    """Pickled, unless they are large."""


class Ending(NamedTuple):
    """What the value or exception of a call says. The first two are empty after a success."""

    cause: str = ""
    message: str = ""
    output: bytes = b""
    error: bytes = b""
    exit_code: int | None = None
    duration_ns: int = 0
    """0 if only its batch was timed."""


SUCCESS = Ending()
NoteItem = Callable[[int, Sequence[Any]], ItemNote]
ListRunning = Callable[[], Iterable[tuple[int, Batch]]]
"""Returns the batches that have started, each after the number of its first call."""
ReadEnding = Callable[[Any, BaseException | None], Ending]


def note_arguments(number: int, row: Sequence[Any]) -> ItemNote:
    """Describe a call by its arguments, as they are before it runs."""
    if SCALARS.issuperset(map(type, row)):
        return ItemNote(number, ", ".join(map(_short.repr, row)), pickle.dumps(row, 5))
    return ItemNote(number, clip(", ".join(map(_short.repr, row))), _pickle_if_small(row))


def list_labels(iterables: Sequence[Iterable[Any]]) -> set[str] | None:
    """Return the texts of a map's items; None if reading its input would consume it."""
    if not all(isinstance(items, list | tuple | set | range) for items in iterables):
        return None
    return {note_arguments(0, row).text for row in zip(*iterables, strict=False)}


def read_exception(value: Any, error: BaseException | None) -> Ending:
    """Failures of a function are grouped by the type of their exception."""
    if error is None:
        return SUCCESS
    remote = error.__cause__
    if isinstance(remote, RemoteTraceback):
        trace = remote.args[0]
        message = summarize_traceback(trace)
    else:
        trace = message = format_error(error)
        if remote is not None and isinstance(remote.__cause__, RemoteTraceback):  # where it timed out
            trace = remote.__cause__.args[0] + message
    return Ending(message.partition(":")[0] or "an exception", message, error=_encode(trace))


class Journal:
    """The record of a map's attempts. `summary` describes the job at its start. Any thread may use it."""

    def __init__(
        self,
        summary: JobSummary,
        note_item: NoteItem = note_arguments,
        read_ending: ReadEnding = read_exception,
        last_attempts: dict[int, Attempt] | None = None,
    ) -> None:
        self._last_attempts = last_attempts
        """Gets the last attempt of each call by its number, before the result is delivered. Its owner empties it."""
        self._summary = summary
        self._note_item = note_item
        self._read_ending = read_ending
        self._tally: CallTally | None = None
        self._list_batches: ListRunning = tuple
        self.phase: JobPhase = Running()
        self.halt: Halted | None = None
        """Set once `--halt` applies. The job ends in this phase, when its last commands have."""
        self._remark = ""
        """The latest warning of a keeper's runner. It is shown until another item ends."""
        self._notes: dict[int, ItemNote] = {}
        """Of the calls that have not ended."""
        self._pending: deque[NewAttempt] = deque()
        self._running_since: dict[int, int] = {}
        self._failures = {group.cause: group for group in summary.failures}
        self._lock = threading.Lock()
        """Guards the two above, and `_summary`."""
        self._writer = JournalWriter(summary.job)
        self._written: object = None

    @property
    def job(self) -> str:
        return self._summary.job

    def follow(self, tally: CallTally, list_running: ListRunning) -> None:
        """Called by the map, whose calls are numbered in the order of its input."""
        self._tally = tally
        self._list_batches = list_running
        tally.resume(self._summary.progress)

    def note_row(self, number: int, row: Sequence[Any]) -> None:
        self._notes[number] = self._note_item(number, row)

    def find_number(self, number: int) -> int:
        """Return the number of a call's item. A keeper's map has only the items that are left."""
        note = self._notes.get(number)
        return note.number if note else number

    def find_text(self, number: int) -> str:
        note = self._notes.get(number)
        return note.text if note else ""

    def add_repeated(self, first: int, count: int, attempt: AttemptRecord, printed: bytes) -> None:
        """Record an attempt that another will follow."""
        ending = Ending(attempt.outcome.value, attempt.cause, printed)
        for number in range(first, first + count):
            entry = _describe(self._notes[number], attempt, attempt.peer, ending, count, is_last=False)
            self._pending.append(NewAttempt(entry, b"", None))
            self._running_since.pop(number, None)
        with self._lock:
            repeated = self._summary.repeated + count
            lost_ns = self._summary.lost_ns + attempt.duration_ns
            self._summary = replace(self._summary, repeated=repeated, lost_ns=lost_ns)

    def add_cancelled(self) -> None:
        """Record the running attempts, which are about to be interrupted. A journal does not wait for their ends."""
        now = time.time_ns()
        for number, batch in self._list_batches():
            if note := self._notes.get(number):
                since = self._running_since.get(number, now)
                output, error = _read_output(batch)
                attempt = Attempt(
                    note.number,
                    note.text,
                    CANCELLED,
                    is_last=False,
                    cause=CANCELLED,
                    started_wall_ns=since,
                    duration_ns=max(0, now - since),
                    output=_keep_tail(output),
                    error=_keep_tail(error),
                    devices=clip(",".join(batch.devices)),
                )
                self._pending.append(NewAttempt(attempt, b"", None))

    def add_delivery(
        self,
        first: int,
        delivery: MapDelivery,
        unpacked: Unpacked,
        keys: Mapping[int, bytes] = NO_KEYS,
        identities: Mapping[int, bytes] = NO_KEYS,
    ) -> list[Attempt]:
        """Record the last attempts of some calls, and return them. See `NewAttempt` for the last two arguments."""
        attempts = []
        self._remark = ""
        for index, value in enumerate(unpacked.values):
            note = self._notes.pop(first + index)
            ending = self._read_ending(value, unpacked.errors.get(index))
            if delivery.printed and not (index or ending.output):
                shared = (
                    b"" if delivery.calls == 1 else b"\n(from this and the next %d)" % (delivery.calls - 1)
                )
                ending = ending._replace(output=delivery.printed + shared)
            if ending.cause:
                self._count_failure(note, ending)
            attempts.append(
                _describe(note, delivery.attempt, delivery.where, ending, delivery.calls, is_last=True)
            )
            key = keys.get(first + index, b"")
            identity = identities.get(first + index, b"")
            self._pending.append(NewAttempt(attempts[-1], key, note.arguments, identity))
        if self._last_attempts is not None:
            self._last_attempts.update(enumerate(attempts, first))
        return attempts

    def _count_failure(self, note: ItemNote, ending: Ending) -> None:
        with self._lock:
            count_failure(self._failures, clip(ending.cause), note.text, ending.message)

    @property
    def has_ended(self) -> bool:
        return not isinstance(self.phase, Running | Paused)

    def add_warning(self, text: str) -> None:
        """Note a warning that has nobody to read it yet."""
        self._remark = text
        with self._lock:
            warnings = self._summary.warnings
            if text not in warnings and len(warnings) < JOB_WARNINGS_MAX:
                self._summary = replace(self._summary, warnings=(*warnings, text))

    def end(self, is_complete: bool, failure: BaseException | None) -> None:
        """Note how the map has ended. Only the first call counts."""
        if self.has_ended:
            return
        if failure is not None:
            self.fail(failure)
        elif self.halt is not None:
            self.phase = self.halt
        elif self._failures:
            self.phase = Failed()
        else:
            self.phase = Complete() if is_complete else Cancelled()

    def fail(self, error: BaseException) -> None:
        """Note that the map as a whole has failed, whatever its end was otherwise."""
        self.phase = Failed(clip(str(error)))

    def summarize(self) -> JobSummary:
        phase = self.phase
        if isinstance(phase, Running):
            phase = Running(self._remark)
        summary = replace(self._summary.in_phase(phase), attempts=self._writer.position)
        progress = self._tally.read() if self._tally else summary.progress
        with self._lock:
            failures = tuple(sorted(self._failures.values(), key=lambda group: -group.count))
            running = self._list_running() if summary.is_open else ()
        if not summary.is_open and progress.state == "running":  # the tally ends after the last commit
            is_whole = progress.total in (None, progress.done) and self.phase != Cancelled()
            progress = replace(progress, state="complete" if is_whole else "cancelled")
        return replace(summary, progress=progress, running=running, failures=failures)

    def _list_running(self) -> tuple[RunningItem, ...]:
        """A call counts as running from when it was first seen so. The longest-running ones come first."""
        now = time.time_ns()
        known = self._running_since
        batches = dict(self._list_batches())
        printed = {number: _read_output(batch) for number, batch in batches.items()}
        self._running_since = {number: known.get(number, now) for number in printed}
        oldest = sorted(self._running_since.items(), key=lambda pair: pair[1])[:RUNNING_ITEMS_MAX]
        streams = sum(bool(data) for number, _ in oldest for data in printed[number])
        share = min(JOURNAL_TEXT_BYTES_MAX, RUNNING_OUTPUT_BYTES_MAX // max(streams, 1))
        items = []
        for number, since in oldest:
            if note := self._notes.get(number):
                output, error = (_keep_tail(data, share) for data in printed[number])
                items.append(RunningItem(note.number, note.text, since, output, error, batches[number].where))
        return tuple(items)

    @property
    def has_news(self) -> bool:
        return bool(self._pending) or self._written != self._list_news()

    def _list_news(self) -> object:
        return self.phase, self._remark, self._tally and self._tally.version, tuple(self._running_since)

    def drop_pending(self) -> None:
        """Free the attempts that cannot be written."""
        self._pending.clear()

    def write(self, db: sqlite3.Connection) -> None:
        """Add what is new to the open transaction."""
        self._written = self._list_news()
        self._writer.add(db, [self._pending.popleft() for _ in range(len(self._pending))])
        self._writer.save_summary(db, self.summarize())


def count_failure(groups: dict[str, FailureGroup], cause: str, item: str, message: str) -> None:
    """Add a failed item to the group of its cause."""
    if cause not in groups and len(groups) >= FAILURE_GROUPS_MAX - 1:
        cause = OTHER_CAUSES
    group = groups.get(cause) or FailureGroup(cause, 0, item, clip(message))
    groups[cause] = replace(group, count=group.count + 1)


def _describe(
    note: ItemNote, attempt: AttemptRecord | None, peer: str, ending: Ending, batch_calls: int, is_last: bool
) -> Attempt:
    """The calls of a batch share its start and its peak memory, and divide its duration."""
    if attempt is None:
        outcome = NOT_RUN
    elif is_last and attempt.outcome in (RETURNED, RAISED):  # which is about the whole batch
        outcome = (RAISED if ending.cause else RETURNED).value
    else:
        outcome = attempt.outcome.value
    attempt = attempt or AttemptRecord(RAISED)
    age_ns = time.monotonic_ns() - attempt.started_at if attempt.started_at else attempt.duration_ns
    return Attempt(
        note.number,
        note.text,
        outcome,
        is_last,
        ending.cause and clip(ending.cause),
        peer,
        time.time_ns() - age_ns,
        ending.duration_ns or attempt.duration_ns // batch_calls,
        attempt.peak_bytes,
        ending.exit_code,
        _keep_tail(ending.output),
        _keep_tail(ending.error),
        ending.message and clip(ending.message),
        attempt.devices and clip(attempt.devices),
    )


def _encode(text: str) -> bytes:
    """File names and arguments may contain surrogates."""
    return text.encode(errors="backslashreplace")


def _read_output(batch: Batch) -> tuple[bytes, bytes]:
    """Return `Attempt.output` and `error` so far. With --line-buffer, a command's tails repeat what it has printed."""
    if batch.stdout_tail or batch.stderr_tail:
        return batch.stdout_tail, batch.stderr_tail
    return batch.output, b""


def _keep_tail(data: bytes, size: int = JOURNAL_TEXT_BYTES_MAX) -> str:
    if not data:
        return ""
    text = data[-size:].decode(errors="replace")
    is_cut = len(data) > size
    return f"…{text[1:]}" if is_cut else text


class _ShortRepr(reprlib.Repr):
    """A `repr` of limited length, for the text of an item."""

    def __init__(self) -> None:
        super().__init__()
        self.maxstring = self.maxother = 200
        self.maxdict = self.maxlist = self.maxtuple = 12

    def repr_instance(self, value: Any, level: int) -> str:
        """A data frame or tensor takes milliseconds to print."""
        if hasattr(type(value), "shape") and getattr(value, "ndim", None):
            return f"<{type(value).__name__} {tuple(value.shape)}>"
        return super().repr_instance(value, level)

    def repr_bytes(self, value: bytes, level: int) -> str:
        return repr(value) if len(value) <= self.maxstring // 4 else f"<{len(value):,} bytes>"

    def repr_int(self, value: int, level: int) -> str:
        """Python refuses to print a very long one."""
        return repr(value) if value.bit_length() <= 256 else f"<an integer of {value.bit_length():,} bits>"


_short = _ShortRepr()


class _SmallFile(io.BytesIO):
    """A buffer that raises `OverflowError` when arguments are too large for the journal."""

    def write(self, data: Any) -> int:
        if self.tell() + memoryview(data).nbytes > JOURNAL_ARGUMENTS_BYTES_MAX:
            raise OverflowError
        return super().write(data)


def _pickle_if_small(row: Sequence[Any]) -> bytes | None:
    try:
        pickle.dump(tuple(row), file := _SmallFile(), 5)
    except Exception:  # noqa: BLE001 - too large, or a lambda or future; the record then has only the item's text
        return None
    return file.getvalue()
