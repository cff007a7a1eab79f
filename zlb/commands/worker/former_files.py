"""Brings back a peer's own files that have changed during an attempt which is discarded.

Nothing tells beforehand whether an unknown program reads its argument or overwrites it. A read-only mount would hide
that it has tried, and an overlay would break locks and copy each database that is opened. So small files are read
before the command, and large ones are held open, which preserves them unless they are overwritten in place.

Nor does anything tell afterwards who has made a change: it may be the peer's owner. So both versions are always kept.
The former one gets its name back only if the file is the item's own, and not one that all items name.

A *spare* here is the copy of a file's former version. It is left beside the file, with `SPARE_MARK` in its name.
"""

import glob
import io
import os
import re
import shutil
import stat
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import lru_cache
from pathlib import Path
from typing import BinaryIO, NamedTuple

from zlb.commands.path_evidence import ListedEntry, list_entries
from zlb.core.humanize import escape_controls
from zlb.core.limits import COMPARED_ENTRIES_MAX, FORMER_FILES_BYTES_MAX, FORMER_FILES_OPEN_MAX
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.drivers.system.host_name import read_host_name
from zlb.drivers.system.locks import is_open_for_writing
from zlb.store.versions import sign_copy
from zlb.workspace.moved_in import NAME_CHARACTERS_MAX, SPARE_MARK
from zlb.workspace.notices import CHANGED_ON_PEER

_spared: set[str] = set()
"""The changed paths with a spare. A worker keeps each once, or a file that all items overwrite would fill the disk."""
_said: set[str] = set()


class _FormerFile(NamedTuple):
    """One file before the command."""

    real_path: str
    status: os.stat_result
    contents: bytes | BinaryIO

    def open_contents(self) -> BinaryIO | None:
        """Return None if they were overwritten."""
        if isinstance(self.contents, bytes):
            return io.BytesIO(self.contents)
        now = os.fstat(self.contents.fileno())
        if sign_copy(now) != sign_copy(self.status):
            return None
        return self.contents

    def is_back(self, path: str) -> bool:
        """Return whether it is as before, for example because another path of the item covers it too."""
        try:
            now = fresh_stat(path)
        except OSError:
            return False
        if sign_copy(now) != sign_copy(self.status) or now.st_mode != self.status.st_mode:
            return False
        return not isinstance(self.contents, bytes) or self.is_intact()

    def is_intact(self) -> bool:
        """Return whether its path still has these contents. More may have been appended, as to a log."""
        try:
            with open(self.real_path, "rb") as file:
                if isinstance(self.contents, bytes):
                    return file.read(len(self.contents)) == self.contents
                return os.path.samestat(os.fstat(file.fileno()), self.status) and bool(self.open_contents())
        except OSError:
            return False


class FormerFiles:
    """A peer's own files, as they were before the command of the item with these `values`."""

    def __init__(self, entries: tuple[ListedEntry, ...], values: Sequence[str], held: ExitStack) -> None:
        self._entries = entries
        self._values = values
        self._files, unread = _recall_smallest(entries)
        if not unread:
            return
        own, unread_own = _read_smallest(entry for entry in unread if _is_items_own(entry.path, values))
        self._files = self._files | own
        if sys.platform != "win32":  # there, nobody could replace an open file
            for entry in (unread_own + unread)[:FORMER_FILES_OPEN_MAX]:
                self._hold_open(entry.path, held)

    def _hold_open(self, path: str, held: ExitStack) -> None:
        if path not in self._files:
            with suppress(OSError):  # it has just gone, or is closed to this account
                file = held.enter_context(open(path, "rb"))  # noqa: SIM115
                self._files[path] = _FormerFile(os.path.realpath(path), os.fstat(file.fileno()), file)

    def recover(self) -> None:
        """Each changed file is named on the worker's stderr, because nobody may read a discarded attempt's results."""
        for entry in filter(_has_changed, self._entries):
            former = self._files.get(entry.path)
            path = os.path.realpath(entry.path)
            if former and former.is_back(path):
                continue
            if path in _spared and not _is_items_own(entry.path, self._values):
                continue
            try:
                outcome = self._recover_file(entry.path, former)
            except OSError as error:
                outcome = f"it cannot be put back ({error.strerror})"
            text = f"{path} on {read_host_name()} {CHANGED_ON_PEER}: {outcome}"
            if text not in _said:
                _said.add(text)
                sys.stderr.write(f"zlb: {escape_controls(text)}\n")

    def _recover_file(self, path: str, former: _FormerFile | None) -> str:
        """Return what has become of it. Raise `OSError`."""
        contents = former.open_contents() if former else None
        if former is None or contents is None:
            return "it stays so, because it was too large to keep"
        if former.is_intact():
            return "it stays so, and has lost no contents"
        spare = _write_spare(former, contents)
        if _is_items_own(path, self._values) and not _is_being_written(former.real_path):
            with suppress(OSError):  # it is another account's
                return _put_back(former, spare)
        _spared.add(former.real_path)
        return f"its former contents are in {spare}"


