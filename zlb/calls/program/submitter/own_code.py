"""Reads the program's own code: what it does apart from comments and line numbers, and what it refers to."""

import dis
import sys
from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from hashlib import sha256
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec, resolve_name
from itertools import pairwise
from pathlib import Path
from types import CodeType

from zlb.calls.packing.bytecode import list_blocks
from zlb.calls.packing.own_modules import is_own_spec
from zlb.calls.program.common.value_encoder import describe_constant

CODES_MAX = 1024
_NOTES = ("__doc__", "__firstlineno__")
_HAS_DOCSTRING = 0x4000000
"""A flag of code."""


def is_own(module: str) -> bool:
    """Return whether a module is part of the program, rather than of Python or an installed package."""
    top = module.partition(".")[0]
    if top == "__main__" or top == "zlb":
        return top == "__main__"
    spec = find_module(module)
    if spec is None:  # made at run time, or missing
        return top not in sys.stdlib_module_names and (top == module or is_own(top))
    return is_own_spec(spec)


def find_module(name: str) -> ModuleSpec | None:
    """Unlike `find_spec`, this imports no parent package."""
    if (module := sys.modules.get(name)) is not None:
        spec = getattr(module, "__dict__", {}).get("__spec__")
        return spec if isinstance(spec, ModuleSpec) else None
    package = name.rpartition(".")[0]
    with suppress(ImportError, ValueError, KeyError):
        if not package:
            return find_spec(name)
        if (parent := find_module(package)) and parent.submodule_search_locations:
            return PathFinder.find_spec(name, list(parent.submodule_search_locations))
    return None


@lru_cache(CODES_MAX)
def digest_code(code: CodeType) -> bytes:
    """Hash the instructions. Docstrings do not count, nor do those that only mark a line, as `try:` may."""
    bytecode = dis.Bytecode(code)
    steps = [step for step in bytecode if step.opname not in ("NOP", "EXTENDED_ARG")]
    described = [
        index for index, step in enumerate(steps) if step.opname == "STORE_NAME" and step.argval in _NOTES
    ]
    for index in reversed(described):
        if steps[index - 1].opname in ("LOAD_CONST", "LOAD_SMALL_INT"):
            del steps[index - 1 : index + 1]
    place = partial(bisect_left, [step.offset for step in steps])

    def describe(step: dis.Instruction) -> object:
        if step.opcode in dis.hasjrel:
            return place(step.argval)
        if step.opcode in dis.hasconst and step.arg is not None:
            return describe_constant(code.co_consts[step.arg], digest_code)
        return step.argrepr if step.opcode in dis.hasname else step.arg

    handlers = [
        (place(entry.start), place(entry.end), place(entry.target), entry.depth, entry.lasti)
        for entry in bytecode.exception_entries  # type: ignore[attr-defined]
    ]
    arguments = (
        code.co_argcount,
        code.co_posonlyargcount,
        code.co_kwonlyargcount,
        code.co_flags & ~_HAS_DOCSTRING,
    )
    names = code.co_varnames, code.co_freevars, code.co_cellvars
    body = [(step.opname, describe(step)) for step in steps]
    return sha256(ascii((body, handlers, arguments, names)).encode()).digest()


@lru_cache(CODES_MAX)
def list_names(code: CodeType) -> tuple[list[str], list[str]]:
    """Return the globals that the code reads, and the attributes."""
    steps = [step for block in list_blocks(code) for step in block]
    names = {step.argval for step in steps if step.opname in ("LOAD_GLOBAL", "LOAD_NAME")}
    attributes = {step.argval for step in steps if step.opname in ("LOAD_ATTR", "IMPORT_FROM")}
    return sorted(names), sorted(name for name in attributes if not name.startswith("__"))


