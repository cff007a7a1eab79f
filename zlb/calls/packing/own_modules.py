"""Modules of the user's program that are not installed: peers get their source with the functions that need them."""

import inspect
import operator
import os
import pickle
import pkgutil
import re
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import ModuleSpec, PathFinder
from itertools import repeat
from pathlib import Path
from typing import Any

from zlb.calls.exchange.installed import is_installed
from zlb.calls.packing.package_files import PackageFile, drop_withheld, find_files, pack_files
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.store.versions import sign_file

PEERS_HAVE = frozenset({"__main__", "zlb"})
"""What `__main__` defines travels with the function itself."""
LOOK_S = 5
"""New files are noticed after this time. Those that change are read again by the next `ModulePacker`."""
MODULES_MAX = 256
CODE_BYTES = 64 * 1024
"""The start of a pickle, in which any word may name a module. In the data that follows, `find_own_modules` looks."""
IMPORT_LINE = re.compile(rb"^.*import(?: *\([^)]*|.*)", re.MULTILINE)
_WORD = re.compile(rb"(?<![\w/\\])[A-Za-z_]\w*+(?![/\\])")
_SHORT_STRING = re.compile(rb"(?s)\x8c(?=(.))")

_loaded: dict[str, tuple[object, int]] = {}
"""The imported modules of the program as `_list_imported` gives them, each with how it was loaded."""
_reloaded: list[str] = []
_last_seen: list[object] = [None]
"""The last result of `_list_imported`, then the spec of each module in it."""


def see_program() -> tuple[tuple[str, ...], int]:
    """Return where modules are looked for, and how often one was loaded anew, as notebooks do after a change."""
    imported = _list_imported(len(sys.modules), _count_cells())
    if imported is _last_seen[0] and (not imported or _has_same_specs(imported)):
        return tuple(sys.path), len(_reloaded)
    if imported.keys() - sys.modules.keys():  # another module may have taken its place in the count
        _reloaded.append("")
        _list_imported.cache_clear()
        imported = _list_imported(len(sys.modules), _count_cells())
    for name, changed_ns in imported.items():
        spec = _get_spec(sys.modules.get(name))
        before = _loaded.setdefault(name, (spec, changed_ns))
        if before[0] is not spec or before[1] != changed_ns:
            _loaded[name] = spec, changed_ns
            _reloaded.append(name)
    _last_seen[:] = imported, *(_loaded[name][0] for name in imported)
    return tuple(sys.path), len(_reloaded)


def _has_same_specs(imported: dict[str, int]) -> bool:
    """Without a Python loop, because this runs at every `submit`."""
    specs = map(object.__getattribute__, map(sys.modules.get, imported), repeat("__spec__"))
    try:
        return all(map(operator.is_, specs, _last_seen[1:], strict=False))
    except AttributeError:
        return False


def _count_cells() -> int:
    """Return how many cells of a notebook have run if IPython updates changed modules before each, else 0."""
    if "IPython.extensions.autoreload" not in sys.modules:
        return 0
    return getattr(sys.modules["IPython"].get_ipython(), "execution_count", 0)


@lru_cache(maxsize=1)
def _list_imported(_count: int, cells: int) -> dict[str, int]:
    """Return the names of imported modules of the program, and when their files were changed, if `cells` have run."""
    found = {}
    for name, module in list(sys.modules.items()):
        spec = _get_spec(module)
        if name.partition(".")[0] in PEERS_HAVE or spec is None or not spec.has_location:
            continue
        if spec.origin and not is_installed(spec.origin):
            found[name] = 0
            with suppress(OSError):
                found[name] = os.stat(spec.origin).st_mtime_ns if cells else 0
    return found


def identify_import(name: str) -> object:
    """Return an object that `see_program` replaces when the module is reloaded, or None if it is not imported."""
    loaded = _loaded.get(name)
    if loaded and loaded[0] is not None and name in sys.modules:
        return loaded
    return None


