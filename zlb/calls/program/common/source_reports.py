"""Tells the submitter which of the user's files this worker has imported, so that a checkpoint can watch them.

The program need not have imported them: a call may load a plug-in, or a class that a configuration file names.
"""

import os
import sys
import time
from collections.abc import Callable
from functools import wraps
from typing import Any, NamedTuple

from zlb.calls.exchange.installed import is_installed
from zlb.workspace.notices import notices, restore_text, result_format

SOURCE_MARK = "@"
"""A report's entry is `@module:path=digest`."""
UNNAMED_MARK = "/"
"""For a file that was loaded by its path, this and a digest of the path take the place of the module."""

substituted_sources: dict[str, bytes] = {}
"""By its path, until it is reported: what this worker has run for a module, if that did not come from the file."""


class ImportedFile(NamedTuple):
    """A source file that a worker has imported."""

    digest: str
    """Of its bytes. Empty if it was edited after the import, so that it equals no file."""
    path: str
    """Empty if a peer has imported it by name, or if it is not in our working directory."""


def digest_bytes(content: bytes) -> str:
    from hashlib import sha256  # most scripts have no modules

    return sha256(content).hexdigest()[:16]


def find_own_file(name: str) -> str:
    """Return the file of an imported module of the user's, and an empty text for any other name."""
    if name.partition(".")[0] in ("zlb", "__mp_main__"):
        return ""
    try:  # an ordinary attribute access would load a lazy module
        path = object.__getattribute__(sys.modules.get(name), "__dict__").get("__file__")
    except AttributeError:
        return ""
    if type(path) is not str or is_installed(path):
        return ""
    return path


def read_source_entry(entry: str, digest: str, where: str) -> tuple[str, ImportedFile]:
    """In the submitter: return the module and the file of a report. `where` is the peer that sent it, if any."""
    module, _, escaped = entry.removeprefix(SOURCE_MARK).partition(":")
    path = escaped.encode(errors="replace").decode("unicode_escape", errors="replace")
    if not where:
        return module, ImportedFile(digest, path)
    is_credible = module.startswith(UNNAMED_MARK) and _is_below_here(path) and _is_source(path)
    return module, ImportedFile(digest, path if is_credible else "")


def _is_below_here(path: str) -> bool:
    """A volunteer chooses the path, and on Windows even a `stat` can connect to another host."""
    try:
        return os.path.abspath(path).startswith(os.path.join(os.getcwd(), ""))
    except OSError, ValueError:  # the directory was deleted, or it is no path
        return False


def _is_source(path: str) -> bool:
    return path.endswith(".py") and os.path.isfile(path)


def _digest_imported(path: str, began_wall_ns: int) -> str:
    """See `ImportedFile.digest`."""
    if path in substituted_sources:
        return digest_bytes(substituted_sources.pop(path))
    with open(path, "rb") as file:
        digest = digest_bytes(file.read())
        edited_wall_ns = os.fstat(file.fileno()).st_mtime_ns
    if began_wall_ns < edited_wall_ns <= time.time_ns():
        return ""
    return digest


class SourceReporter:
    """An entry of `sys.meta_path` that finds nothing. It only notes which imports begin."""

    def __init__(self, send: Callable[[dict[str, str]], None]) -> None:
        self._send = send
        self._began_wall_ns: dict[str, int] = {}
        """By module, for the imports of the running batch."""
        self._unnamed: dict[str, str] = {}
        """The paths of the files that were loaded without an import."""

    def install(self) -> None:
        """Two functions of the standard library bypass `sys.meta_path`. An audit hook would slow down all calls."""
        sys.meta_path.insert(0, self)
        if result_format.to_home:  # a project's checkpoint compares all its files
            return
        import importlib.util
        import runpy  # only workers need it

        runpy.run_path = self._watch(runpy.run_path)
        importlib.util.spec_from_file_location = self._watch(importlib.util.spec_from_file_location)

    def _watch(self, load: Callable[..., Any]) -> Callable[..., Any]:
        @wraps(load)
        def watched(*arguments: object, **keywords: object) -> Any:
            for value in (*arguments, *keywords.values()):
                if isinstance(value, str | os.PathLike):
                    self._note_path(os.fsdecode(value))
            return load(*arguments, **keywords)

        return watched

    def _note_path(self, path: str) -> None:
        if not _is_source(path):
            return
        path = os.path.abspath(path)
        name = UNNAMED_MARK + digest_bytes(os.fsencode(path))
        if name not in self._unnamed and not is_installed(path):
            self._unnamed[name] = path
            self.find_spec(name)

    def find_spec(self, name: str, path: object = None, target: object = None) -> None:
        if not self._began_wall_ns:
            notices.before_next.append(self._report)
        self._began_wall_ns.setdefault(name, time.time_ns())

    def _report(self) -> None:
        imports = self._began_wall_ns
        self._began_wall_ns = {}
        entries = {}
        for module, began_wall_ns in imports.items():
            if not (path := self._unnamed.get(module) or find_own_file(module)):
                continue
            try:
                digest = _digest_imported(path, began_wall_ns)
            except OSError:  # it is in a ZIP file, or was deleted
                continue
            escaped = (
                restore_text(path)
                .encode("unicode_escape")
                .decode()
                .replace(" ", r"\x20")
                .replace("=", r"\x3d")
            )
            entries[f"{SOURCE_MARK}{module}:{escaped}"] = digest
        self._send(entries)
