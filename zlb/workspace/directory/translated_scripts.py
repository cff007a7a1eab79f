"""Lets the absolute paths in the scripts of a portable copy lead to the copy, and restores them in those that return.

The tree is given the translated text in place of the sent one, so it sees no change in a script that an item only runs.
"""

import os
import shlex
import stat
from contextlib import suppress
from hashlib import sha256

from zlb.store.buffers import Source
from zlb.workspace.directory.file_tree import FileTree, TreeSurvey
from zlb.workspace.directory.sent_entries import Entries, SentEntry, open_bytes
from zlb.workspace.notices import DISCARDED_TOPIC, notices
from zlb.workspace.project_paths import ProjectPaths
from zlb.workspace.scripts import SCRIPT_BYTES_READ, SHEBANG, is_translated


class ScriptTranslator:
    """The two directions for one worker's copy."""

    def __init__(self, paths: ProjectPaths) -> None:
        self._paths = paths
        self._unaffected: dict[str, object] = {}
        """The key of each file that needs no translation, so that a later snapshot does not read it again."""

    def translate(self, entries: Entries) -> Entries:
        translated = dict(entries)
        for name, sent in entries.items():
            if sent.entry.blob and self._unaffected.get(name) != sent.key:
                with suppress(OSError):  # placing the file reports that
                    translated[name] = self._translate_file(sent)
        return translated

    def _translate_file(self, sent: SentEntry) -> SentEntry:
        entry = sent.entry
        text = sent.read(lambda source: _read_script(entry.name, source, entry.offset, entry.size))
        translated = self._paths.to_copy(text)
        if translated == text:
            self._unaffected[entry.name] = sent.key
            return sent
        top = self._paths.copy.removesuffix(self._paths.root)
        if shlex.quote(top) != top:
            why = f"the paths in {entry.name} do not lead to the project's copy, whose own has special characters"
            notices.add(
                f"{why}: use relative paths, or set ZLB_STORE_DIR there", f"{DISCARDED_TOPIC}: quotes"
            )
            return sent
        code = os.fsencode(translated)
        entry = entry._replace(offset=0, size=len(code), is_shared=False, version=sha256(code).digest())
        return SentEntry(entry, code, untranslated=sent)

    def restore(self, tree: FileTree, survey: TreeSurvey) -> None:
        """Put the user's paths into the changed scripts, and update the survey. Raise `OSError`."""
        restored_count = 0
        for name, status in survey.changed.items():
            if not (stat.S_ISREG(status.st_mode) and status.st_mode & stat.S_IRUSR):
                continue
            path = tree.locate(name)
            if text := _read_script(name, path, 0, status.st_size):
                if (restored := self._paths.to_home(text)) != text:
                    _rewrite(path, restored, status)
                    restored_count += 1
                survey.changed[name] = os.lstat(path)  # it may have been rewritten under another name
        deleted = sorted(name for name in survey.missing if (sent := tree.find(name)) and sent.untranslated)
        if survey.changed and len(deleted) > restored_count:  # as after gzip, but not after mv
            why = f"an item has deleted {deleted[0]}, in which absolute paths led to the project's copy"
            remedy = "if it has compressed that script, run zlb undo, and repeat the run without includes"
            notices.add(f"{why}: {remedy}", f"{DISCARDED_TOPIC}: translated")


def _read_script(name: str, source: Source, offset: int, size: int) -> str:
    """Return nothing for any other file, or for a script with a binary payload."""
    if size > SCRIPT_BYTES_READ:
        return ""
    with open_bytes(source) as file:
        file.seek(offset)
        if not is_translated(name, file.read(len(SHEBANG))):
            return ""
        file.seek(offset)
        code = file.read(size)
    return "" if b"\0" in code else os.fsdecode(code)


def _rewrite(path: str, text: str, status: os.stat_result) -> None:
    os.chmod(path, status.st_mode | stat.S_IWUSR)
    with open(path, "wb") as file:
        file.write(os.fsencode(text))
    os.chmod(path, status.st_mode)
    os.utime(path, ns=(status.st_atime_ns, status.st_mtime_ns))
