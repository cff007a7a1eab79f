"""Passes the code that numba has compiled with `cache=True` on to a project's later items on this machine.

numba writes it to `__pycache__`, which is dropped after each item. A common `NUMBA_CACHE_DIR` would not help: numba
files its entries by absolute path, which differs between portable copies. It also checks only the function's own source
file, although helpers and constants from other files are compiled in. At home one deletes `__pycache__` after editing
those, but a peer's cache is out of reach.

So a worker saves numba's files together with their *basis*: the versions of all files of the project, and of the
installed packages. Later items get them like files of their own, as long as that basis holds.
"""

import marshal
import os
import re
import stat
from collections.abc import Iterable
from contextlib import suppress
from hashlib import sha256
from pathlib import Path

from zlb.drivers.system.durable_files import replace_file
from zlb.drivers.system.locks import lock_file
from zlb.store.versions import sign_contents
from zlb.workspace.directory.file_tree import FileTree, TreeSurvey
from zlb.workspace.directory.project_trees import ProjectTrees
from zlb.workspace.directory.sent_entries import Entries, SentEntry, parent_of
from zlb.workspace.manifest import FileEntry
from zlb.workspace.notices import notices

Basis = dict[str, object]
"""A version for each name in the project, and for the absolute path of each `site-packages`."""
Functions = dict[str, dict[str, bytes]]
"""The files of each function: an index, and the code for each signature. They are only valid together."""

STORED_NAME = "numba-v1"
"""Among the project's trees: a marshalled pair of `Basis` and `Functions`."""
_CACHE_FILE = r"((?:.*/)?__pycache__/[^/]+)\.(?:nbi|\d+\.nbc)"


class NumbaCache:
    """One worker's view of a project's compiled functions. `prefixes` are its Python environments."""

    def __init__(self, trees: ProjectTrees, prefixes: Iterable[str]) -> None:
        self._trees = trees
        self._path = trees.path / STORED_NAME
        self._packages = _list_package_versions(prefixes)
        self._common: Entries = {}
        self._first_common: Entries | None = None
        """The snapshot from which this worker may have imported modules."""
        self._functions: Functions = {}
        self._entries: Entries = {}
        """The files of `_functions`."""
        self._loaded: tuple[int, ...] = ()
        """The signature of the stored file when it was last read."""
        self._has_own_code = False
        """Whether the running item has brought a module, or its own version of a file."""

    def set_common(self, entries: Entries) -> None:
        self._common = entries
        if self._first_common is None:
            self._first_common = entries
        self._functions = {}
        self._entries = {}
        self._loaded = ()

    def offer(self, own: Entries) -> Entries:
        """Return the files to add to the next item's own. Raise `OSError`."""
        files = (name for name, sent in own.items() if sent.entry.blob)
        self._has_own_code = any(_is_module(name) or self._hides(own[name]) for name in files)
        if self._has_own_code:
            return {}
        with suppress(FileNotFoundError):  # nothing has been compiled
            status = self._path.stat()
            signature = sign_contents(status)
            if signature != self._loaded:
                self._loaded = signature
                self._functions |= self._load()  # a run of another snapshot may have replaced the file
                self._entries = _make_entries(self._functions, status.st_mtime_ns)
        return self._entries

    def keep(self, tree: FileTree, survey: TreeSurvey) -> None:
        """Save what the running item has compiled."""
        names = [name for name in survey.changed if name.endswith((".nbi", ".nbc"))]
        if not (names and self._has_run_snapshot(survey)):
            return
        try:
            self._save(self._read_compiled(tree, survey, names))
        except OSError as error:
            notices.add(f"numba's cache cannot be kept, so items compile again: {error}", "numba cache")

    def _hides(self, own: SentEntry) -> bool:
        hidden = self._common.get(own.entry.name)
        return hidden is not None and hidden.entry.signature != own.entry.signature

    def _has_run_snapshot(self, survey: TreeSurvey) -> bool:
        """Return whether the item's modules were those of the current snapshot."""
        if self._has_own_code or any(map(_is_module, (*survey.changed, *survey.missing))):
            return False
        return notices.are_for_commands or self._holds(self._describe(self._first_common or {}))

    def _read_compiled(self, tree: FileTree, survey: TreeSurvey, names: list[str]) -> Functions:
        compiled: Functions = {}
        for name in names:
            found = re.fullmatch(_CACHE_FILE, name)
            if found and stat.S_ISREG(survey.changed[name].st_mode) and self._has_package(name):
                given = self._functions.get(found[1], {})
                files = compiled.setdefault(found[1], dict(given))
                files[name] = Path(tree.locate(name)).read_bytes()
        return compiled

    def _has_package(self, name: str) -> bool:
        """Return whether the directory around a file's `__pycache__` is one that all items have."""
        package = parent_of(parent_of(name))
        return not package or (package in self._common and self._common[package].entry.is_directory)

    def _describe(self, entries: Entries) -> Basis:
        basis = dict(self._packages)
        for name, sent in entries.items():
            basis[name] = sent.entry.version, sent.entry.link
        return basis

    def _holds(self, basis: Basis) -> bool:
        """Only data may have been added since, such as the outputs of an earlier run."""
        current = self._describe(self._common)
        added = current.keys() - basis.keys()
        if any(_is_module(name) or name in self._packages for name in added):
            return False
        return basis.items() <= current.items()

    def _load(self) -> Functions:
        try:
            basis, functions = marshal.loads(self._path.read_bytes())
        except FileNotFoundError, EOFError, ValueError:  # the next item that compiles writes a new one
            return {}
        return functions if self._holds(basis) else {}

    def _save(self, compiled: Functions) -> None:
        with lock_file(self._path.with_suffix(".lock")):
            stored = self._describe(self._common), self._functions | self._load() | compiled
            data = marshal.dumps(stored, 2)  # which every Python reads
            replace_file(self._path, data, 0o600)
        self._trees.note_size(STORED_NAME, len(data))


def _is_module(name: str) -> bool:
    return name.endswith(".py")


def _list_package_versions(prefixes: Iterable[str]) -> Basis:
    """Installing or removing a package changes the time of its `site-packages`."""
    pattern = "Lib/site-packages" if os.name == "nt" else "lib/python*/site-packages"
    sites = [site for prefix in set(prefixes) for site in Path(prefix).glob(pattern)]
    return {str(site): site.stat().st_mtime_ns for site in sites}


def _make_entries(functions: Functions, mtime_ns: int) -> Entries:
    entries = {}
    for files in functions.values():
        for name, data in files.items():
            entry = FileEntry(name, 0o644, mtime_ns, blob=1, size=len(data), version=sha256(data).digest())
            entries[name] = SentEntry(entry, data)
    return entries
