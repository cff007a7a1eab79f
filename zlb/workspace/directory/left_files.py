"""Finds files that calls leave on a peer below the submitter's directory, as with `Path(__file__).parent / "out"`.

Usually the peer has nothing at that path, so any file there is a call's, whatever has written it. If it has files of
its own there, searching them would be slow and prove nothing, and Python's audit events tell instead.
"""

import os
import sys
from collections.abc import Mapping
from typing import Any

from zlb.workspace.directory.discarded_files import is_cache, list_files
from zlb.workspace.directory.running_call import object_to_calls
from zlb.workspace.sharing import may_be_shared


class LeftFiles:
    """A watch on the submitter's `directories`, which come with their inode numbers there."""

    def __init__(self, directories: Mapping[str, int], scratch: str) -> None:
        self._scratch = scratch
        unshared = [path for path, inode in directories.items() if not may_be_shared(path, inode)]
        self._empty = [path for path in unshared if not any(list_files(path))]
        self._occupied: list[str] = []
        self._written: set[str] = set()
        for path in unshared:
            if path not in self._empty:
                self._follow(path)

    def _follow(self, directory: str) -> None:
        if not self._occupied:
            sys.addaudithook(self._audit)
        self._occupied.append(os.path.join(directory, ""))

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
            if is_below and not any(map(is_cache, path.removeprefix(directory).split(os.sep))):
                self._written.add(path)

    def accept(self) -> None:
        """Let no call fail for what has been written so far."""
        self._take_written()

    def report(self) -> None:
        """Fail the running calls if they have left such a file."""
        if path := next(filter(os.path.isfile, sorted(self._take_written())), ""):
            text = f"the files that the call has written there, such as {path}, stay on that machine"
            object_to_calls(f"{text}: pass project=True to bring them back")

    def _take_written(self) -> set[str]:
        written, self._written = self._written, set()
        for directory in list(self._empty):
            if os.access(directory, os.F_OK) and (path := next(list_files(directory), "")):
                written.add(path)
                self._empty.remove(directory)
                self._follow(directory)
        return written
