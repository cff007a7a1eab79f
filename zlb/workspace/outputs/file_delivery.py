"""Puts the output files of one call in place, and decides what happens to the files that are there.

A call does not see the user's version of an output, unless that was sent. So what happens to an existing file depends
on what the call did: its lines are added if it appended, and the file is replaced if it overwrote it. Where that is
unknown, the file is replaced, and a warning says where its former version is.

That would lose what the user or another call has written since the submission. Such a file is a *conflict*: it stays,
the call's version is stored beside it, and the call fails. Its other files arrive all the same.
"""

import os
import stat
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple, Protocol

from zlb.drivers.system.fresh_status import fresh_lexists
from zlb.drivers.system.raw_files import file_type, has_range
from zlb.protocols.undo.retention import KEPT_DAYS
from zlb.protocols.undo.steps import VersionOrigin, has_lost_contents
from zlb.store.file_memory import recall, remember
from zlb.store.versions import sign_copy, sign_file
from zlb.workspace.change_rows import Change, digest_version
from zlb.workspace.directory.call_files import Writing
from zlb.workspace.notices import DISCARDED_TOPIC
from zlb.workspace.outputs.container import Output, OutputRow
from zlb.workspace.outputs.output_drafts import Drafts
from zlb.workspace.outputs.recent_deliveries import deliveries
from zlb.workspace.outputs.written_files import Written
from zlb.workspace.parts import show_name
from zlb.workspace.places import prepare_target, to_local
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.workspace.undo.changes import FileChanges
    from zlb.workspace.undo.recorder import Recorder

FAILED_SUFFIX = ".failed"
CONFLICT_SUFFIX = ".conflict-"
CONFLICT_DIGITS = 8
HEADER_BYTES_MAX = 64 << 10
LOG_SUFFIXES = frozenset(("", ".csv", ".dat", ".err", ".jsonl", ".list", ".log", ".out", ".tsv", ".txt"))
"""Other files that several items write alike are taken for indexes or caches, which each has built anew."""


class LateDelivery(Protocol):
    """What decides about files that arrive long after the call was made, and again after an interruption."""

    suffix: str
    """For a file that has to be stored beside the existing one."""
    label: str
    """Tells the attempt from the item's other ones, in the record of changes."""
    is_withheld: bool
    """Whether the attempt must not change the user's files, because the item has done so before."""

    def open_recorder(self) -> Recorder:
        """Return what records the changes of this job."""

    def claim(self, targets: Iterable[Path]) -> None:
        """Make sure that no earlier delivery to these paths will be repeated. They are about to change."""

    def may_replace(self, target: Path) -> bool:
        """Return whether the existing `target` is not a change of the user's."""

    def is_superseded(self, target: Path) -> bool:
        """Return whether the existing `target` is from a job that was submitted later."""

    def has_delivered(self, target: Path) -> bool:
        """Return whether the existing `target` is from this job."""

    def begin_append(self, target: Path, size: int) -> int:
        """Return the size that `target` had at the first try to append this call's lines. It has `size` now."""

    def restart_append(self, target: Path, size: int) -> None:
        """Note that the append begins at `size`, because the earlier place has the bytes of another attempt."""


class ArrivedFile(NamedTuple):
    """A file that is complete under a temporary name."""

    row: OutputRow
    draft: Path
    target: Path