@contextmanager
def recover_on_error(entries: tuple[ListedEntry, ...], values: Sequence[str]) -> Iterator[None]:
    """Surround an attempt, which raises if it is discarded or interrupted."""
    with ExitStack() as held:
        former = FormerFiles(entries, values, held)
        try:
            yield
        except BaseException:
            former.recover()
            raise


def can_recover(entries: tuple[ListedEntry, ...]) -> bool:
    """Return whether the listing is complete, and its files could be put back whatever a command does."""
    total = sum(entry.size for entry in entries)
    return len(entries) < COMPARED_ENTRIES_MAX and total <= FORMER_FILES_BYTES_MAX


def _is_items_own(path: str, values: Sequence[str]) -> bool:
    """Return whether a file is named after the item, as `/out/a_1.txt` and `/out/a/log` are after `in/a.csv`."""
    folder, name = os.path.split(path)
    for value in filter(None, values):
        if path in value or path.startswith(os.path.join(value, "")):  # it may be a whole command line
            return True
        stem = os.path.basename(value).partition(".")[0]
        as_word = rf"(?<![^\W_]){re.escape(stem)}(?![^\W_])"
        if stem and (stem == os.path.basename(folder) or re.search(as_word, name)):
            return True
    return False


def _read_smallest(entries: Iterable[ListedEntry]) -> tuple[dict[str, _FormerFile], list[ListedEntry]]:
    """Return the files that fit into memory, and the others."""
    files = {}
    unread = []
    room = FORMER_FILES_BYTES_MAX
    for entry in sorted(entries, key=lambda entry: entry.size):
        if entry.size > room:
            unread.append(entry)
        elif entry.changed_ns:
            room -= entry.size
            with suppress(OSError), open(entry.path, "rb") as file:  # see `_hold_open`
                real_path = os.path.realpath(entry.path)
                files[entry.path] = _FormerFile(real_path, os.fstat(file.fileno()), file.read())
    return files, unread


_recall_smallest = lru_cache(8)(_read_smallest)
"""The entries include the change times, so all items can use one answer."""


def _has_changed(entry: ListedEntry) -> bool:
    if not entry.changed_ns:  # it is no regular file
        return False
    return list_entries(glob.escape(entry.path)) != (entry,)


def _is_being_written(path: str) -> bool:
    with suppress(OSError), open(path, "rb") as file:
        return bool(is_open_for_writing(file.fileno()))
    return False


def _reserve_spare(path: Path) -> str:
    """Only this account can read it."""
    folder = next(filter(Path.is_dir, path.parents))
    descriptor, spare = tempfile.mkstemp(f"-{path.name[-NAME_CHARACTERS_MAX:]}", SPARE_MARK, folder)
    os.close(descriptor)
    return spare


def _write_spare(former: _FormerFile, contents: BinaryIO) -> str:
    spare = _reserve_spare(Path(former.real_path))
    try:
        with open(spare, "wb") as file:
            shutil.copyfileobj(contents, file)
    except OSError:
        os.unlink(spare)
        raise
    return spare


def _put_back(former: _FormerFile, spare: str) -> str:
    """Return the outcome. Whatever has the name now is moved aside, and never overwritten."""
    path, status, _ = former
    os.makedirs(os.path.dirname(path), 0o700, exist_ok=True)
    if sys.platform != "win32":
        os.chown(spare, status.st_uid, status.st_gid)
    os.chmod(spare, stat.S_IMODE(status.st_mode))
    os.utime(spare, ns=(status.st_atime_ns, status.st_mtime_ns))
    outcome = "it was put back"
    if os.path.lexists(path):
        changed = _reserve_spare(Path(path))
        os.replace(path, changed)
        outcome += f", and the changed file is {changed}"
    os.rename(spare, path)
    return outcome
