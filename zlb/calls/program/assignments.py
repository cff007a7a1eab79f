"""Finds statements such as `config.RATE += 2` or `OPTIONS["a"]["b"] = 1` in the code that is running.

They show that a variable may have changed before zlb first saw it, where its source alone cannot tell.
"""

from __future__ import annotations

import dis
import sys
from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import lru_cache
from traceback import walk_stack
from types import CodeType, FrameType

from zlb.calls.worker.imports import is_installed
from zlb.calls.worker.snapshots import IMMUTABLE

_LOADS = frozenset({"LOAD_NAME", "LOAD_GLOBAL", "LOAD_DEREF", "LOAD_FAST", "LOAD_FAST_BORROW"})
_ATTRIBUTE_LOADS = frozenset({"LOAD_ATTR", "LOAD_METHOD"})
_MODIFYING_METHODS = frozenset({"add", "append", "clear", "extend", "insert", "pop", "remove", "update"})

Dotted = tuple[str, ...]
"""A variable, then attributes, with "[]" for each subscript. It is empty for any other value."""


def find_assigned(owner: object) -> set[str]:
    """Return the attributes of a module or class that the program's running functions assign or modify."""
    found: set[str] = set()
    modified: set[int] = set()  # globals that are changed in place, and may come from `from ... import`
    for frame in _list_own_frames():
        for root, *attributes in _list_targets(frame.f_code):
            value = frame.f_globals[root] if root in frame.f_globals else frame.f_locals.get(root)
            if root in frame.f_globals and type(value) not in IMMUTABLE and not callable(value):
                modified.add(id(value))
            for attribute in attributes:
                if value is owner:
                    found.add(attribute)
                value = getattr(value, "__dict__", {}).get(attribute)
    return found | {name for name, value in list(vars(owner).items()) if id(value) in modified}


def _list_own_frames() -> Iterator[FrameType]:
    for innermost in sys._current_frames().values():
        for frame, _ in walk_stack(innermost):
            is_zlb = str(frame.f_globals.get("__name__")).startswith("zlb.")
            if not (is_zlb or is_installed(frame.f_code.co_filename)):
                yield frame


@lru_cache(maxsize=64)
def _list_targets(code: CodeType) -> frozenset[Dotted]:
    """Return the dotted names that the code, or a function within it, assigns or modifies.

    This follows the interpreter's stack, because `sizes[config.DATA / name] = 1` modifies only `sizes`.
    """
    targets: set[Dotted] = set()
    stack: defaultdict[int, Dotted] = defaultdict(tuple)
    top = 0
    for step in dis.get_instructions(code):
        if step.is_jump_target:  # another branch may have left other values
            stack.clear()
        if step.opname == "SWAP":
            other = top + 1 - step.argval
            stack[top], stack[other] = stack[other], stack[top]
        elif step.opname != "EXTENDED_ARG":
            targets.add(_find_target(step, stack, top))
            result = _find_result(step, stack, top)
            top += dis.stack_effect(step.opcode, step.arg, jump=False)
            stack[top] = result
    inner = (_list_targets(constant) for constant in code.co_consts if isinstance(constant, CodeType))
    return frozenset(filter(None, targets)).union(*inner)


def _find_target(step: dis.Instruction, stack: Mapping[int, Dotted], top: int) -> Dotted:
    """Return what an instruction assigns or modifies."""
    if step.opname == "STORE_ATTR":
        return stack[top] and (*stack[top], step.argval)
    if step.opname == "STORE_SUBSCR":  # the key is on top
        return stack[top - 1]
    return stack[top] if step.opname in _ATTRIBUTE_LOADS and step.argval in _MODIFYING_METHODS else ()


def _find_result(step: dis.Instruction, stack: Mapping[int, Dotted], top: int) -> Dotted:
    """Return what an instruction leaves on top of the stack."""
    if step.opname in _LOADS:
        return (step.argval,)
    if step.opname in _ATTRIBUTE_LOADS:
        return stack[top] and (*stack[top], step.argval)
    if step.opname == "BINARY_SUBSCR" or (step.opname, step.argrepr) == ("BINARY_OP", "[]"):
        return stack[top - 1] and (*stack[top - 1], "[]")
    return stack[top + 1 - step.argval] if step.opname == "COPY" else ()
