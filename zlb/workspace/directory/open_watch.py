"""Sees which of a project's files are opened in a worker's copy, by any process and in any language.

No event shows that a process has looked for a file in vain. That is known only for the Python code of a call.
"""

import os
from collections.abc import Iterable
from itertools import filterfalse

from zlb.core.limits import WATCHED_FOLDERS_MAX
from zlb.drivers.system.inotify import OpenWatch
from zlb.workspace.directory.project_copy import ProjectCopy
from zlb.workspace.directory.running_call import running
from zlb.workspace.directory.sent_entries import Entries, parent_of


class CopyOpens:
    """The watch of one copy."""

    def __init__(self, copy: ProjectCopy) -> None:
        self._copy = copy
        self._files = copy.files
        self._watch = OpenWatch()
        self._common: Entries | None = None
        self._folders: dict[str, bytes] = {}
        """The paths of the directories among `_common`, by their prefixes."""
        self._root: tuple[int, int] | None = None
        """The directory below which the watches were set. Each mount of an overlay is another one."""

    def list_missed(self) -> set[str]:
        """Return the names that the batch has tried to open or asked for, and that it has not made itself."""
        tried = (path for path, opened in list(running.call.opened.items()) if not opened.is_written)
        names = map(self._copy.find_name, filterfalse(os.path.lexists, tried))
        return {name for name in names if name and not name.endswith(".pyc")}

    def begin(self) -> None:
        """Forget zlb's own use of the copy, which is now ready for a call."""
        if (common := self._files.common) is not self._common:
            folders = {name for name, sent in common.items() if sent.entry.is_directory}
            folders.update([""], map(parent_of, common))
            self._folders = {name and f"{name}/": os.fsencode(self._copy.locate(name)) for name in folders}
            self._common = common
            self._root = None
        status = os.stat(self._files.path)
        root = status.st_dev, status.st_ino
        self._watch.take_names()
        if (self._watch.is_stale or root != self._root) and len(self._folders) <= WATCHED_FOLDERS_MAX:
            self._watch.set_directories(self._folders)
            self._root = root

    def take(self, ignored: Iterable[str]) -> set[str] | None:
        """Return what was opened since the last call, except these directories; None if that is unknown.

        The name of a directory ends in a slash.
        """
        names = self._watch.take_names()
        if names is None or self._root is None:
            return None
        names -= {name and f"{name}/" for name in map(self._copy.find_name, ignored)}
        return {name or "./" for name in names if name in self._files.common or name in self._folders}
