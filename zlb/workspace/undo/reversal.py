"""Takes recorded steps back, the latest first. `protocols/undo/steps.py` judges each by what is at its path by then.

A dry run follows the same code, but only notes what each path would have.
"""

import errno
import os
import shutil
from collections import ChainMap
from collections.abc import Iterable, Mapping, MutableMapping, Sequence
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from zlb.drivers.system.batched_flushes import sync_outputs
from zlb.drivers.system.errors import NO_ROOM_ERRORS
from zlb.drivers.system.private_files import set_owner
from zlb.protocols.undo.steps import ABSENT, Action, Kind, PathState, StepVerdict, UndoStep, is_same, judge
from zlb.workspace.draft_names import name_draft, remove_abandoned, remove_draft
from zlb.workspace.undo import versions
from zlb.workspace.undo.changes import FileChanges, NotKept
from zlb.workspace.undo.deletions import Deletions
from zlb.workspace.undo.doubtful_outputs import DoubtfulOutputs
from zlb.workspace.undo.record import (
    AnyLine,
    FolderLine,
    OpenRecord,
    RecordedDelivery,
    Reopened,
    Reversed,
    UndoRecord,
)
from zlb.workspace.undo.recorder import Recorder
from zlb.workspace.undo.vacated_paths import VacatedPaths
from zlb.workspace.undo.versions import describe, find_status

CHANGED = "it has changed since"
LOST = "its former version is no longer kept"
INCOMPLETE = "its item has changed a file whose former version is no longer kept"
ALTERED = "its former version has been written to since, through another link or an open file: {}"
LAST_COPY = "its item has deleted a file that cannot come back"
MOVED_IN = "it may be the last copy of {}, which its item has removed: move it back, and undo again"
NOT_EMPTY = "it has other files"
NO_PARENT = "its directory is gone"