class FileDelivery:
    """The outputs of a call without a project. Call `prepare`, then `apply`. Both raise `OSError` or `ValueError`.

    `submitted_ns` is when the call, or its map, was submitted, on the monotonic clock.
    """

    def __init__(
        self,
        directory: str,
        patterns: Sequence[str],
        has_failed: bool,
        late: LateDelivery | None,
        changes: FileChanges,
        submitted_ns: int,
    ) -> None:
        self._changes = changes
        self._submitted_ns = submitted_ns
        self._conflict = ""
        self._directory = directory
        self._patterns = patterns
        self._has_failed = has_failed
        self._late = late
        self._arrivals: list[ArrivedFile] = []
        self._names: list[str] = []
        self._extended: list[str] = []
        self.stored: dict[str, Path] = {}
        """Where `apply` has left each entry, by the name in its row."""

    def prepare(self, outputs: Sequence[Output], drafts: Drafts) -> None:
        """Check the names, and write the drafts. No existing file changes yet."""
        for output in outputs:
            row = output.row
            if row.change is not Change.FILE:
                raise ValueError(f"{row.name!r} is not a file, and the call has no project")
            is_appended = row.writing is Writing.APPENDED
            target = prepare_target(
                self._directory, row.name, self._patterns, is_appended, self._changes.make_folder
            )
            draft = drafts.write_for_user(output, target, target.parent, self._changes)
            self._arrivals.append(ArrivedFile(row, draft, target))

    def apply(self) -> Written:
        if self._late:
            self._late.claim(arrival.target for arrival in self._arrivals)
        for arrival in self._arrivals:
            self._note_stored(arrival.row.name, self._store(arrival, to_local(arrival.row.name)))
        return Written(self._names, self._extended, conflict=self._conflict, receipt=self._changes.receipt)

    def _note_stored(self, name: str, path: Path) -> None:
        self.stored[name] = path
        if not self._has_failed:
            deliveries.add(path.lstat())

    def _note_conflict(self, text: str) -> None:
        self._conflict = self._conflict or text

    def _store(self, arrival: ArrivedFile, name: str) -> Path:
        """Return where the file is now. `name` is the user's for its target."""
        row, draft, target = arrival
        late = self._late
        suffix = ""
        shown = show_name(name, target)
        is_taken = fresh_lexists(target)
        is_input = row.sent and not row.is_log
        if row.writing is Writing.APPENDED and not (self._has_failed and is_input):
            if _find_existing(target):
                self._extended.append(name)
            if _append(arrival, late, self._changes):
                self._check_header(arrival, shown)
        elif self._has_failed:
            suffix = _put_failed(draft, target, self._changes, may_be_repeated=late is not None)
            if suffix:
                announce_failed_version(shown, shown + suffix)
        elif not is_taken:
            self._changes.put(draft, target)
        elif late and not (_is_known(arrival) or self._may_replace(target, late)):
            suffix = late.suffix
            self._changes.put(draft, add_suffix(target, suffix), VersionOrigin.UNSENT)
            self._report_late_version(late, target, shown)
        else:
            suffix = self._replace(arrival, shown)
        self._names.append(name + suffix)
        return add_suffix(target, suffix)

    def _report_late_version(self, late: LateDelivery, target: Path, name: str) -> None:
        version = target.name + late.suffix
        if late.is_superseded(target):  # it would have replaced this job's version anyway
            self._warn(
                "superseded", f"{name} is from a later job, and is kept. This job's version is {version}"
            )
        else:
            text = f"{name} has changed since the job was submitted, so the job's version is {version}"
            self._note_conflict(f"{text}: to accept that one, move yours away and collect the job again")

    def _may_replace(self, target: Path, late: LateDelivery) -> bool:
        return self._changes.has_begun_to_replace(target) or late.may_replace(target)

    def _replace(self, arrival: ArrivedFile, name: str) -> str:
        """Store a file whose target exists. Return the suffix that it has got if that had to stay."""
        row, draft, target = arrival
        if was_sent(target, row):
            self._overwrite(arrival, name, is_unseen=False)
            return ""
        if self._is_from_other_call(arrival):
            return self._replace_other_calls(arrival, name)
        is_edited = row.sent and not self._late and is_unexpected_loss(arrival)
        if is_edited:
            suffix = self._store_beside(arrival)
            text = f"{name} has changed since it was sent, so the item's version is {target.name}{suffix}"
            self._note_conflict(f"{text}: merge the two, or run the item again")
            return suffix
        self._overwrite(arrival, name, is_unseen=not has_same_contents(draft, target))
        return ""

    def _is_from_other_call(self, arrival: ArrivedFile) -> bool:
        """Return whether the target was delivered after this call had been submitted."""
        row, draft, target = arrival
        status = target.lstat()
        if self._late:
            is_from_earlier_try = status.st_mtime_ns == row.mtime_ns and has_same_contents(draft, target)
            return not is_from_earlier_try and self._late.has_delivered(target)
        delivered_ns = deliveries.find_time_ns(status)
        return delivered_ns is not None and (row.sent is not None or delivered_ns >= self._submitted_ns)

    def _replace_other_calls(self, arrival: ArrivedFile, name: str) -> str:
        """Like `_replace`, for a target that another call has delivered."""
        row, draft, target = arrival
        is_equal = has_same_contents(draft, target)
        is_update = row.is_consulted and row.sent is not None and row.writing is not Writing.REPLACED
        if self._is_disposable(row) or not _find_existing(target):
            self._changes.put(draft, target)
        elif is_equal and not is_update:
            if _may_be_appended(row) and _looks_like_log(target):
                text = f"several items have written the same lines to {name!r}, which has them once"
                self._warn(
                    "same lines", f"{text}. If a script appends to it, {self._advise_on_appending(name)}"
                )
            self._changes.put(draft, target)
        elif row.writing is Writing.REPLACED:  # a shell would do the same
            text = f"several calls have written {name!r}, and only the last version is kept"
            self._warn("overwritten", f"{text}: give each call its own file")
            self._overwrite(arrival, name, is_unseen=False)
        elif row.sent or draft.stat().st_size:  # else the call has only opened it, as for a log without news
            suffix = self._store_beside(arrival)
            text = f"another item has also changed {name}, so this item's version is {target.name}{suffix}"
            advice = "give each item its own file"
            if _may_be_appended(row):
                advice = f"if items append to it, {self._advise_on_appending(name)}. Otherwise {advice}"
            self._note_conflict(f"{text}: {advice}")
            return suffix
        return ""

    def _store_beside(self, arrival: ArrivedFile) -> str:
        """Return the suffix. It depends only on the contents, so a repeated delivery leaves no second copy."""
        digest = digest_version(os.fspath(arrival.draft), 0, arrival.draft.stat().st_size)
        suffix = CONFLICT_SUFFIX + digest[:CONFLICT_DIGITS]
        path = add_suffix(arrival.target, suffix)
        if fresh_lexists(path) and not has_same_contents(arrival.draft, path):
            suffix = CONFLICT_SUFFIX + digest
        self._changes.put(arrival.draft, add_suffix(arrival.target, suffix), VersionOrigin.UNSENT)
        return suffix

    def _is_disposable(self, row: OutputRow) -> bool:
        """Return whether any call's version of this file will do."""
        return False

    def _advise_on_appending(self, name: str) -> str:
        return f"write a first line to {name} before the run, and send it"

    def _check_header(self, arrival: ArrivedFile, name: str) -> None:
        """The call has begun a file of its own, and that was appended to an existing one."""
        if not _repeats_first_line(arrival.draft, arrival.target):
            return
        text = f"each call begins {name} with the same line, such as a header, because its own copy is new"
        remedy = "write that first line before the run, and let calls add only their rows"
        if arrival.row.is_consulted:  # it has asked whether the file exists, and got a wrong answer
            self._note_conflict(f"{text}: {remedy}")
        else:
            self._warn("header", f"{text}: {remedy}")

    def _warn(self, topic: str, text: str) -> None:
        """Once for each program and directory, or for each detached job."""
        scope = self._late.suffix if self._late else self._directory
        warn_once(f"{DISCARDED_TOPIC}: {scope}: {topic}", text)

    def _overwrite(self, arrival: ArrivedFile, name: str, is_unseen: bool) -> None:
        """Replace the target, and warn if the user may miss its contents."""
        is_emptied = _find_existing(arrival.target) and not arrival.draft.stat().st_size
        is_surprising = is_unseen and is_unexpected_loss(arrival)
        origin = VersionOrigin.SENT
        if is_unseen:
            origin = VersionOrigin.EDITED if arrival.row.sent else VersionOrigin.UNSENT
        version = self._changes.put(arrival.draft, arrival.target, origin)
        fate = "Its former version is not kept"
        if version:
            fate = f"Its former version is kept for {KEPT_DAYS} days, as {version}"
        topic = f"{DISCARDED_TOPIC}: {self._changes.recorder.record.job}"
        if is_emptied:
            text = f"{name} had contents, and an item has left it empty"
            warn_once(f"{topic}: emptied", f"{text}. {fate}. Further such files are not named")
        elif is_surprising:
            text = f"outputs replace files that their calls have not seen, such as {name}"
            warn_once(f"{topic}: unseen {bool(version)}", f"{text}. {fate}")


