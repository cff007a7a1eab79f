"""Sees which of a project's files are opened in a worker's copy, by any process and in any language."""

import os
from collections.abc import Callable

from zlb.drivers.system.inotify import OpenWatch
from zlb.workspace.directory.portable_copy import PrivateCopy
from zlb.workspace.directory.sent_entries import parent_of


class CopyOpens:
    """The watch of one copy. `locate` returns the path of a name in it."""

    def __init__(self, files: PrivateCopy, locate: Callable[[str], str]) -> None:
        self._files = files
        self._locate = locate
        self._watch = OpenWatch()
        self._watched: object = None
        """The entries and the root for which the watches were set. Each mount of an overlay is another root."""

    def begin(self) -> None:
        """Forget zlb's own use of the copy, which is now ready for a call."""
        common = self._files.common
        root = os.stat(self._files.path)
        self._watch.take_names()
        if self._watch.is_stale or self._watched != (common, root.st_dev, root.st_ino):
            self._watched = common, root.st_dev, root.st_ino
            folders = {name for name, sent in common.items() if sent.entry.is_directory}
            folders.update([""], map(parent_of, common))
            self._watch.set_directories({name and f"{name}/": self._locate(name) for name in folders})

    def take(self) -> set[str] | None:
        """Return what was opened since the last call, or None if that is unknown. A directory ends in a slash."""
        names = self._watch.take_names()
        if names is None:
            return None
        return {
            name or "./" for name in names if name in self._files.common or not name or name.endswith("/")
        }
