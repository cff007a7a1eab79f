"""Keeps the former contents of a peer's own files that change during an attempt which may be discarded.

Nothing tells beforehand whether an unknown program reads its argument or overwrites it. So small files are read before
the command, and written beside their place if they have changed afterwards. They are not put back, because the peer's
owner may have made that change.
"""

from __future__ import annotations

import os
import tempfile
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from zlb.commands.path_evidence import ListedEntry
from zlb.core.limits import FORMER_FILES_BYTES_MAX, SCRIPT_PATHS_MAX
from zlb.workspace.moved_in import NAME_CHARACTERS_MAX, SPARE_MARK

_kept: set[str] = set()
"""A worker keeps each path once, or a file that all items overwrite would fill the disk."""


class FormerFiles:
    """The files at one outside path, as they were before the command."""

    def __init__(self, entries: tuple[ListedEntry, ...]) -> None:
        self._files = _read_smallest(entries)

    def keep_changed(self) -> str:
        """Return the end of a message about the path; nothing if no contents were lost."""
        remark = ""
        for path, former in self._files.items():
            if path in _kept or _begins_with(path, former):
                continue
            try:
                spare = _write_spare(Path(path), former)
            except OSError as error:
                return f" (the former {path} cannot be kept there: {error.strerror})"
            _kept.add(path)
            remark = f" (former contents are kept there, as in {spare})"
        return remark


@lru_cache(SCRIPT_PATHS_MAX)
def _read_smallest(entries: tuple[ListedEntry, ...]) -> dict[str, bytes]:
    """Return contents by real path. The entries include the change times, so all items can use one answer."""
    files = {}
    room = FORMER_FILES_BYTES_MAX
    for entry in sorted(entries, key=lambda entry: entry.size):
        if 0 < entry.size <= room:
            room -= entry.size
            with suppress(OSError):  # it has just gone, or is closed to this account
                files[os.path.realpath(entry.path)] = Path(entry.path).read_bytes()
    return files


def _begins_with(path: str, former: bytes) -> bool:
    try:
        with open(path, "rb") as file:
            return file.read(len(former)) == former
    except OSError:
        return False


def _write_spare(path: Path, contents: bytes) -> str:
    """Only this account can read it. Raise `OSError`."""
    folder = next(filter(Path.is_dir, path.parents))
    descriptor, spare = tempfile.mkstemp(f"-{path.name[-NAME_CHARACTERS_MAX:]}", SPARE_MARK, folder)
    with open(descriptor, "wb") as file:
        file.write(contents)
    return spare