def list_own_imported() -> dict[bytes, list[tuple[bytes, str]]]:
    """Return the program's imported modules by their top-level name, each with the last part of its own name."""
    return _group_imported(len(sys.modules), len(_reloaded))


@lru_cache(maxsize=1)
def _group_imported(count: int, _reloads: int) -> dict[bytes, list[tuple[bytes, str]]]:
    groups: dict[bytes, list[tuple[bytes, str]]] = {}
    for name in _list_imported(count, _count_cells()):
        parts = name.encode().split(b".")
        groups.setdefault(parts[0], []).append((parts[-1], name))
    return groups


def find_own_modules(pickled: bytes | memoryview) -> set[str]:
    """Return the program's imported modules that a pickle of any size names, at about 2 GB/s."""
    if not (groups := list_own_imported()):
        return set()
    # A name is a short string: an opcode, its length and its text. Then the pickle notes it, or starts a new frame.
    pattern = rb"(?s)\x8c(.)(?=(?:%b)[.\x94\x95])" % b"|".join(map(re.escape, groups))
    texts = (pickled[found.end() : found.end() + found[1][0]] for found in re.finditer(pattern, pickled))
    return sys.modules.keys() & {str(text, "utf-8", "replace") for text in texts}


def list_own_names() -> frozenset[str]:
    """Return the top-level modules of the program, whether it has imported them or not."""
    names = {
        name
        for name in _list_candidates(_look())
        if (spec := _find_spec(name)) and spec.origin and is_own_spec(spec)
    }
    return frozenset(names | {top.decode() for top in list_own_imported()})


class ModulePacker:
    """The archives for one generation of a grid's workers. Files are read once, so that all run the same code.

    A module whose files are `in_project` gets none, because workers import it from their copy of that. Archives
    `for_volunteers` lack the data files that ignore files list.
    """

    def __init__(
        self, in_project: Callable[[Path], bool] | None = None, for_volunteers: bool = False
    ) -> None:
        self._for_volunteers = for_volunteers
        self._in_project = in_project
        self._pack_once = lru_cache(MODULES_MAX)(self._pack_archive)
        self._pack_cached = lru_cache(8)(self._pack_modules)
        self.signatures: dict[str, tuple[int, ...]] = {}
        """Of the code files when they were first packed, by path."""
        _list_candidates.cache_clear()  # a new grid must find a module that was just written

    def pack(self, function: bytes) -> dict[str, bytes]:
        """Return a ZIP file for each top-level module of the program that a pickled function may need.

        These are the modules that this process has imported, as arguments may need them, those that the function
        names, and those that these import. Packages are whole, with their data files.
        """
        look = _look()
        return self._pack_cached(_select_candidates(find_words(function), look), look)

    def _pack_modules(self, named: frozenset[str], look: tuple[object, ...]) -> dict[str, bytes]:
        """Pack the modules of these names, those that were imported, and those that their source imports."""
        imported = _list_imported(len(sys.modules), _count_cells())
        wanted, seen = {*named, *(name for name in list(sys.modules) if "." not in name)}, set(PEERS_HAVE)
        archives: dict[str, bytes] = {}
        while wanted := wanted - seen:
            seen.add(name := wanted.pop())
            if not (spec := _find_spec(name)) or not is_own_spec(spec):
                continue
            specs = (
                _get_spec(sys.modules.get(other)) for other in imported if other.partition(".")[0] == name
            )
            submodules = {member.name: member.origin for member in specs if member and member.origin}
            if files := find_files(spec, submodules):
                if self._is_in_copy(name, files):
                    _, words = self._pack_once(tuple(file for file in files if file.name.endswith(".py")))
                else:
                    archives[name], words = self._pack_once(files)
                wanted |= _select_candidates(words, look)
        return archives

    def _is_in_copy(self, name: str, files: tuple[PackageFile, ...]) -> bool:
        """The program may have loaded a module from a directory that is not on its path, which workers need."""
        if self._in_project is None or _search_path(name) is None:
            return False
        code = [file for file in files if file.is_code]
        return all(self._in_project(file.path) for file in code or files)

    def _pack_archive(self, files: tuple[PackageFile, ...]) -> tuple[bytes, set[str]]:
        """Return a ZIP file and the words in its imports."""
        for file in files:
            if file.is_code:
                self.signatures.setdefault(str(file.path), sign_file(fresh_stat(file.path)))
        archive, source = pack_files(drop_withheld(files) if self._for_volunteers else files)
        return archive, find_words(b"\n".join(IMPORT_LINE.findall(source)))