def add_suffix(path: Path, suffix: str) -> Path:
    return path.with_name(path.name + suffix) if suffix else path


def announce_failed_version(name: str, beside: str) -> None:
    text = f"failed items do not replace your files, such as {name}: the item's version is {beside}"
    warn_once("failed versions", text)


def is_as_sent(target: Path, row: OutputRow) -> bool:
    """Return whether the existing `target` is the version that the call started with."""
    status = target.lstat()
    if file_type(status) != stat.S_IFREG or row.sent != sign_copy(status):
        return False
    return not row.detail or _has_sent_contents(target, row)


def was_sent(target: Path, row: OutputRow) -> bool:
    """Like `is_as_sent`, but its time may have changed, as after a `git checkout`."""
    return is_as_sent(target, row) or (
        file_type(target.lstat()) == stat.S_IFREG and _has_sent_contents(target, row)
    )


def _has_sent_contents(target: Path, row: OutputRow) -> bool:
    size = target.lstat().st_size
    if not (row.detail and row.sent and row.sent[0] == size):
        return False
    return digest_version(os.fspath(target), 0, size) == row.detail


def has_same_contents(draft: Path, target: Path) -> bool:
    status = target.lstat()
    if file_type(status) != stat.S_IFREG or status.st_size != draft.stat().st_size:
        return False
    return _begins_with(draft, target)


