"""Modules of the user's program that are not installed: peers get their source with the functions that need them."""

from __future__ import annotations

import io
import logging
import operator
import os
import pkgutil
import re
import sys
import sysconfig
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec
from itertools import repeat
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo

from zlb.core.limits import PACKAGE_DATA_BYTES_MAX

PEERS_HAVE = frozenset({"__main__", "zlb"})
"""What `__main__` defines travels with the function itself."""
SITES = frozenset({"site-packages", "dist-packages"})
"""Directories of installed packages."""
STANDARD_LIBRARY = sysconfig.get_path("stdlib")
LOOK_S = 5
"""New files are noticed after this time. Those that change are read again when the program loads a module anew."""
MODULES_MAX = 256
DATA_FILES_MAX = 10_000
"""A package's directory may also hold a million pictures."""
CODE_BYTES = 64 * 1024
"""The part of a pickled function in which names of modules are looked for: data that it comes with follows its code."""
IMPORT_LINE = re.compile(rb"^.*import.*$", re.MULTILINE)

_loaded: dict[str, tuple[object, int]] = {}
"""The imported modules of the program as `_list_imported` gives them, each with how it was loaded."""
_reloaded: list[str] = []
_last_seen: list[object] = [None]
"""The last result of `_list_imported`, then the spec of each module in it."""


def see_program() -> tuple[tuple[str, ...], int]:
    """Return where modules are looked for, and how often one was loaded anew, as notebooks do after a change."""
    imported = _list_imported(len(sys.modules), _count_cells())
    with suppress(AttributeError):  # a shortcut without a Python loop, because this runs at every `submit`
        specs = map(object.__getattribute__, map(sys.modules.get, imported), repeat("__spec__"))
        if all(map(operator.is_, (imported, *specs), _last_seen)):
            return tuple(sys.path), len(_reloaded)
    for name, changed_ns in imported.items():
        spec = _get_spec(sys.modules.get(name))
        before = _loaded.setdefault(name, (spec, changed_ns))
        if before[0] is not spec or before[1] != changed_ns:
            _loaded[name] = spec, changed_ns
            _reloaded.append(name)
    _last_seen[:] = imported, *(_loaded[name][0] for name in imported)
    return tuple(sys.path), len(_reloaded)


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


def pack_own_modules(function: bytes) -> dict[str, bytes]:
    """Return a ZIP file for each top-level module of the program that a pickled function may need.

    These are the modules that this process has imported, as arguments may need them, those that the function names,
    and those that these import. Packages are whole, with their data files.
    """
    look = int(time.monotonic() / LOOK_S), len(sys.modules), see_program()
    return _pack_modules(frozenset(_list_modules(look).keys() & _find_words(function)), look)


@lru_cache(maxsize=8)
def _pack_modules(named: frozenset[str], look: tuple[object, ...]) -> dict[str, bytes]:
    """Pack the modules of these names, those that were imported, and those that their source imports."""
    specs = dict(_list_modules(look))
    wanted = specs.keys() & (sys.modules.keys() | named)
    archives: dict[str, bytes] = {}
    while wanted:
        name = wanted.pop()
        spec = specs.pop(name)
        if spec is not None and (files := _find_files(spec)):
            archives[name], imported = _pack_files(files, look[-1])
            wanted |= specs.keys() & imported
    return archives


@lru_cache(maxsize=MODULES_MAX)
def _pack_files(files: tuple[tuple[str, Path], ...], _program: object) -> tuple[bytes, set[str]]:
    """Return a ZIP file and the words in its imports. Files are read once, so that all calls run the same code."""
    contents, room = {}, PACKAGE_DATA_BYTES_MAX
    for size, name, path in sorted((path.stat().st_size, name, path) for name, path in files):
        if path.suffix == ".py" or (room := room - size) >= 0:
            contents[name] = path.read_bytes()
    if omitted := [name for name, _ in files if name not in contents]:
        text = "%d data files, such as %s, are not sent to peers: a package may have %d MiB of them"
        logging.getLogger("zlb").warning(text, len(omitted), omitted[0], PACKAGE_DATA_BYTES_MAX >> 20)
    sources = b"\n".join(content for name, content in contents.items() if name.endswith(".py"))
    return zip_files(contents), _find_words(b"\n".join(IMPORT_LINE.findall(sources)))


@lru_cache(maxsize=1)
def _list_modules(_look: tuple[object, ...]) -> dict[str, ModuleSpec | None]:
    """Return the top-level modules that were imported, and those that could be from directories of the user's."""
    directories = [path for path in map(str, sys.path) if not is_installed(path)]
    specs = {
        module.name: module.module_finder.find_spec(module.name, None)
        for module in pkgutil.iter_modules(directories)
    }
    specs |= {name: _get_spec(module) for name, module in list(sys.modules.items()) if "." not in name}
    return {name: spec for name, spec in specs.items() if name not in PEERS_HAVE}


def _get_spec(module: object) -> ModuleSpec | None:
    """`sys.modules` may also hold None, mocks, and lazy modules that any attribute access would load."""
    try:
        spec = object.__getattribute__(module, "__spec__")
    except AttributeError:
        return None
    return spec if isinstance(spec, ModuleSpec) else None


def _find_files(spec: ModuleSpec) -> tuple[tuple[str, Path], ...]:
    """Return the files of a module with their names in an archive; none if it is installed or has compiled parts.

    Hidden files, such as `.env`, stay on this machine.
    """
    root = Path(next(iter(spec.submodule_search_locations or ()), spec.origin or ""))
    if not root.name or is_installed(str(root)):
        return ()
    sources, data = [root] if root.suffix == ".py" else [], list[Path]()
    for folder, folders, names in os.walk(root):
        folders[:] = [name for name in folders if not name.startswith((".", "__pycache__"))]
        for name in names:
            if name.endswith(tuple(EXTENSION_SUFFIXES)):
                return ()
            if name.endswith(".py"):
                sources.append(Path(folder, name))
            elif len(data) < DATA_FILES_MAX and not name.startswith("."):
                data.append(Path(folder, name))
    readable = (path for path in sources + data if path.is_file() and os.access(path, os.R_OK))
    return tuple((path.relative_to(root.parent).as_posix(), path) for path in readable)


def is_installed(path: str) -> bool:
    """Whether a directory or file belongs to Python, or to a package that peers can install, too."""
    return path.startswith(STANDARD_LIBRARY) or not SITES.isdisjoint(Path(path).parts)


def _find_words(data: bytes) -> set[str]:
    return {word.decode() for word in re.findall(rb"[A-Za-z_]\w*", data)}


def zip_files(files: Mapping[str, bytes]) -> bytes:
    """Pack files under their names, and the directories that these lie in. Equal files make equal bytes."""
    directories = {f"{parent}/" for name in files for parent in Path(name).parents} - {"./"}
    packed = io.BytesIO()
    with ZipFile(packed, "w", ZIP_DEFLATED) as archive:
        for name, content in sorted({**dict.fromkeys(directories, b""), **files}.items()):
            archive.writestr(ZipInfo(name), content, ZIP_DEFLATED)
    return packed.getvalue()
