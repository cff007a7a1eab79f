"""Warns of absolute paths in the data that an item reads from a portable copy.

The item's arguments were translated, but data must stay as it is. So `grep {} done.txt` finds nothing, and succeeds.
"""

import os
from collections.abc import Iterator
from contextlib import suppress

from zlb.store.buffers import Source
from zlb.workspace.directory.mentions import list_words
from zlb.workspace.directory.portable_copy import PrivateCopy
from zlb.workspace.directory.running_call import running
from zlb.workspace.directory.sent_entries import SentEntry, open_bytes
from zlb.workspace.notices import DISCARDED_TOPIC, notices
from zlb.workspace.parts import show_name
from zlb.workspace.project_paths import ProjectPaths
from zlb.workspace.scripts import is_script

SEARCHED_BYTES_MAX = 64 << 10
"""Only this much of an input or output is searched for paths."""


class DataCheck:
    """The check for one worker's portable copy. `workdir` is the name of the directory in which items start."""

    def __init__(self, files: PrivateCopy, paths: ProjectPaths, workdir: str) -> None:
        self._files = files
        self._paths = paths
        self._directory = os.path.join(files.path, workdir)
        self._searched: dict[str, object] = {}
        """The key of each file that was searched, so that later items do not read it again."""

    def check_item(self) -> None:
        """Search the sent files that the ended item may have read."""
        for path in self._list_read_paths():
            name = self._paths.parts.name_of(path) or ""
            sent = self._files.find(name)
            if not (sent and sent.entry.blob) or self._searched.get(name) == sent.key:
                continue
            self._searched[name] = sent.key
            with suppress(OSError):  # a large input may have been moved into the copy, and deleted there
                if self._has_paths(sent):
                    _warn(show_name(name, path))

    def _list_read_paths(self) -> Iterator[str]:
        """Yield what a Python call has opened, and what a command names."""
        opened = list(running.call.opened)
        for word in (*opened, *running.call.item_paths, *list_words(running.call.item_script)):
            path = os.path.normpath(os.path.join(self._directory, word))
            if not running.call.find_opened(path).is_written:
                yield path

    def _has_paths(self, sent: SentEntry) -> bool:
        """Scripts are translated, or have checks of their own."""
        entry = sent.entry

        def read_start(source: Source) -> bytes:
            with open_bytes(source) as file:
                file.seek(entry.offset)
                return file.read(min(entry.size, SEARCHED_BYTES_MAX))

        start = sent.read(read_start)
        if b"\0" in start or is_script(entry.name, start):
            return False
        return self._paths.to_copy.occurs_in(start)


def check_block(block: bytes | memoryview, paths: ProjectPaths) -> None:
    """Search a block of `--pipe`."""
    if not paths.is_overlay and paths.to_copy.occurs_in(block):
        _warn("the input of --pipe")


def _warn(where: str) -> None:
    text = f"absolute paths in {where} do not lead to the project's copy"
    remedy = "if items open or compare them, use relative paths"
    notices.add(f"{text}: {remedy}", f"{DISCARDED_TOPIC}: paths in data")
