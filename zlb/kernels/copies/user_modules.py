"""Finds the user's modules that a kernel's module imports, and theirs, without importing any.

They are the modules of the kernel's own distribution, and those that no package manager has installed.
"""

import ast
import sys
from collections.abc import Iterator
from contextlib import suppress
from importlib.machinery import ModuleSpec, PathFinder
from importlib.util import resolve_name
from pathlib import Path, PurePath
from typing import NamedTuple

from zlb.kernels.functions.references import is_library, name_package
from zlb.kernels.interface import GROUP


class UserModules(NamedTuple):
    """The modules of one kernel, as they were when they were first asked for."""

    texts: dict[str, str]
    """By the module's name."""
    imported: set[str]
    """All that these import, including libraries."""
    folder: str
    """That of the kernel's module, which differs between machines."""


_known: dict[str, tuple[object, UserModules]] = {}
"""By the kernel's module: its spec, which a reload replaces, and the answer."""


def find_user_modules(kernel: object) -> UserModules:
    """Later edits of the files do not change the answer, as they are not loaded."""
    name = getattr(kernel, "__module__", "")
    spec = getattr(sys.modules.get(name), "__spec__", None)
    known = _known.get(name)
    if known is None or known[0] is not spec:
        known = _known[name] = spec, _read_modules(name, _list_packages(kernel))
    return known[1]


def _read_modules(first: str, packages: set[str]) -> UserModules:
    texts: dict[str, str] = {}
    imported = {first}
    waiting = list(_list_parents(first))
    while waiting:
        name = waiting.pop()
        spec = _find_spec(name)
        if name in texts or spec is None or not _is_users(spec, packages):
            continue
        with suppress(OSError):  # as in an archive
            texts[name] = Path(str(spec.origin)).read_text("utf-8", "replace")
        found = set(_list_imports(texts.get(name, ""), spec.parent))
        waiting += found - imported
        imported |= found
    file = getattr(sys.modules.get(first), "__file__", None) or ""
    return UserModules(texts, imported, str(PurePath(file).parent) if file else "")


def _list_packages(kernel: object) -> set[str]:
    """Return the top-level names of the distribution that has installed a kernel."""
    from importlib.metadata import entry_points

    packages = {getattr(kernel, "__module__", "").partition(".")[0]}
    for entry in entry_points(group=GROUP, name=getattr(kernel, "name", "")):
        files = entry.dist.files if entry.dist else None
        packages |= {file.parts[0].removesuffix(".py") for file in files or ()}
    return packages


def _is_users(spec: ModuleSpec, packages: set[str]) -> bool:
    package = spec.name.partition(".")[0]
    if package == "zlb" or not str(spec.origin).endswith(".py"):
        return False
    return package in packages or name_package(str(spec.origin)) is None


def _find_spec(name: str) -> ModuleSpec | None:
    if is_library(name):
        return None
    spec = getattr(sys.modules.get(name), "__spec__", None)
    if isinstance(spec, ModuleSpec):
        return spec
    package = name.rpartition(".")[0]
    if not package:
        return PathFinder.find_spec(name)
    parent = _find_spec(package)
    if parent is None or not parent.submodule_search_locations:
        return None
    with suppress(KeyError):  # a namespace package whose parent is not imported
        return PathFinder.find_spec(name, list(parent.submodule_search_locations))
    return None


def _list_imports(text: str, package: str | None) -> Iterator[str]:
    """Yield what any statement may import. After `from a import b` that includes `a.b`."""
    try:
        nodes = list(ast.walk(ast.parse(text.removeprefix("\ufeff"))))
    except SyntaxError, ValueError:  # importing it fails too
        return
    for node in nodes:
        if isinstance(node, ast.Import):
            for alias in node.names:
                yield from _list_parents(alias.name)
        elif isinstance(node, ast.ImportFrom):
            with suppress(ImportError):  # a relative import outside a package
                module = resolve_name("." * node.level + (node.module or ""), package)
                for alias in node.names:
                    yield from _list_parents(f"{module}.{alias.name}")


def _list_parents(name: str) -> list[str]:
    """Return a module and its packages."""
    parts = name.split(".")
    return [".".join(parts[:end]) for end in range(1, len(parts) + 1)]