@lru_cache(CODES_MAX)
def list_bare_names(code: CodeType) -> frozenset[str]:
    """Return the variables and attributes that the code uses in another way than by naming one of their attributes.

    After `import config as c`, such a use of `c` also adds `config`.
    """
    bare: set[str] = set()
    aliases: list[tuple[str, str]] = []
    for block in list_blocks(code):
        imported = ""
        for step, following in pairwise(block):
            names = list(step.argval) if isinstance(step.argval, tuple) else [step.argval]  # some load two
            if step.opname in ("IMPORT_NAME", "IMPORT_FROM"):
                imported = step.argval.rpartition(".")[2]
            elif step.opname.startswith("STORE_") and imported:
                aliases.append((names[0], imported))
                imported = ""
            if "LOAD_" in step.opname and step.opcode not in dis.hasconst:
                is_named = following.opname in ("LOAD_ATTR", "STORE_ATTR")
                bare.update(names[:-1] if is_named and not following.argval.startswith("__") else names)
    return frozenset(bare | {original for alias, original in aliases if alias in bare})


@lru_cache(CODES_MAX)
def list_fields(code: CodeType, name: str) -> frozenset[tuple[bool, str]] | None:
    """Return what the code reads as `name.field` or `name["field"]`, each after whether it is a key.

    Return None if it uses the name in any other way.
    """
    fields = set()
    for block in list_blocks(code):
        for index, step in enumerate(block):
            names = step.argval if isinstance(step.argval, tuple) else (step.argval,)  # some load two
            if step.opname == "LOAD_GLOBAL" and step.argval in ("locals", "vars", "eval", "exec"):
                return None
            if step.opcode in dis.hasconst or name not in names:
                continue
            if step.opname not in ("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_ATTR"):
                return None
            first, second = block[index + 1], block[min(index + 2, len(block) - 1)]
            is_key = first.opname == "LOAD_CONST" and type(first.argval) is str and second.argrepr == "[]"
            if not (is_key or first.opname == "LOAD_ATTR"):
                return None
            fields.add((is_key, first.argval))
    return frozenset(fields)


@lru_cache(CODES_MAX)
def list_texts(code: CodeType) -> list[str]:
    """Return the string constants that the code uses."""
    steps = (step for block in list_blocks(code) for step in block)
    return [step.argval for step in steps if step.opname == "LOAD_CONST" and type(step.argval) is str]


def list_imports(code: CodeType, package: str | None) -> Iterator[str]:
    """Yield the modules that the code may import. After `from a import b` that includes `a.b`, if it exists."""
    for name, members in _read_imports(code):
        with suppress(ImportError):  # a relative import outside a package
            parts = resolve_name(name, package).split(".")
            yield from (".".join(parts[:end]) for end in range(1, len(parts) + 1))
            yield from filter(find_module, (".".join([*parts, member]) for member in members))


@lru_cache(CODES_MAX)
def _read_imports(code: CodeType) -> list[tuple[str, tuple[str, ...]]]:
    return [
        ("." * level.argval + step.argval, members.argval or ())
        for block in list_blocks(code)
        for level, members, step in zip(block, block[1:], block[2:], strict=False)
        if step.opname == "IMPORT_NAME"
    ]


def digest_sources(module: str, digest: Callable[[CodeType], bytes]) -> dict[str, bytes]:
    """Return a digest of the file of a module, and of each module of the program that it imports, in turn."""
    digests: dict[str, bytes] = {}
    wanted = [module]
    while wanted:
        name = wanted.pop()
        if name in digests or name == "__main__" or not is_own(name) or (spec := find_module(name)) is None:
            continue
        digests[name] = b""
        if not (spec.has_location and spec.origin):
            continue
        with suppress(OSError, SyntaxError, ValueError):  # the calls will say so, if they import it
            content = Path(spec.origin).read_bytes()
            digests[name] = sha256(content).digest()
            if isinstance(spec.loader, SourceFileLoader):
                code = compile(content, spec.origin, "exec", dont_inherit=True)
                digests[name] = digest(code)
                wanted += list_imports(code, spec.parent)
    return digests
