"""Finds files that calls write beside the modules that were sent, as with `Path(__file__).parent / "figures"`.

On the submitter's machine such a path is the user's directory. On a peer it is the run's, which is deleted with it.
"""

from __future__ import annotations

import os
import re
import time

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
    def __init__(self, scratch: str) -> None:
        self._scratch = scratch
        self.patterns: set[str] = set()
        """Files that match are returned by the worker whose call writes them. `WorkerLoop` adds those of each batch."""
        self._search_at = 0.0

    def report(self) -> None:
        """Tell the submitter once about such files."""
        if (began := time.monotonic()) < self._search_at:
            return
        if name := self._find():
            report_discarded(f"{name} beside your modules")
            self._search_at = float("inf")
        else:
            self._search_at = began + PAUSE_FACTOR * (time.monotonic() - began)

    def _find(self) -> str | None:
        for folder, folders, files in os.walk(self._scratch):
            folders[:] = [name for name in folders if self._name(folder, name) is not None]
            for file in files:
                name = self._name(folder, file)
                if name and not _is_shipped(os.path.join(folder, file)) and not matches(name, self.patterns):
                    return name
        return None

    def _name(self, folder: str, entry: str) -> str | None:
        return name_stray(self._scratch, os.path.join(folder, entry))


def _is_shipped(path: str) -> bool:
    try:
        return os.lstat(path).st_mtime == SHIPPED_TIMES[1]
    except OSError:  # it was only temporary
        return True