class Reversal:
    """A dry run of undoing some deliveries. It is also the base of the real one."""

    def __init__(self, record: UndoRecord, deliveries: Sequence[RecordedDelivery]) -> None:
        self.restored: MutableMapping[str, PathState] = {}
        """What each path has had again, in the order of the first change to it."""
        self.left: MutableMapping[str, str] = {}
        """Why each of the other paths is not as before. `jobs/undo.py` replaces a reason if it finds the job that made
        the change."""
        self.items: set[int] = set()
        """Those of which a change was reversed."""
        self._record = record
        self._deliveries = deliveries
        self._originals: dict[str, PathState] = {}
        for delivery in deliveries:
            for step in delivery.steps.values():
                self._originals.setdefault(step.path, step.before)
        self._vacated = VacatedPaths(record, ())
        self._is_whole_job = False
        self._timeless: set[str] = set()
        """Files of other accounts that were cut, and could not get their time back."""
        self._removed: MutableMapping[str, str] = {}
        """The paths that a dry run takes as removed, by their names in lower case."""

    def run_whole_job(self) -> Reversal:
        """Like `run`, for `zlb undo`, which also restores replaced files that the user has since deleted."""
        self._is_whole_job = True
        if not self._record.read_header().is_reversal:
            self._vacated = VacatedPaths(self._record, self._deliveries)
        return self.run()

    def run(self) -> Reversal:
        for delivery in reversed(self._deliveries):
            self._take_back(delivery)
        for path in self.left:
            self.restored.pop(path, None)
        return self

    def _take_back(self, delivery: RecordedDelivery) -> None:
        """`a.gz` must not go unless `a` comes back. A delivery stays whole if one of its versions is lost."""
        steps = delivery.steps.values()
        if lost := {step.path: self._explain_loss(step) for step in steps if self._is_lost(step)}:
            for step in steps:
                self.left.setdefault(step.path, lost.get(step.path, INCOMPLETE))
            return
        self._hold_moved_in(delivery)
        deletions = Deletions(delivery.steps)
        needed, others = deletions.order_steps()
        if any(delivery.steps[position].path in deletions.written for position in needed):
            trial = self._begin_trial(self._get_assumed())  # a file in the way would be gone before we know
            trial._try_steps(needed, delivery)
            self._hold_written(deletions, trial.left)
        self._try_steps(needed, delivery)
        self._hold_written(deletions, self.left)
        self._try_steps(others, delivery)

    def _hold_moved_in(self, delivery: RecordedDelivery) -> None:
        """zlb changes nothing outside. Once the user has moved such a file away, its step is undone like any other."""
        for step in delivery.steps.values():
            mark = delivery.last_copies.get(step.path)
            if mark is None or (mark.is_from_scratch and self._is_whole_job):  # see `_keep_doubtful`
                continue
            with suppress(OSError):  # its own step then fails in the same way
                if self._look(step.path) != ABSENT:
                    self.left.setdefault(step.path, MOVED_IN.format(mark.origin))

    def _begin_trial(self, assumed: MutableMapping[str, PathState]) -> Reversal:
        """Return a dry run that goes on from here, and does not affect this one."""
        trial = Reversal(self._record, ())
        trial._originals = self._originals
        trial._vacated = self._vacated
        trial.restored = ChainMap({}, assumed)
        trial.left = ChainMap({}, self.left)
        trial._removed = ChainMap({}, self._removed)
        return trial

    def _get_assumed(self) -> MutableMapping[str, PathState]:
        """Return what counts as restored, but is not on the disk."""
        return self.restored

    def _hold_written(self, deletions: Deletions, left: Mapping[str, str]) -> None:
        if any(path in left for path in deletions.deleted):
            for path in deletions.written:
                with suppress(OSError):  # its own step then fails in the same way
                    if self._look(path).kind is Kind.FILE:
                        self.left.setdefault(path, LAST_COPY)

    def _try_steps(self, positions: Iterable[int], delivery: RecordedDelivery) -> None:
        for position in positions:
            step = delivery.steps[position]
            if step.path in self.left:
                continue
            try:
                obstacle = self._try_step(position, step, delivery)
            except OSError as error:
                obstacle = error.strerror or str(error)
                if isinstance(error, NotKept):
                    obstacle += ". With ZLB_UNDO=0, zlb undo keeps nothing"
            if obstacle:
                self.left[step.path] = obstacle

    def _is_lost(self, step: UndoStep) -> bool:
        if not step.needs_version or self._has_version(step):
            return False
        try:
            return not is_same(self._look(step.path), step.before)
        except OSError:
            return True

    def _explain_loss(self, step: UndoStep) -> str:
        version = self._record.locate(step.version)
        return ALTERED.format(version) if step.version and versions.is_altered(version, step) else LOST

    def _try_step(self, position: int, step: UndoStep, delivery: RecordedDelivery) -> str:
        """Return why it cannot be reversed; nothing if it is."""
        if step.action is Action.APPEND and step.path in self._timeless:
            step = replace(step, is_open=True)
        present = self._look(step.path, step)
        verdict = judge(step, present, self._has_version(step))
        is_vacated = verdict is StepVerdict.CHANGED and present == ABSENT
        if is_vacated and self._vacated.may_refill(position, delivery):
            self.items.add(delivery.line.item)
            # A later append or new mode has gone with the file.
            verdict = StepVerdict.REVERSE if step.action is Action.PUT else StepVerdict.NOTHING
        if verdict is StepVerdict.REVERSE:
            if self._look(os.path.dirname(step.path)).kind is not Kind.DIRECTORY:
                return NO_PARENT
            is_removal = step.action is Action.PUT and present.kind is Kind.DIRECTORY
            if is_removal and not self._is_empty(step.path):
                return NOT_EMPTY
            self._keep_doubtful(position, step, delivery)
            self._reverse(position, step)
            self.restored[step.path] = step.before
            if not is_removal:  # other items may have needed that directory
                self.items.add(delivery.line.item)
        elif verdict is not StepVerdict.NOTHING and not self._is_original(step.path, present):
            return CHANGED if verdict is StepVerdict.CHANGED else LOST
        self._forget(position, step)
        return ""

    def _is_original(self, path: str, present: PathState) -> bool:
        """The user may have deleted a file that the job has created."""
        return is_same(present, self._originals[path])

    def _has_version(self, step: UndoStep) -> bool:
        return bool(self._find_version(step))

    def _find_version(self, step: UndoStep) -> str:
        """Return the path of the former contents. A version that is still the file at its path was never replaced."""
        version = self._record.locate(step.version)
        if not step.version or versions.is_link_of(version, find_status(step.path)):
            return ""
        if versions.is_altered(version, step):
            version = self._record.locate_spare(step.version)
        return version if os.path.lexists(version) else ""

    def _look(self, path: str, step: UndoStep | None = None) -> PathState:
        """Return what is at a path, with the detail by which `step` is judged."""
        if path in self.restored:
            return self.restored[path]
        twin = self._removed.get(path.casefold())
        if twin and versions.is_link_of(twin, find_status(path)):  # the file system ignores the case
            return ABSENT
        parent = os.path.dirname(path)
        while parent not in self.restored and parent != os.path.dirname(parent):
            parent = os.path.dirname(parent)
        if parent in self.restored and not _is_real_folder(parent):
            return ABSENT
        return _look_at_disk(path, step)

    def _is_empty(self, path: str) -> bool:
        names = os.listdir(path) if _is_real_folder(path) else ()
        return all(self._look(os.path.join(path, name)) == ABSENT for name in names)

    def _reverse(self, position: int, step: UndoStep) -> None:
        folder = os.path.dirname(step.path)
        if step.action is Action.PUT and folder not in self.restored and not os.access(folder, os.W_OK):
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))
        if step.before == ABSENT:
            self._removed[step.path.casefold()] = step.path

    def _forget(self, position: int, step: UndoStep) -> None:
        pass

    def _keep_doubtful(self, position: int, step: UndoStep, delivery: RecordedDelivery) -> None:
        pass


