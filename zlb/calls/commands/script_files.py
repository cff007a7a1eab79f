"""The files that a command's scripts refer to, so that an edit to one of them causes a warning.

zlb cannot see what another program opens, so it reads the scripts as text. A file counts if its name is written there,
or if it is a Python module in a line with `import`, or after `-m`. Each source file that counts is read in turn. A
needless match costs only a warning after an edit, and never decides where or whether a command runs.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

from zlb.calls.commands.references import SCRIPT_SUFFIX, read_script
from zlb.calls.packing.own_modules import IMPORT_LINE
from zlb.calls.worker.installed import is_installed

_PATH = re.compile(r"[\w./+-]+")
_MODULE_OPTION = re.compile(rb"(?<!\S)-m +([\w.]+)")
_SOURCE_NAME = re.compile(rf".*\.(?:{SCRIPT_SUFFIX}|js|lua|php)")
_SETTINGS_NAME = re.compile(r".*\.(?:ya?ml|toml|json|ini|cfg|conf|env)")


class ScriptFiles(NamedTuple):
    """The real paths of the files that scripts refer to."""

    sources: list[str]
    settings: list[str]
    """Configuration files. Unlike sources, the commands themselves may write them."""


def find_script_files(scripts: Iterable[str], inline_code: str, folders: Iterable[str]) -> ScriptFiles:
    """Look in `folders`, and beside each source file. The `scripts` themselves are left out."""
    places = _Places(folders)
    found = ScriptFiles([], [])
    seen = set(map(os.path.realpath, scripts))
    texts = [os.fsencode(inline_code), *map(places.read_source, sorted(seen))]
    while texts:
        text = texts.pop()
        for path in map(os.path.realpath, [*places.list_modules(text), *places.list_named(text)]):
            if path in seen or not (os.path.isfile(path) and os.access(path, os.R_OK)):
                continue
            seen.add(path)
            if _SETTINGS_NAME.fullmatch(path):
                found.settings.append(path)
            else:
                found.sources.append(path)
                texts.append(places.read_source(path))
    return found


class _Places:
    """The directories in which a script may find a file. Each is listed once."""

    def __init__(self, folders: Iterable[str]) -> None:
        self._entries: dict[str, set[str]] = {}
        for folder in folders:
            self._add(folder)

    def _add(self, folder: str) -> list[str]:
        """Return the real path of a directory that is new, in a list."""
        folder = os.path.realpath(folder)
        if folder in self._entries or is_installed(folder):
            return []
        with suppress(OSError):  # it is not a directory, or not ours
            self._entries[folder] = {os.pardir, *os.listdir(folder)}
            return [folder]
        return []

    def read_source(self, path: str) -> bytes:
        self._add(os.path.dirname(path))
        return read_script(path)

    def list_modules(self, text: bytes) -> Iterator[str]:
        """Yield the Python files that the words of import lines name, also inside the directories that they name."""
        text = _MODULE_OPTION.sub(rb"\nimport \1, __main__\n", text)
        words = set(re.findall(r"\w+", b" ".join(IMPORT_LINE.findall(text)).decode(errors="replace")))
        files = {f"{word}.py" for word in words}
        folders = list(self._entries)
        for folder in folders:
            for name in sorted(files & self._entries[folder]):
                yield os.path.join(folder, name)
            for name in sorted(words & self._entries[folder]):
                folders += self._add(os.path.join(folder, name))
                yield os.path.join(folder, name, "__init__.py")

    def list_named(self, text: bytes) -> Iterator[str]:
        """Yield what the file names in a text may mean. Their start may be a variable, as in `$HERE/lib.sh`."""
        for name in sorted(set(_PATH.findall(text.decode(errors="replace")))):
            if not (_SOURCE_NAME.fullmatch(name) or _SETTINGS_NAME.fullmatch(name)):
                continue
            if os.path.isabs(name):
                yield name
            parts = name.split("/")
            for folder, entries in self._entries.items():
                for start, part in enumerate(parts):
                    if part in entries:
                        yield os.path.join(folder, *parts[start:])
