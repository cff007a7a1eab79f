"""Modules of the user's program that are not installed: peers get their source with the functions that need them."""

from __future__ import annotations

import io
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
from pathlib import Path
from zipfile import ZIP_DEFLATED, ZipFile, ZipInfo

PEERS_HAVE = frozenset({"__main__", "zlb"})
"""What `__main__` defines travels with the function itself."""
SITES = frozenset({"site-packages", "dist-packages"})
"""Directories of installed packages."""
STANDARD_LIBRARY = sysconfig.get_path("stdlib")
LOOK_S = 5
"""New files are noticed after this time. Those that change are read again when the program loads a module anew."""
FILES_MAX = 10_000
"""Files of a program that are remembered."""
CODE_BYTES = 64 * 1024
"""The part of a pickled function in which names of modules are looked for: data that it comes with follows its code."""
IMPORT_LINE = re.compile(rb"^.*import.*$", re.MULTILINE)

_loaded: dict[str, tuple[object, int]] = {}
"""The imported modules of the program as `_list_imported` gives them, each with how it was loaded."""
_reloaded: list[str] = []


def see_program() -> tuple[tuple[str, ...], int]:
    """Return where modules are looked for, and how often one was loaded anew, as notebooks do after a change."""
    for name, changed_ns in _list_imported(len(sys.modules), _count_cells()).items():
        spec = getattr(sys.modules.get(name), "__spec__", None)
        before = _loaded.setdefault(name, (spec, changed_ns))
        if before[0] is not spec or before[1] != changed_ns:
            _loaded[name] = spec, changed_ns
            _reloaded.append(name)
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
        spec = getattr(module, "__spec__", None)
        if name.partition(".")[0] in PEERS_HAVE or spec is None or not spec.has_location:
            continue
        if not _is_installed(spec.origin):
            found[name] = 0
            with suppress(OSError):
                found[name] = os.stat(spec.origin).st_mtime_ns if cells else 0
    return found


def pack_own_modules(function: bytes) -> bytes:
    """Return a ZIP file from which another process can import what a pickled function needs; empty if that is nothing.

    It has all such modules that this process has imported, as arguments may need them, those that the function names,
    and those that these import. Packages are whole.
    """
    look = int(time.monotonic() / LOOK_S), len(sys.modules), see_program()
    return _pack_modules(frozenset(_list_modules(look).keys() & _find_words(function[:CODE_BYTES])), look)


@lru_cache(maxsize=8)
def _pack_modules(named: frozenset[str], look: tuple[object, ...]) -> bytes:
    """Pack the modules of these names, those that were imported, and those that their source imports."""
    specs = dict(_list_modules(look))
    wanted = specs.keys() & (sys.modules.keys() | named)
    files: dict[str, bytes] = {}
    while wanted:
        spec = specs.pop(wanted.pop())
        for name, path in _find_sources(spec) if spec is not None else ():
            files[name] = _read_source(path, look[-1])
            wanted |= specs.keys() & _find_words(b"\n".join(IMPORT_LINE.findall(files[name])))
    return _zip_files(files) if files else b""


@lru_cache(maxsize=1)
def _list_modules(_look: tuple[object, ...]) -> dict[str, ModuleSpec | None]:
    """Return the top-level modules that were imported, and those that could be from directories of the user's."""
    directories = [path for path in sys.path if not _is_installed(path)]
    specs = {
        module.name: module.module_finder.find_spec(module.name, None)
        for module in pkgutil.iter_modules(directories)
    }
    specs |= {name: module.__spec__ for name, module in list(sys.modules.items()) if "." not in name}
    return {name: spec for name, spec in specs.items() if name not in PEERS_HAVE}


def _find_sources(spec: ModuleSpec) -> list[tuple[str, Path]]:
    """Return the files of a module, each with its place below the directory of all modules.

    There are none if it is installed, or not only in Python.
    """
    place = Path(next(iter(spec.submodule_search_locations or ()), spec.origin or ""))
    if _is_installed(str(place)):
        return []
    files = [place]
    if place.is_dir():  # which may also hold a million pictures
        names = ((folder, name) for folder, _, found in os.walk(place) for name in found)
        files = [Path(folder, name) for folder, name in names if name.endswith((".py", *EXTENSION_SUFFIXES))]
    if any(path.name.endswith(tuple(EXTENSION_SUFFIXES)) for path in files):
        return []
    return [(path.relative_to(place.parent).as_posix(), path) for path in files if path.suffix == ".py"]


@lru_cache(maxsize=FILES_MAX)
def _read_source(path: Path, _program: object) -> bytes:
    """Read a file once, so that all calls run the same code, though somebody works on it meanwhile."""
    return path.read_bytes()


def _is_installed(path: str) -> bool:
    """Whether a directory or file belongs to Python, or to a package that peers can install, too."""
    return path.startswith(STANDARD_LIBRARY) or not SITES.isdisjoint(Path(path).parts)


def _find_words(data: bytes) -> set[str]:
    return {word.decode() for word in re.findall(rb"[A-Za-z_]\w*", data)}


def _zip_files(files: Mapping[str, bytes]) -> bytes:
    """Pack files under their names, and the directories that these lie in. Equal files make equal bytes."""
    directories = {f"{parent}/" for name in files for parent in Path(name).parents} - {"./"}
    packed = io.BytesIO()
    with ZipFile(packed, "w", ZIP_DEFLATED) as archive:
        for name, content in sorted({**dict.fromkeys(directories, b""), **files}.items()):
            archive.writestr(ZipInfo(name), content, ZIP_DEFLATED)
    return packed.getvalue()