class RealReversal(Reversal):
    """Changes the files through `recorder`, and notes its progress in their record, which is `opened`."""

    def __init__(
        self,
        record: UndoRecord,
        deliveries: Sequence[RecordedDelivery],
        opened: OpenRecord,
        recorder: Recorder,
    ) -> None:
        super().__init__(record, deliveries)
        self._opened = opened
        self._recorder = recorder
        self._doubtful = DoubtfulOutputs(record)
        self._unflushed: set[str] = set()
        """The paths that it has changed. Unlike `restored`, this includes those that are only partly as before."""
        self._spent: list[str] = []
        """The versions that are back. One that was copied is the last copy until its path is flushed."""

    def run(self) -> Reversal:
        super().run()
        self._recorder.flush()
        self.flush()
        for version in self._spent:
            self._remove_version(version)
        return self

    def flush(self) -> None:
        """Make the restored paths durable, and the lines that say so."""
        sync_outputs(os.sep, [*self._unflushed, os.fspath(self._record.changes_path)])
        self._unflushed.clear()

    def _take_back(self, delivery: RecordedDelivery) -> None:
        header = self._recorder.header
        line = replace(delivery.line, is_redone=header is not None and not header.is_reversal)
        with FileChanges(self._recorder, line) as self._changes:
            super()._take_back(delivery)

    def _look(self, path: str, step: UndoStep | None = None) -> PathState:
        return _look_at_disk(path, step)

    def _get_assumed(self) -> MutableMapping[str, PathState]:
        return {}

    def _is_empty(self, path: str) -> bool:
        remove_abandoned(Path(path))
        return not os.listdir(path)

    def _reverse(self, position: int, step: UndoStep) -> None:
        path = Path(step.path)
        before = step.before
        self._unflushed.add(step.path)
        match step.action:
            case Action.PUT if before.kind is Kind.ABSENT:
                self._changes.delete(path)
            case Action.PUT if step.needs_version:
                self._restore_version(Path(self._find_version(step)), path)
            case Action.PUT:
                self._put_draft(path, before)
            case Action.APPEND:
                self.note(Reopened(position))
                if not self._changes.cut(path, before.size, before.mtime_ns):
                    self._timeless.add(step.path)
            case Action.CUT:
                self.note(Reopened(position))
                size = path.stat().st_size
                with open(self._record.locate(step.version), "rb") as source:
                    self._changes.append(
                        source, size - step.after.size, before.size - size, path, before.mtime_ns
                    )
            case Action.MODE:
                self._changes.set_mode(path, before.mode)
            case Action.TIME:
                self._changes.set_time(path, before.mtime_ns)

    def _keep_doubtful(self, position: int, step: UndoStep, delivery: RecordedDelivery) -> None:
        mark = delivery.last_copies.get(step.path)
        self._doubtful.keep(position, step, mark.origin if mark else "")

    def _restore_version(self, version: Path, path: Path) -> None:
        if version.lstat().st_dev == path.parent.stat().st_dev:
            try:
                self._changes.put(version, path)
                return
            except OSError as error:
                if error.errno != errno.EXDEV:  # a bind mount
                    raise
        self._put_draft(path, ABSENT, version)

    def _put_draft(self, path: Path, before: PathState, version: Path | None = None) -> None:
        """The entry appears with its mode and time, wherever this is interrupted."""
        self._changes.enter_folder(path.parent)
        draft = name_draft(path)
        try:
            if version:
                versions.copy_version(version, draft)
            else:
                _make_entry(draft, before)
            self._changes.put(draft, path)
        finally:
            remove_draft(draft)

    def _forget(self, position: int, step: UndoStep) -> None:
        self.note(Reversed(position))
        if not step.version:
            return
        # A second link would keep later deliveries from appending in place.
        if versions.is_link_of(self._record.locate(step.version), find_status(step.path)):
            self._remove_version(step.version)
        elif step.path in self.restored:
            self._spent.append(step.version)

    def _remove_version(self, version: str) -> None:
        Path(self._record.locate(version)).unlink(missing_ok=True)
        Path(self._record.locate_spare(version)).unlink(missing_ok=True)

    def note(self, line: AnyLine) -> None:
        """A full disk is a reason to undo. Without the line, a repetition may leave a file, but harms none."""
        try:
            self._opened.write(line)
        except OSError as error:
            if error.errno not in NO_ROOM_ERRORS:
                raise

    def tidy(self, folders: Sequence[FolderLine]) -> None:
        """Remove what the job has left of its own, and give each directory that is as it was its former time."""
        for annex in self._record.list_annexes():
            if os.listdir(annex) in ([], [versions.IGNORE_FILE]):
                shutil.rmtree(annex)
        changed = {os.path.dirname(path) for path in self.left}
        for folder in reversed(folders):  # so that the earliest time stays
            with suppress(OSError):  # the job has created it, or it has changed since
                if _is_real_folder(folder.path):
                    remove_abandoned(Path(folder.path))
                    if folder.path not in changed and versions.digest_listing(folder.path) == folder.listing:
                        versions.set_time(folder.path, folder.mtime_ns)


