"""The only way in which zlb changes a user's files: keep the former version, record a step, and then act.

A former version is a hard link in the record's folder, so its path is never without a file. Where that cannot be:

* On another disk, a small file is copied. A large one is linked into an *annex*, a hidden directory on that disk.
* On a file system without hard links, the file is renamed just before the new one takes its place.

A file with other hard links can still be written to through these, so a small one is also copied to a *spare*.

What a step does depends on what the earlier ones have left, so each has its own write. `flusher.py` flushes them later.
"""

import errno
import os
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import BinaryIO

from msgspec.structs import replace

from zlb.core import limits
from zlb.core.errors import ZlbError
from zlb.drivers.system.durable_files import move_into_place
from zlb.drivers.system.errors import NO_ROOM_ERRORS
from zlb.drivers.system.fresh_status import fresh_lexists, fresh_lstat
from zlb.drivers.system.raw_files import copy_range
from zlb.protocols.undo.retention import find_reserve
from zlb.protocols.undo.steps import ABSENT, Action, Kind, PathState, UndoStep, VersionOrigin
from zlb.store.place import find_store
from zlb.workspace import UNDO_PREFIX
from zlb.workspace.draft_names import blame_target
from zlb.workspace.inputs.file_blobs import preserve_submitted
from zlb.workspace.notices import DISCARDED_TOPIC
from zlb.workspace.undo import versions
from zlb.workspace.undo.record import (
    Annex,
    AnyLine,
    Closed,
    Delivered,
    DeliveryLine,
    FolderLine,
    LastCopy,
    OpenRecord,
    RecordedDelivery,
    close_step,
)
from zlb.workspace.undo.recorder import Receipt, Recorder
from zlb.workspace.undo.upkeep import versions_in_use
from zlb.workspace.undo.versions import describe, find_status
from zlb.workspace.warned import warn_once

FREED_BYTES_MIN = 64 << 10
"""What is dropped after a write has found no room. Each further failure of that write doubles it."""


class NotKept(OSError):
    """The error that a file stays as it is, because its contents could not be kept."""


