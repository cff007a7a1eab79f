"""Finds files that calls write beside the modules that were sent, as with `Path(__file__).parent / "figures"`.

On the submitter's machine such a path is the user's directory. On a peer it is the run's, which is deleted with it.
"""

import os
import re
import time
from collections.abc import Iterator
from contextlib import suppress

from zlb.workspace.directory.discarded_files import is_cache, object_to_discarded
from zlb.workspace.file_patterns import matches
from zlb.workspace.notices import report_discarded

SHIPPED_TIMES = 10**9, 10**9
"""The access and modification time of every file that was sent as a module, which tells it from what calls write."""
PAUSE_FACTOR = 200
"""After a search, the next one waits this many times as long as it took. So only very short calls go unchecked."""
_MODULES = re.compile(r"modules-\d+")
_OTHERS = re.compile(r"trees|work|w\d+|(modules-\d+|pool|lower|blob)-.*")
"""The other entries that zlb makes in a run's directory."""


def name_stray(scratch: str, path: str) -> str | None:
    """Return the name that a path in a run's directory probably has for the submitter; None if it is zlb's own."""
    if not path.startswith(scratch + os.sep):
        return None
    first, *rest = path[len(scratch) + 1 :].split(os.sep)
    if _OTHERS.fullmatch(first) or "__pycache__" in rest:
        return None
    return "/".join(rest if _MODULES.fullmatch(first) else (first, *rest))


class StrayFiles:
    """One worker's search of the run's directory, `scratch`."""

    def __init__(self, scratch: str) -> None:
        self._scratch = scratch
        self.patterns: set[str] = set()
        """Files that match are returned by the worker whose call writes them. `WorkerLoop` adds those of each batch."""
        self._search_at = 0.0
        self._accepted: set[str] = set()
        """The files of the initializer and of imports."""
        self._reported: dict[str, int] = {}
        """The others, each with its modification time when it was found."""

    def accept(self) -> None:
        self._accepted.update(name for name, _ in self._list_files() if name not in self._reported)

    def report(self) -> None:
        """Fail the running calls if there is a further file. If the program has declared its outputs, only warn."""
        if (began := time.monotonic()) < self._search_at:
            return
        found = dict(self._list_files())
        new = sorted(name for name, mtime_ns in found.items() if self._reported.get(name) != mtime_ns)
        self._reported = found
        if new and self.patterns:
            report_discarded(f"{new[0]} beside your modules")
        elif new:
            object_to_discarded(f"{new[0]} beside your modules")
            return  # the next calls probably write such files too
        self._search_at = began + PAUSE_FACTOR * (time.monotonic() - began)

    def _list_files(self) -> Iterator[tuple[str, int]]:
        for folder, folders, files in os.walk(self._scratch):
            folders[:] = [name for name in folders if self._name(folder, name) is not None]
            for file in files:
                name = self._name(folder, file)
                if not name or name in self._accepted or matches(name, self.patterns):
                    continue
                with suppress(OSError):  # it was only temporary
                    status = os.lstat(os.path.join(folder, file))
                    if status.st_mtime != SHIPPED_TIMES[1] and not any(map(is_cache, name.split("/"))):
                        yield name, status.st_mtime_ns

    def _name(self, folder: str, entry: str) -> str | None:
        return name_stray(self._scratch, os.path.join(folder, entry))