def is_unexpected_loss(arrival: ArrivedFile) -> bool:
    """Return whether a target that the call has not seen has contents which it may not have meant to discard."""
    row, draft, target = arrival
    existing = _find_existing(target)
    is_meant = row.writing is Writing.REPLACED and row.sent is None
    if not existing or is_meant or recall((FAILED_SUFFIX, sign_file(existing))):
        return False
    return not _begins_with(draft, target)


def _begins_with(draft: Path, target: Path) -> bool:
    with target.open("rb") as old, draft.open("rb") as new:
        return has_range(old, 0, os.fstat(old.fileno()).st_size, new)


def _is_known(arrival: ArrivedFile) -> bool:
    """Return whether the target has what the call was sent, or what an interrupted delivery has left."""
    row, draft, target = arrival
    if has_lost_contents(*sign_copy(target.lstat()), row.mtime_ns):
        return True
    return has_same_contents(draft, target) or _has_sent_contents(target, row)


def _find_existing(target: Path) -> os.stat_result | None:
    """Return the status of a regular file that has something to lose."""
    with suppress(FileNotFoundError):
        if file_type(status := target.lstat()) == stat.S_IFREG and status.st_size:
            return status
    return None


def _may_be_appended(row: OutputRow) -> bool:
    """Another program's append is recognized only by the earlier contents, which the item has to be sent."""
    return row.writing is Writing.UNKNOWN and not (row.sent and row.sent[0])


def _looks_like_log(path: Path) -> bool:
    if path.suffix.lower() not in LOG_SUFFIXES:
        return False
    with path.open("rb") as file:
        file.seek(-1, os.SEEK_END)
        return file.read() == b"\n"


def _append(arrival: ArrivedFile, late: LateDelivery | None, changes: FileChanges) -> bool:
    """Add what the call has added, or nothing if that fails. Return whether all of its file follows earlier lines.

    The file is extended even if the draft could replace it, because a program here may have it open as its log.
    """
    row, draft, target = arrival
    existing = _find_existing(target)
    size = existing.st_size if existing else 0
    first_size = late.begin_append(target, size) if late else size
    is_draft_whole = not existing or is_as_sent(target, row)
    if is_draft_whole and not _can_extend(target, row):
        changes.put(draft, target)
        return False
    is_new = not (row.sent and row.sent[0])
    start = row.sent[0] if row.sent and first_size else 0
    with draft.open("rb") as source:
        if (repeated := min(size - first_size, draft.stat().st_size - start)) > 0:
            source.seek(start)
            with target.open("rb") as file:
                is_ours = has_range(file, first_size, repeated, source)
            if is_ours:
                start += repeated
            elif late:
                late.restart_append(target, size)
        status = draft.stat()
        mtime_ns = status.st_mtime_ns if is_draft_whole else None
        changes.append(source, start, max(0, status.st_size - start), target, mtime_ns)
    if is_draft_whole:
        with suppress(PermissionError):  # it belongs to another account
            changes.set_mode(target, stat.S_IMODE(status.st_mode))
    return is_new and first_size > 0


def _repeats_first_line(draft: Path, target: Path) -> bool:
    """A header has further lines below it."""
    with draft.open("rb") as new, target.open("rb") as old:
        line = new.readline(HEADER_BYTES_MAX)
        return line.endswith(b"\n") and bool(new.read(1)) and old.read(len(line)) == line


def _can_extend(target: Path, row: OutputRow) -> bool:
    """Other hard links must not change: the call may have replaced the file by a longer one."""
    if not os.access(target, os.W_OK):
        return False
    status = target.lstat()
    has_same_mode = not (status.st_mode ^ row.mode) & stat.S_IRWXU
    return file_type(status) == stat.S_IFREG and status.st_nlink == 1 and has_same_mode


def _put_failed(draft: Path, target: Path, changes: FileChanges, may_be_repeated: bool) -> str:
    """Store a file of a failed call, but replace only what another failure has left. Return the suffix it needed."""
    is_taken = os.path.lexists(target) and not recall((FAILED_SUFFIX, sign_file(target.lstat())))
    if is_taken and may_be_repeated and _is_same_version(draft, target):
        is_taken = False  # an interrupted try has put it there
    suffix = FAILED_SUFFIX if is_taken else ""
    target = add_suffix(target, suffix)
    changes.put(draft, target, VersionOrigin.UNSENT)
    remember((FAILED_SUFFIX, sign_file(target.lstat())))
    return suffix


def _is_same_version(draft: Path, target: Path) -> bool:
    return sign_copy(draft.stat()) == sign_copy(target.lstat()) and has_same_contents(draft, target)
