"""Warns of an output pattern that no successful call has written a file for, and finds the files that several have."""

import glob
import os
import stat
import time
from collections.abc import Sequence
from contextlib import suppress

from zlb.store.versions import FINE_NS
from zlb.workspace.file_patterns import matches
from zlb.workspace.outputs.written_files import Written
from zlb.workspace.warned import warn_once

KNOWN_MAX = 1024
_matched: set[tuple[str, str]] = set()
"""The functions and patterns that have had a file. After that, a `submit` that writes none is no surprise."""


class ExpectedOutputs:
    """The patterns of one `map` or `submit` of the function `name`."""

    def __init__(
        self, patterns: Sequence[str], directory: str, name: str, is_map: bool = False, began_wall_ns: int = 0
    ) -> None:
        self._missing = [pattern for pattern in patterns if is_map or (name, pattern) not in _matched]
        self._directory = directory
        self._name = name
        self._began_ns = (began_wall_ns or time.time_ns()) - FINE_NS
        self._has_succeeded = False
        self._writers: dict[str, int] = {}
        """The number of the latest call that has written each file. One thread at a time may use this."""

    def note_writer(self, number: int, names: Sequence[str]) -> None:
        self._writers.update(dict.fromkeys(names, number))

    def find_shared(self, number: int, written: Written) -> list[str]:
        """Return the outputs of a call that other calls write too."""
        replaced = [
            name
            for name in written.names
            if self._writers.get(name, number) != number and name not in written.extended
        ]
        self.note_writer(number, written.names)
        return [*replaced, *written.extended]

    def add(self, delivered: Sequence[str]) -> None:
        """Note the files of a call that has succeeded."""
        for pattern in self._missing:
            if any(matches(name, [pattern]) for name in delivered):
                self._missing = [other for other in self._missing if other != pattern]
                if len(_matched) >= KNOWN_MAX:
                    _matched.clear()
                _matched.add((self._name, pattern))
        self._has_succeeded = True

    def report_missing(self) -> None:
        if not self._has_succeeded:
            return
        missing, self._missing = self._missing, []
        for pattern in missing:
            if not self._was_written_here(pattern):
                text = f"{self._name} has returned no file that matches the output pattern {pattern!r}"
                warn_once(
                    f"missing outputs of {self._name}", f"{text}: calls must write it by a relative path"
                )

    def _was_written_here(self, pattern: str) -> bool:
        """A call on this machine may have written it directly, by an absolute path."""
        for each in (pattern, f"{pattern}/**"):
            for name in glob.iglob(each, root_dir=self._directory, recursive=True, include_hidden=True):
                with suppress(OSError):
                    status = os.stat(os.path.join(self._directory, name))
                    if (
                        stat.S_ISREG(status.st_mode)
                        and max(status.st_mtime_ns, status.st_ctime_ns) >= self._began_ns
                    ):
                        return True
        return False
