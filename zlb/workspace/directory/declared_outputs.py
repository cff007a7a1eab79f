"""Selects what a call without a project returns: the written files that match its patterns. The rest is reported.

Existing outputs are not sent: that would cost a transfer, and programs such as `xz` refuse to overwrite them.
"""

import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from itertools import filterfalse

from zlb.drivers.system.raw_files import file_type
from zlb.store.versions import sign_copy
from zlb.workspace.change_rows import mark_consulted
from zlb.workspace.directory.call_files import OutputFile, Writing
from zlb.workspace.directory.discarded_files import is_cache, object_to_discarded
from zlb.workspace.directory.file_tree import FileTree, TreeSurvey
from zlb.workspace.directory.running_call import Opened, running
from zlb.workspace.directory.sent_entries import SentEntry, parent_of
from zlb.workspace.directory.stray_files import name_stray
from zlb.workspace.file_patterns import matches
from zlb.workspace.manifest import Manifest
from zlb.workspace.notices import DISCARDED_TOPIC, notices, report_discarded
from zlb.workspace.sharing import may_be_shared

NAMED_MAX = 3


class DeclaredOutputs:
    """The outputs of one call. `top` is the worker's directory, and `home` its working directory without files."""

    def __init__(self, tree: FileTree, survey: TreeSurvey, manifest: Manifest, top: str, home: str) -> None:
        self._tree = tree
        self._survey = survey
        self._patterns = manifest.patterns
        self._rules = manifest.rules
        self._top = top
        self._scratch = os.path.dirname(top)
        self._home = home
        self._written = [name for name, status in survey.changed.items() if file_type(status) != stat.S_IFDIR]

    def collect(self) -> list[OutputFile]:
        """Return the declared files that were written, and report the others. Raise `OSError`."""
        self._report_discarded()
        self._report_unreturnable()
        paths = {name: self._tree.locate(name) for name in self._written if matches(name, self._patterns)}
        paths = dict(self._list_strays()) | paths
        return [file for name, path in paths.items() if (file := self._describe(name, path)) is not None]

    def _report_discarded(self) -> None:
        """A call fails if it has created a file, and has no outputs at all. For commands, `verdict.py` decides."""
        discarded = list(filterfalse(self._is_from_import, self._list_discarded()))
        if not (self._patterns or notices.are_for_commands):
            for name in discarded:
                if not (self._find_file(name) or any(map(is_cache, name.split("/")))):
                    object_to_discarded(name)
                    return
        if discarded:
            report_discarded(", ".join(discarded[:NAMED_MAX]))

    def _is_from_import(self, name: str) -> bool:
        return running.call.imported_files.get(name) == sign_copy(self._survey.changed[name])

    def list_lost(self) -> list[str]:
        """Return the discarded files that fail a command. A `chmod +x` of a tool that was sent is no reason to."""
        return [name for name in self._list_discarded() if not self._has_its_contents(name)]

    def _has_its_contents(self, name: str) -> bool:
        sent = self._find_file(name)
        status = self._survey.changed[name]
        if sent is None or sign_copy(status) != sent.entry.signature:
            return False
        return sent.is_start_of(self._tree.locate(name))

    def _find_file(self, name: str) -> SentEntry | None:
        sent = self._tree.find(name)
        return sent if sent and sent.entry.blob else None

    def _list_discarded(self) -> list[str]:
        return sorted(
            name for name in self._written if not ("__pycache__" in name or matches(name, self._patterns))
        )

    def _report_unreturnable(self) -> None:
        """Warn of the changes that no pattern can bring back, because only files that exist are returned."""
        if missing := sorted(self._survey.missing):
            name = next(filter(self._find_file, missing), missing[0])
            text = f"deleting or renaming a file that was sent, such as {name}, leaves yours in place"
            notices.add(text, f"{DISCARDED_TOPIC}: deleted")
        for name in self._survey.changed.keys() - self._written - set(map(parent_of, self._survey.seen)):
            if self._tree.find(name) is None or self._find_file(name):
                notices.add(
                    f"empty directories, such as {name}, are not returned", f"{DISCARDED_TOPIC}: empty"
                )

    def _list_strays(self) -> Iterator[tuple[str, str]]:
        """Yield the name and path of declared files that Python code has written through `__file__`.

        That leads to the modules that were sent, or to where the script is on the submitter's machine.
        """

        def is_returnable(name: str, opened: Opened) -> bool:
            """One that was only added to may have the lines of other calls."""
            return opened.writing is Writing.REPLACED and matches(name, self._patterns)

        directory = self._rules.directory
        if directory == self._home:
            return
        for path, opened in list(running.call.opened.items()):
            if not opened.is_written or path.startswith(self._top + os.sep) or not os.path.isfile(path):
                continue
            name = name_stray(self._scratch, path)
            if name is None and path.startswith(directory + os.sep):
                name = os.path.relpath(path, directory).replace(os.sep, "/")
                # Two file systems may use one number, so a file that can be returned is returned anyway.
                if not is_returnable(name, opened) and may_be_shared(directory, self._rules.inode):
                    continue
            if not name or "__pycache__" in name:
                continue
            if is_returnable(name, opened):
                yield name, path
            else:
                report_discarded(f"{name} beside your modules")

    def _describe(self, name: str, path: str) -> OutputFile | None:
        """A link to a file of this directory is returned as a copy. Return None for another link in a directory."""
        status = os.lstat(path)
        if stat.S_ISLNK(status.st_mode) and os.path.realpath(path).startswith(self._top + os.sep):
            with suppress(OSError):
                status = os.stat(path)
        if file_type(status) != stat.S_IFREG:
            text = f"the output {name} is a link or a device, and only files are returned"
            if "/" not in name or not matches(name.rpartition("/")[0], self._patterns):
                raise PermissionError(text)
            notices.add(text, f"{DISCARDED_TOPIC}: links")
            return None
        row = name, status.st_mode & 0o777, status.st_mtime_ns
        sent = self._find_file(name)
        writing = find_writing(path, self._tree.locate(name), status, sent)
        details: tuple[object, ...] = (writing,)
        if sent is not None:
            details += (sent.entry.signature,)
        is_disposable = path.startswith(self._top + os.sep) and not os.path.islink(path)
        file = OutputFile(path, status.st_size, (*row, *details), is_disposable)
        if is_consulted(path, sent):
            mark_consulted(file)
        return file


def is_consulted(seen_at: str, sent: SentEntry | None) -> bool:
    """See `OutputRow.is_consulted`. A command reads its item, unless that is the name of a new file."""
    is_item = sent is not None and seen_at in running.call.item_paths
    return is_item or running.call.find_opened(seen_at).is_consulted


def find_writing(seen_at: str, path: str, status: os.stat_result, sent: SentEntry | None) -> Writing:
    """Return how a call has written the file at `path`, which it knows as `seen_at`."""
    writing = running.call.find_opened(seen_at).writing
    if sent is None or writing is Writing.REPLACED:
        return writing
    may_have_grown = writing is Writing.APPENDED or 0 < sent.entry.size < status.st_size
    return Writing.APPENDED if may_have_grown and sent.is_start_of(path) else Writing.UNKNOWN