class FileChanges:
    """The changes of one delivery, within a `with` block. Paths are absolute, and no directory in them is a link.

    Methods raise `OSError`. If the record cannot be written, changes go on with a warning, but no file is deleted.
    """

    def __init__(self, recorder: Recorder, line: DeliveryLine) -> None:
        self.recorder = recorder
        self.delivery = RecordedDelivery(0, line)
        """It has a position once it is in the record."""
        self.opened: OpenRecord | None = None
        self.has_gaps = recorder.header is None
        """Whether a change may be missing from the record."""
        self._versions: list[str] = []
        self._largest: dict[int, tuple[int, str]] = {}
        """By device: the size of the largest version that this delivery has put there, and its directory."""

    def __enter__(self) -> FileChanges:
        self.recorder.lock.acquire()
        return self

    def __exit__(self, kind: type[BaseException] | None, *error: object) -> None:
        try:
            if self.opened and kind is None:
                self._note(Delivered())
                self._restore_reserve()
        finally:
            versions_in_use.difference_update(self._versions)
            if self.opened:
                self.opened.close()
            self.recorder.lock.release()

    @property
    def receipt(self) -> Receipt | None:
        position = self.delivery.position
        return Receipt(self.recorder, position, self.delivery.line.item) if position else None

    # -- changes

    def enter_folder(self, folder: Path) -> None:
        """Record the time of a directory. Call this before a draft is created in it."""
        path = os.fspath(folder)
        if f"{os.sep}{UNDO_PREFIX}" in path:
            raise PermissionError(errno.EACCES, "zlb keeps former versions there", path)
        if self.recorder.keeps_versions and path not in self.recorder.folders:
            with suppress(PermissionError):  # a directory that cannot be listed may still take files
                self._note(FolderLine(path, folder.stat().st_mtime_ns, versions.digest_listing(folder)))
            self.recorder.folders.add(path)

    def put(self, draft: Path, target: Path, origin: VersionOrigin = VersionOrigin.SENT) -> str:
        """Rename an entry into place. Return where the former file stays for the user, if it does."""
        self.enter_folder(target.parent)
        status = find_status(target)
        if status:
            preserve_submitted(target)
        version = ""
        if self.recorder.header:
            new = draft.lstat()
            after = describe(draft, new, is_read=new.st_size <= self.recorder.hashed_bytes_max)
            step = UndoStep(Action.PUT, os.fspath(target), describe(target, status), after, origin=origin)
            version = self._prepare(step, status, must_keep=self.recorder.is_undoing)
        with blame_target(target):
            self.retry_with_room(partial(move_into_place, draft, target), target.parent)
        return version if self.recorder.keeps_versions else ""

    def delete(self, path: Path) -> None:
        """Delete a file, a link or an empty directory. Raise `NotKept` if a file cannot be kept."""
        self.enter_folder(path.parent)
        status = fresh_lstat(path)
        step = UndoStep(Action.PUT, os.fspath(path), describe(path, status), ABSENT)
        if step.before.kind is Kind.FILE:
            preserve_submitted(path)
        if self.recorder.header:
            self._prepare(step, status, must_keep=self.recorder.keeps_versions)
        if step.before.kind is Kind.DIRECTORY:
            path.rmdir()
        else:
            path.unlink(missing_ok=True)  # it may have been kept by a rename

    def make_folder(self, path: Path, mode: int = 0o777) -> None:
        """Do nothing if the name is taken."""
        if not fresh_lexists(path):
            self.enter_folder(path.parent)
            self._note(UndoStep(Action.PUT, os.fspath(path), ABSENT, PathState(Kind.DIRECTORY)))
            with suppress(FileExistsError):
                self.retry_with_room(partial(path.mkdir, mode), path.parent)

    def make_link(self, path: Path, leads_to: str) -> None:
        self.enter_folder(path.parent)
        self._note(UndoStep(Action.PUT, os.fspath(path), ABSENT, PathState(Kind.LINK, detail=leads_to)))
        self.retry_with_room(partial(path.symlink_to, leads_to), path.parent)

    def append(self, source: BinaryIO, start: int, count: int, target: Path, mtime_ns: int | None) -> None:
        """Add a part of `source` to a file, in place. If that fails, the file stays as it was."""
        preserve_submitted(target, is_in_place=True)
        before = describe(target, target.lstat())
        source.seek(start)
        head = source.read(min(count, versions.APPENDED_BYTES_COMPARED))
        after = replace(before, size=before.size + count, detail=head.hex())
        position = self._note(UndoStep(Action.APPEND, os.fspath(target), before, after, is_open=True))

        def write() -> None:
            try:
                with target.open("ab") as file:
                    copy_range(source, start, count, file)
            except OSError:
                os.truncate(target, before.size)
                raise

        self.retry_with_room(write, target.parent, count)
        if mtime_ns is not None:
            versions.set_time(target, mtime_ns)
        self._close(position, target)
        if position:  # a file that has lost the end of an append would count as changed since
            self.recorder.note_unflushed(os.fspath(target))

    def cut(self, path: Path, size: int, mtime_ns: int) -> bool:
        """Take back an append. Return False if the file cannot get its time. Raise `NotKept`."""
        self.enter_folder(path.parent)
        preserve_submitted(path, is_in_place=True)
        before = describe(path, path.lstat())
        position = 0
        if self.recorder.header and before.size > size:
            step = UndoStep(Action.CUT, os.fspath(path), before, replace(before, size=size), is_open=True)
            try:
                position = self._write(replace(step, version=self._copy_end(path, size, before.size)))
            except OSError as error:
                raise _explain_unkept(error) from None
        os.truncate(path, size)
        has_time = versions.set_time(path, mtime_ns)
        self._close(position, path)
        return has_time

    def set_mode(self, path: Path, mode: int) -> None:
        before = describe(path, path.lstat())
        if mode != before.mode:
            self._note(UndoStep(Action.MODE, os.fspath(path), before, replace(before, mode=mode)))
            path.chmod(mode)

    def set_time(self, path: Path, mtime_ns: int) -> None:
        preserve_submitted(path, is_in_place=True)
        status = path.lstat()
        before = describe(path, status)
        self._note(UndoStep(Action.TIME, os.fspath(path), before, replace(before, mtime_ns=mtime_ns)))
        os.utime(path, ns=(status.st_atime_ns, mtime_ns))

    def note_last_copy(self, path: Path, origin: str, is_from_scratch: bool) -> None:
        """Make undoing keep an entry of this delivery, because its item has removed the outside file `origin`."""
        self._note(LastCopy(os.fspath(path), origin, is_from_scratch))

    def has_begun_to_replace(self, path: Path) -> bool:
        """Return whether a killed delivery has kept this very file. Its new ctime is then not the user's doing."""
        status = path.lstat()
        if status.st_nlink == 1:
            return False
        name = versions.name_version(path, status)
        folders = self.recorder.record.path, self._choose_annex(path, status)
        return any(versions.is_link_of(folder / name, status) for folder in folders)

    # -- room

    def retry_with_room[T](self, write: Callable[[], T], folder: Path, needed_bytes: int = 0) -> T:
        """Repeat a write in `folder` that finds the disk full, if dropping versions there can free `needed_bytes`."""
        byte_count = FREED_BYTES_MIN
        while True:
            try:
                return write()
            except OSError as error:
                if error.errno not in NO_ROOM_ERRORS:
                    raise
                device = versions.find_device(folder)
                missing = 0
                if needed_bytes:
                    missing = needed_bytes - shutil.disk_usage(folder).free
                if not (self._can_free(device, missing) and self._free(device, max(missing, byte_count))):
                    self.recorder.evictor.explain_full(device)
                    raise
            byte_count *= 2

    def make_room_for_next(self, result_bytes: int) -> None:
        """Let further results of this size fit the store, where items write without announcing a size.

        Two are usually under way at once. This never frees more than twice the largest version of this delivery.
        """
        for device, (largest, folder) in self._largest.items():
            size = min(result_bytes, largest)
            with suppress(OSError):  # the record has been cleared
                free = shutil.disk_usage(folder).free
                if free >= 2 * size or device not in self._list_own_devices():
                    continue
                if self._can_free(device, size - free):
                    self._free(device, 2 * size - free)

    def _list_own_devices(self) -> list[int]:
        """A detached job's results pass through the state directory."""
        return [versions.find_device(folder) for folder in (Path(find_store()), self.recorder.record.path)]

    def _can_free(self, device: int, byte_count: int) -> bool:
        return self.recorder.evictor.can_free(device, byte_count, spared=set(self._versions))

    def _free(self, device: int, byte_count: int) -> bool:
        if self.recorder.is_undoing:  # it would drop the versions that it is about to restore
            return False
        return self.recorder.evictor.free(device, byte_count, spared=set(self._versions))

    def _restore_reserve(self) -> None:
        for device, (_, folder) in self._largest.items():
            with suppress(OSError):  # the record has been cleared
                usage = shutil.disk_usage(folder)
                if (missing := find_reserve(usage.total) - usage.free) > 0:
                    self._free(device, missing)

    # -- the record

    def _open(self) -> OpenRecord:
        if self.opened is None:
            try:
                self.opened = self.retry_with_room(self.recorder.open, self.recorder.record.path)
            except ZlbError as error:
                raise OSError(str(error)) from None
        if not self.delivery.position:
            line = replace(self.delivery.line, wall_ns=time.time_ns())
            write = partial(self.opened.write, line)
            self.delivery.position = self.retry_with_room(write, self.recorder.record.path)
            self.recorder.note_delivery(self.delivery.position, self._versions)
        return self.opened

    def _write(self, line: AnyLine) -> int:
        position = self.retry_with_room(partial(self._open().write, line), self.recorder.record.path)
        if isinstance(line, UndoStep):
            self.delivery.steps[position] = line
        return position

    def _note(self, line: AnyLine) -> int:
        """Like `_write`, but return 0 if the line is not recorded."""
        if self.recorder.header:
            try:
                return self._write(line)
            except OSError as error:
                self._report_gap(error)
        return 0

    def _report_gap(self, error: OSError) -> None:
        self.has_gaps = True
        text = f"zlb cannot undo all changes to your files, because it cannot keep a record of them: {error}"
        warn_once(f"{DISCARDED_TOPIC}: unrecorded", text)

    def _close(self, position: int, path: Path) -> None:
        if position:
            mtime_ns = path.lstat().st_mtime_ns
            self._note(Closed(position, mtime_ns))
            self.delivery.steps[position] = close_step(self.delivery.steps[position], mtime_ns)

    # -- versions

    def _prepare(self, step: UndoStep, status: os.stat_result | None, must_keep: bool) -> str:
        """Keep what a step replaces or deletes, and record the step. Return the path of the version."""
        if status is None or not step.needs_version:
            self._note(step)
            return ""
        try:
            self._open()
            return self._keep(step, status)
        except OSError as error:
            if must_keep:
                raise _explain_unkept(error) from None
            self._report_gap(error)
            self._note(step)
            return ""

    def _keep(self, step: UndoStep, status: os.stat_result) -> str:
        path = Path(step.path)
        folder = self.recorder.record.path
        if status.st_dev == folder.stat().st_dev:
            try:
                return self._keep_in(folder, step, status)
            except OSError as error:
                if error.errno != errno.EXDEV:  # a bind mount
                    raise
        is_small = status.st_size <= limits.UNDO_COPIED_BYTES_MAX
        if step.before.kind is Kind.FILE and is_small and status.st_nlink == 1:
            version = self._name_new_version()
            with suppress(OSError):  # the file's own disk may have room
                self.retry_with_room(partial(versions.copy_version, path, version), folder, status.st_size)
                return self._add_version(step, version, status.st_size)
        return self._keep_in(self._open_annex(path, status), step, status)

    def _keep_in(self, folder: Path, step: UndoStep, status: os.stat_result) -> str:
        path = Path(step.path)
        version = folder / versions.name_version(path, status)
        try:
            self.retry_with_room(partial(os.link, path, version), folder)
        except OSError as error:
            if error.errno == errno.EXDEV:
                raise
            if not versions.is_link_of(version, status):  # else a killed delivery has made it
                return self._keep_by_rename(self._name_new_version(folder), step, status)
        self._keep_spare(version, step, status)
        return self._add_version(step, version, status.st_size)

    def _keep_spare(self, version: Path, step: UndoStep, status: os.stat_result) -> None:
        is_small = status.st_size <= limits.UNDO_COPIED_BYTES_MAX
        if step.before.kind is Kind.FILE and is_small and status.st_nlink > 1:
            spare = self.recorder.record.locate_spare(version.name)
            with suppress(OSError):  # undoing then names the file, should its version be altered
                Path(spare).unlink(missing_ok=True)  # a killed delivery may have begun it
                versions.copy_version(version, spare)
                self._versions.append(spare)
                self.recorder.note_unflushed(spare)

    def _keep_by_rename(self, version: Path, step: UndoStep, status: os.stat_result) -> str:
        """The path is free for a moment, so a replacement is two steps."""
        kept = self._add_version(replace(step, after=ABSENT), version, status.st_size)
        os.rename(step.path, version)
        if step.after != ABSENT:
            self._note(UndoStep(Action.PUT, step.path, ABSENT, step.after))
        return kept

    def _add_version(self, step: UndoStep, version: Path, size: int) -> str:
        path = os.fspath(version)
        is_in_record = version.parent == self.recorder.record.path
        self._versions.append(path)
        versions_in_use.add(path)
        self._write(replace(step, version=version.name if is_in_record else path))
        self.recorder.note_unflushed(path)
        device = version.parent.stat().st_dev
        self._largest[device] = max(self._largest.get(device, (0, "")), (size, os.fspath(version.parent)))
        return path

    def _name_new_version(self, folder: Path | None = None) -> Path:
        return (folder or self.recorder.record.path) / os.urandom(versions.DIGEST_BYTES).hex()

    def _copy_end(self, path: Path, start: int, stop: int) -> str:
        self._open()
        version = self._name_new_version()
        try:
            with path.open("rb") as source, version.open("xb") as target:
                copy_range(source, start, stop - start, target)
        except OSError:
            version.unlink(missing_ok=True)
            raise
        self.recorder.note_unflushed(os.fspath(version))
        return version.name

    def _choose_annex(self, path: Path, status: os.stat_result) -> Path:
        """It is as near to the top as it can be, so that it does not keep a directory from being deleted."""
        line = self.delivery.line
        place = Path(next(filter(path.is_relative_to, line.parts), line.place))
        folder = path.parent
        while folder != place and folder.is_relative_to(place) and _can_hold(folder.parent, status):
            folder = folder.parent
        return folder / f"{UNDO_PREFIX}{self.recorder.record.job}"

    def _open_annex(self, path: Path, status: os.stat_result) -> Path:
        annex = self.recorder.annexes.get(status.st_dev)
        if annex is None or not annex.is_dir():
            annex = self._choose_annex(path, status)
            self.enter_folder(annex.parent)
            self._write(Annex(os.fspath(annex)))
            self.retry_with_room(partial(versions.make_annex, annex), annex.parent)
            self.recorder.annexes[status.st_dev] = annex
        return annex


def _can_hold(folder: Path, status: os.stat_result) -> bool:
    return folder.stat().st_dev == status.st_dev and os.access(folder, os.W_OK)


def _explain_unkept(error: OSError) -> NotKept:
    return NotKept(error.errno, f"its contents cannot be kept ({error.strerror or error})")
