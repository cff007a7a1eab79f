"""Tells the user how to find a run's spares. After Ctrl-C or a lost peer, no result ever names some of them.

A *spare* is the kept copy of a user's file that an item has moved or removed: see this package's `__init__.py`.
"""

import glob
import os
import shlex
from collections.abc import Iterable

from zlb.store.place import find_existing
from zlb.workspace.moved_in import SPARE_MARK
from zlb.workspace.moved_in.hidden_places import PLACE_NAME, list_searched
from zlb.workspace.moved_in.named_spares import warn_of_spares
from zlb.workspace.project_paths import is_within
from zlb.workspace.warned import warn_on_stderr

LISTED_FOLDERS_MAX = 1_000
"""A detached job stores them. With more, the hint is given without a look."""


class SpareTrail:
    """The tag in the names of a run's spares, and the directories in which these may appear."""

    def __init__(self, tag: str = "", folders: Iterable[str] = ()) -> None:
        self.tag = tag or os.urandom(4).hex()
        self.folders = list(folders)
        """The first `LISTED_FOLDERS_MAX`, and then one common parent of the rest."""
        self._patterns: set[str] = set()

    def add_input(self, pattern: str) -> None:
        """Note outside entries that an item names, and could therefore remove."""
        parents = os.path.dirname(os.path.abspath(pattern))
        if parents not in self._patterns:
            self._patterns.add(parents)
            warn_of_spares([parents])
            for folder in glob.iglob(parents):
                self._add_folder(folder)

    def _add_folder(self, folder: str) -> None:
        if folder in self.folders or not os.access(folder, os.W_OK):
            return
        if len(self.folders) > LISTED_FOLDERS_MAX:
            self.folders[-1] = _find_top([self.folders[-1], folder]) or os.sep
        else:
            self.folders.append(folder)

    def report(self, may_still_run: bool = False) -> None:
        """Give the hint if spares remain. If items `may_still_run`, as on a peer that is cut off, nobody can tell."""
        pattern = self._pattern
        existing = map(find_existing, self.folders)  # an item may have removed one
        folders = set(map(os.path.realpath, existing))
        places = {place for folder in folders for place in list_searched(folder)}
        is_unknown = may_still_run or len(self.folders) > LISTED_FOLDERS_MAX
        if not is_unknown:
            folders = set(filter(self._has_spares, folders))
            places = set(filter(self._has_spares, places))
        if top := _find_top(folders):
            folders = {top}
            places = {place for place in places if not is_within(place, top)}
        if folders or places:
            command = shlex.join(["find", *sorted(folders | places), "-name", pattern])
            text = "if an item has removed an outside file, its undelivered files are kept on that disk"
            warn_on_stderr(pattern, f"{text}, or in its machine's store: {command}")

    def _has_spares(self, folder: str) -> bool:
        if not os.access(folder, os.R_OK):  # it belongs to the items' account
            return True
        return bool(glob.glob(self._pattern, root_dir=folder, include_hidden=True))

    def report_calls(self, is_remote: bool) -> None:
        """Give the hint for Python calls that were cut off. Only those of this machine leave a sign, in its store."""
        if not is_remote:
            self.report()
            return
        text = "if a call has removed an outside file, its undelivered files are kept beside that"
        in_home = list_searched(os.path.realpath(os.path.expanduser("~")))
        command = shlex.join(["find", "DIRECTORY", *in_home, "-name", self._pattern])
        warn_on_stderr(self._pattern, f"{text}, in a {PLACE_NAME} above it, or in your home: {command}")

    @property
    def _pattern(self) -> str:
        return f"*{SPARE_MARK}{self.tag}-*"  # that of a stopped item begins with its file's name


def _find_top(folders: Iterable[str]) -> str:
    """Return their common parent; nothing if `find` would then search the whole machine."""
    try:
        top = os.path.commonpath(list(folders))
    except ValueError:  # there are none, or they are on different drives
        return ""
    return "" if top == os.path.dirname(top) else top
