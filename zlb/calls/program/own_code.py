"""Reads the program's own code: what it does apart from comments and line numbers, and what it refers to."""

from __future__ import annotations

import dis
import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import lru_cache
from hashlib import sha256
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec, resolve_name
from pathlib import Path
from types import CodeType

from zlb.calls.packing.own_modules import is_own_spec

CODES_MAX = 1024


def is_own(module: str) -> bool:
    """Return whether a module is part of the program, rather than of Python or an installed package."""
    top = module.partition(".")[0]
    if top == "__main__" or top == "zlb":
        return top == "__main__"
    spec = _find_spec(module)
    if spec is None:  # made at run time, or missing
        return top not in sys.stdlib_module_names and (top == module or is_own(top))
    return is_own_spec(spec)


def _find_spec(name: str) -> ModuleSpec | None:
    """Unlike `find_spec`, this imports no parent package."""
    if (module := sys.modules.get(name)) is not None:
        spec = getattr(module, "__dict__", {}).get("__spec__")
        return spec if isinstance(spec, ModuleSpec) else None
    package = name.rpartition(".")[0]
    with suppress(ImportError, ValueError, KeyError):
        if not package:
            return find_spec(name)
        if (parent := _find_spec(package)) and parent.submodule_search_locations:
            return PathFinder.find_spec(name, list(parent.submodule_search_locations))
    return None


@lru_cache(CODES_MAX)
def digest_code(code: CodeType) -> bytes:
    arguments = code.co_argcount, code.co_posonlyargcount, code.co_kwonlyargcount, code.co_flags
    names = code.co_names, code.co_varnames, code.co_freevars, code.co_cellvars
    parts = code.co_code, code.co_exceptiontable, arguments, names, _describe(code.co_consts)
    return sha256(ascii(parts).encode()).digest()


def _describe(constant: object) -> object:
    if isinstance(constant, CodeType):
        return "code", digest_code(constant)
    if isinstance(constant, frozenset):  # of `x in {"a", "b"}`
        return "set", sorted(ascii(_describe(item)) for item in constant)
    if isinstance(constant, tuple):
        return [_describe(item) for item in constant]
    return ("int", hex(constant)) if type(constant) is int else constant


def _walk(code: CodeType) -> Iterator[list[dis.Instruction]]:
    """Yield the instructions of the code, and of each function, class and comprehension in it."""
    yield [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _walk(constant)


@lru_cache(CODES_MAX)
def list_names(code: CodeType) -> tuple[list[str], list[str]]:
    """Return the globals that the code reads, and the attributes."""
    steps = [step for block in _walk(code) for step in block]
    names = {step.argval for step in steps if step.opname in ("LOAD_GLOBAL", "LOAD_NAME")}
    attributes = {step.argval for step in steps if step.opname in ("LOAD_ATTR", "LOAD_METHOD", "IMPORT_FROM")}
    return sorted(names), sorted(name for name in attributes if not name.startswith("__"))


def list_imports(code: CodeType, package: str | None) -> Iterator[str]:
    """Yield the modules that the code may import. After `from a import b` that includes `a.b`, if it exists."""
    for name, members in _read_imports(code):
        with suppress(ImportError):  # a relative import outside a package
            parts = resolve_name(name, package).split(".")
            yield from (".".join(parts[:end]) for end in range(1, len(parts) + 1))
            yield from filter(_find_spec, (".".join([*parts, member]) for member in members))


@lru_cache(CODES_MAX)
def _read_imports(code: CodeType) -> list[tuple[str, tuple[str, ...]]]:
    return [
        ("." * level.argval + step.argval, members.argval or ())
        for block in _walk(code)
        for level, members, step in zip(block, block[1:], block[2:], strict=False)
        if step.opname == "IMPORT_NAME"
    ]


def digest_sources(module: str) -> dict[str, bytes]:
    """Return a digest of the file of a module, and of each module of the program that it imports, in turn."""
    digests: dict[str, bytes] = {}
    wanted = [module]
    while wanted:
        name = wanted.pop()
        if name in digests or name == "__main__" or not is_own(name) or (spec := _find_spec(name)) is None:
            continue
        digests[name] = b""
        if not (spec.has_location and spec.origin):
            continue
        with suppress(OSError, SyntaxError, ValueError):  # the calls will say so, if they import it
            content = Path(spec.origin).read_bytes()
            digests[name] = sha256(content).digest()
            if isinstance(spec.loader, SourceFileLoader):
                code = compile(content, spec.origin, "exec", dont_inherit=True)
                digests[name] = digest_code(code)
                wanted += list_imports(code, spec.parent)
    return digests