def _look() -> tuple[object, ...]:
    return int(time.monotonic() / LOOK_S), len(sys.modules), see_program()


def _select_candidates(words: set[str], look: tuple[object, ...]) -> frozenset[str]:
    """Return the words that may be top-level modules of the program."""
    hooks = _list_editable_finders()
    names = (words & _list_candidates(look)) | {
        word for word in words for hook in hooks if hook.find_spec(word, None)
    }
    return frozenset(
        name for name in names if (spec := _find_spec(name)) and (spec.origin or _has_member(spec, words))
    )


def _has_member(namespace: ModuleSpec, words: set[str]) -> bool:
    """Any directory can be imported as a namespace package, so it counts only together with one of its modules."""
    members = pkgutil.iter_modules(list(namespace.submodule_search_locations or ()))
    return any(member.name in words for member in members)


@lru_cache(maxsize=1)
def _list_candidates(_look: tuple[object, ...]) -> frozenset[str]:
    """Return the names of the modules and directories in the user's part of `sys.path`."""
    names: set[str] = set()
    for folder in map(str, sys.path):
        with suppress(OSError):  # Python lists directories that do not exist
            for entry in () if is_installed(folder) else os.listdir(folder or "."):
                names.add(inspect.getmodulename(entry) or entry)
    return frozenset(filter(str.isidentifier, names - PEERS_HAVE))


def _list_editable_finders() -> list[Any]:
    """Return the import hooks by which editable installs provide packages that are not on `sys.path`."""
    return [finder for finder in sys.meta_path if "editable" in str(getattr(finder, "__module__", ""))]


def _find_spec(name: str) -> ModuleSpec | None:
    """Return where a top-level module comes from, without importing it."""
    if name in sys.modules:
        return _get_spec(sys.modules[name])
    return _search_path(name)


def _search_path(name: str) -> ModuleSpec | None:
    finders = *_list_editable_finders(), PathFinder
    return next(filter(None, (finder.find_spec(name, None) for finder in finders)), None)


def is_own_spec(spec: ModuleSpec | None) -> bool:
    """Return whether a module has files outside Python and its installed packages."""
    if spec is None:
        return False
    if spec.has_location and spec.origin:
        return not is_installed(spec.origin)
    return not all(map(is_installed, spec.submodule_search_locations or ()))


def _get_spec(module: object) -> ModuleSpec | None:
    """`sys.modules` may also hold None, mocks, and lazy modules that any attribute access would load."""
    try:
        spec = object.__getattribute__(module, "__spec__")
    except AttributeError:
        return None
    return spec if isinstance(spec, ModuleSpec) else None


def find_words(data: bytes) -> set[str]:
    """Leave out the parts of paths: code comes with the name of its file."""
    words = set(map(bytes.decode, _WORD.findall(data)))
    for found in _SHORT_STRING.finditer(data):  # in a pickle, the length before a text may look like a letter
        words.update(
            data[found.end() + 1 : found.end() + 1 + found[1][0]].decode(errors="replace").split(".")
        )
    if not data.isascii() and data[:1] != pickle.PROTO:  # source, whose names need not be ASCII
        words.update(re.findall(r"\w+", data.decode(errors="replace")))
    return words