def take_back_failed(changes: FileChanges) -> None:
    """Undo a delivery that an error has stopped, so that its item can run again."""
    if changes.opened and not changes.has_gaps:
        record = changes.recorder.record
        RealReversal(record, [changes.delivery], changes.opened, Recorder(record, None)).run()
        changes.recorder.note_saved([changes.delivery.position])


def _is_real_folder(path: str) -> bool:
    return os.path.isdir(path) and os.path.realpath(path) == path


def _look_at_disk(path: str, step: UndoStep | None) -> PathState:
    status = find_status(path)
    parent = os.path.dirname(path)
    if status and os.path.realpath(parent) != parent:  # a link has taken the place of a directory
        return PathState(Kind.OTHER)
    present = describe(path, status)
    if step is None or present.kind is not Kind.FILE:
        return present
    if step.action is Action.APPEND:
        with open(path, "rb") as file:
            file.seek(step.before.size)
            return replace(present, detail=file.read(versions.APPENDED_BYTES_COMPARED).hex())
    after = step.after
    return describe(
        path, status, is_read=after.kind is Kind.FILE and bool(after.detail) and after.size == present.size
    )


def _make_entry(path: Path, entry: PathState) -> None:
    """Create a link or an empty directory."""
    if entry.kind is Kind.LINK:
        path.symlink_to(entry.detail)
    else:
        path.mkdir(0o700)
    set_owner(path, -1, entry.group)
    if entry.kind is Kind.DIRECTORY:
        path.chmod(entry.mode)
    versions.set_time(path, entry.mtime_ns)
