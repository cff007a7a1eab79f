"""Finds the code that this process ran when it imported a module, although the file may have been edited since."""

import dis
import marshal
import os
from bisect import bisect_left
from collections.abc import Callable, Hashable, Mapping
from contextlib import suppress
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import CodeType, FunctionType
from typing import Any

_PYC_HEADER_BYTES = 16
_FILLERS = frozenset(("EXTENDED_ARG", "NOP", "PUSH_NULL"))


def read_imported(spec: ModuleSpec, variables: Mapping[str, Any]) -> tuple[bytes, bytes | CodeType | None]:
    """Return the present source of a module, and what a worker must run: that source, or the code before an edit.

    If that code is lost, the worker gets a module that raises, so only the calls that need it fail.
    """
    if spec.origin is None or not spec.origin.endswith(".py"):
        return b"", None
    try:
        source = Path(spec.origin).read_bytes()
    except OSError:  # it is in a ZIP file, or was deleted
        return b"", None
    if type(spec.loader) is not SourceFileLoader:  # pytest, for one, rewrites the code
        return source, None
    if has_functions_of(source, spec.origin, variables):
        return source, source
    live = _list_live_code(variables, spec.origin)
    with suppress(OSError, EOFError, ValueError):
        cached = marshal.loads(Path(spec.cached or "").read_bytes()[_PYC_HEADER_BYTES:])
        if _matches(cached, live):
            return source, cached
    with suppress(SyntaxError, ValueError):
        if _matches(compile(source, spec.origin, "exec", dont_inherit=True), live, _outline):
            return source, None
    if not _is_newer_than_process(spec.origin):  # a decorator has rewritten the functions
        return source, None
    text = f"{spec.origin} was edited after it was imported, and its former code is lost. Reload the module."
    return source, f"raise RuntimeError({text!a})".encode()


def _is_newer_than_process(path: str) -> bool:
    import psutil

    status = os.stat(path)
    return max(status.st_mtime, status.st_ctime) > psutil.Process().create_time()


def has_functions_of(source: bytes, path: str, variables: Mapping[str, Any]) -> bool:
    """Return whether the functions among a module's variables are those that this source defines."""
    live = _list_live_code(variables, path)
    try:
        return not live or _matches(compile(source, path, "exec", dont_inherit=True), live)
    except SyntaxError, ValueError:
        return False


def _list_live_code(variables: Mapping[str, Any], path: str) -> list[CodeType]:
    members: list[object] = []
    for value in list(variables.values()):
        members += vars(value).values() if issubclass(type(value), type) else [value]
    codes = (member.__code__ for member in members if type(member) is FunctionType)
    return [code for code in codes if code.co_filename == path]


def _outline(code: CodeType) -> Hashable:
    """Return what stays the same if a function is compiled by itself, as IPython's `%autoreload` does.

    That changes its line numbers, and the instructions with which it calls the functions of imported modules.
    """
    steps = [step for step in dis.get_instructions(code) if step.opname not in _FILLERS]
    offsets = [step.offset for step in steps]
    outline: list[Hashable] = [code.co_qualname]
    for step in steps:
        argument = step.argval
        if isinstance(argument, CodeType):
            argument = _outline(argument)
        elif step.opcode in dis.hasjrel:
            argument = bisect_left(offsets, argument)
        outline.append((step.opname, repr(argument)))
    return tuple(outline)


def _matches(
    module: CodeType, live: list[CodeType], key: Callable[[CodeType], Hashable] = lambda code: code
) -> bool:
    """A reload leaves behind the functions that were removed, so those do not count."""
    found = [module]
    for code in found:
        found += (constant for constant in code.co_consts if isinstance(constant, CodeType))
    names, codes = {code.co_qualname for code in found}, set(map(key, found))
    return all(key(code) in codes or code.co_qualname not in names for code in live)
