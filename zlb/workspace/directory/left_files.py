"""Finds files that calls leave on a peer below the submitter's directory, as with `Path(__file__).parent / "out"`.

Usually the peer has nothing at that path, so any file there is a call's, whatever has written it. If it has files of
its own there, searching them would be slow and prove nothing, and Python's audit events tell instead.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator, Mapping
from typing import Any

from zlb.workspace.notices import DISCARDED_TOPIC, notices
from zlb.workspace.sharing import may_be_shared


class LeftFiles:
    """A watch on the submitter's `directories`, which come with their inode numbers there."""

    def __init__(self, directories: Mapping[str, int], scratch: str) -> None:
        self._scratch = scratch
        unshared = [path for path, inode in directories.items() if not may_be_shared(path, inode)]
        self._empty = [path for path in unshared if not any(_list_files(path))]
        self._occupied = [os.path.join(path, "") for path in unshared if path not in self._empty]
        self._written: set[str] = set()
        if self._occupied:
            sys.addaudithook(self._audit)

    def _audit(self, event: str, arguments: tuple[Any, ...]) -> None:
        if event == "os.rename":
            self._note(arguments[1])
        elif event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR):
            self._note(arguments[0])

    def _note(self, file: object) -> None:
        if not isinstance(file, str | bytes | os.PathLike):
            return
        path = os.fsdecode(file)
        for directory in self._occupied:
            is_below = path.startswith(directory) and not path.startswith(self._scratch)
            if is_below and not any(map(_is_cache, path.removeprefix(directory).split(os.sep))):
                self._written.add(path)

    def report(self) -> None:
        """Tell the submitter once about such files."""
        written, self._written = self._written, set()
        written.update(next(_list_files(path), "") for path in self._empty if os.access(path, os.F_OK))
        for path in filter(os.path.isfile, sorted(written)):
            text = f"files that calls write there, such as {path}, stay on that machine"
            notices.add(f"{text}: pass project=True to bring them back", f"{DISCARDED_TOPIC}: left")
            self._empty = []
            self._occupied = []
            return


def _is_cache(name: str) -> bool:
    """The directory may be a home, in which libraries keep hidden files."""
    return name.startswith(".") or name == "__pycache__"


def _list_files(directory: str) -> Iterator[str]:
    for folder, folders, files in os.walk(directory):
        folders[:] = [name for name in folders if not _is_cache(name)]
        yield from (os.path.join(folder, name) for name in files if not _is_cache(name))
