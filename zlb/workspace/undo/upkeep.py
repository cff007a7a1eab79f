"""Measures the kept versions, and drops them when they have expired or their disk is full."""

import os
import shutil
import time
from collections.abc import Container
from contextlib import suppress
from pathlib import Path

from zlb.core.errors import ZlbError
from zlb.protocols.undo.retention import Expendables, find_reserve, is_expired
from zlb.protocols.undo.steps import UndoStep
from zlb.store.tree_usage import BLOCK_BYTES
from zlb.workspace import UNDO_FOLDER
from zlb.workspace.notices import DISCARDED_TOPIC
from zlb.workspace.older.backups import list_cached_backups
from zlb.workspace.undo.record import Closed, UndoRecord, close_step, list_records
from zlb.workspace.undo.versions import find_status
from zlb.workspace.warned import warn_once

versions_in_use: set[str] = set()
"""Those of this process's deliveries in progress, which need them if they fail. Any thread may look one up."""


def remove_expired(state_dir: Path, spared: str = "") -> None:
    """Skip the job `spared`, whose record this process may have locked."""
    now_s = time.time()
    with suppress(OSError):  # whoever needs the directory reports that
        for written_s, record in list_records(state_dir):
            if is_expired(written_s, now_s) and record.job != spared:
                with suppress(OSError, ZlbError):  # another process was faster, or it is a newer release's
                    record.remove()
    for archive in list_cached_backups():
        with suppress(OSError):
            if is_expired(archive.lstat().st_mtime, now_s):
                shutil.rmtree(archive)


def remove_all(state_dir: Path) -> None:
    """Raise `OSError` or `ZlbError`."""
    for _, record in list_records(state_dir):
        with suppress(FileNotFoundError):
            record.remove()
    for archive in list_cached_backups():
        shutil.rmtree(archive)


def measure(state_dir: Path) -> int:
    """Return the bytes of all records and versions."""
    folders = [state_dir / UNDO_FOLDER, *list_cached_backups()]
    for _, record in list_records(state_dir):
        with suppress(FileNotFoundError, ZlbError):
            folders += record.list_annexes()
    size = 0
    for folder in folders:
        for parent, _, names in os.walk(folder):
            statuses = (find_status(os.path.join(parent, name)) for name in names)
            size += sum(status.st_size for status in statuses if status)
    return size


def _measure_gain(version: str) -> int:
    """Return the bytes that dropping a version frees: none if it is gone, or has another link."""
    with suppress(OSError):
        status = os.lstat(version)
        if status.st_nlink == 1:
            return max(status.st_size + -status.st_size % BLOCK_BYTES, 1)
    return 0


class Evictor:
    """Drops versions early. It reads each line of each record once, however often a disk fills up."""

    def __init__(self, state_dir: Path) -> None:
        self._state_dir = state_dir
        self._expendables = Expendables()
        self._positions: dict[str, int] = {}
        """By job: how far its record has been read."""

    def free(self, disk: int, byte_count: int, spared: Container[str]) -> bool:
        """Drop about so many bytes on a device, the oldest first. Return whether anything was dropped."""
        self._read_news()
        has_dropped = False
        while byte_count > 0 and (version := self._expendables.take_oldest(disk, spared)):
            with suppress(OSError):  # it has been restored, or has expired
                if gain := _measure_gain(version):
                    os.unlink(version)
                    byte_count -= gain
                    has_dropped = True
        if has_dropped:
            text = "the disk is full, so the oldest versions that were kept for zlb undo are dropped"
            warn_once(f"{DISCARDED_TOPIC}: dropped versions", text)
        return has_dropped

    def can_free(self, disk: int, byte_count: int, spared: Container[str]) -> bool:
        """Return whether `free` would gain so many bytes."""
        self._read_news()
        for version in self._expendables.list_oldest(disk, spared):
            if byte_count <= 0:
                break
            byte_count -= _measure_gain(version)
        return byte_count <= 0

    def make_room(self, folder: Path, size: int) -> None:
        """Free `size` bytes and the reserve, or nothing if even `size` is out of reach. Raise `OSError`."""
        usage = shutil.disk_usage(folder)
        disk = folder.stat().st_dev
        if self.can_free(disk, size - usage.free, versions_in_use):
            self.free(disk, size + find_reserve(usage.total) - usage.free, versions_in_use)

    def free_for_retry(self, folder: str) -> None:
        """An item has found the disk of `folder` full, and nobody knows how much it needs. Raise `OSError`.

        So it gets room to copy one file like the largest version, and to write one. The latest version stays.
        """
        self._read_news()
        disk = os.stat(folder).st_dev
        versions = list(self._expendables.list_oldest(disk, ()))
        largest = max(map(_measure_gain, versions), default=0)
        self.free(disk, 2 * largest - shutil.disk_usage(folder).free, spared=versions[-1:])

    def explain_full(self, disk: int) -> None:
        if disk in self._expendables.disks_with_own_work:
            text = "the full disk has your own versions of files that items have replaced, which are kept for zlb undo"
            warn_once(f"{DISCARDED_TOPIC}: own versions", f"{text}: zlb store --clear-undo deletes them")

    def _read_news(self) -> None:
        for _, record in list_records(self._state_dir):
            with suppress(OSError, ZlbError):  # it is being removed, or is a newer release's
                if record.changes_path.stat().st_size > self._positions.get(record.job, 0):
                    self._read(record)

    def _read(self, record: UndoRecord) -> None:
        lines, self._positions[record.job] = record.read_lines(self._positions.get(record.job, 0))
        steps: dict[int, UndoStep] = {}
        for position, line in lines:
            if isinstance(line, UndoStep):
                steps[position] = line
            elif isinstance(line, Closed) and line.position in steps:
                steps[line.position] = close_step(steps[line.position], line.mtime_ns)
        for step in steps.values():
            version = record.locate(step.version)
            status = find_status(version) if step.version else None
            self._expendables.add(step, version, status.st_dev if status else None)
