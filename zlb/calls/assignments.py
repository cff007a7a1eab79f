"""Finds statements such as `config.RATE = 2` or `config.OPTIONS["a"] = 1` in the code that is running.

They show that a variable may have changed before zlb first saw it, where its source alone cannot tell.
"""

from __future__ import annotations

import dis
import sys
from collections.abc import Iterator
from functools import lru_cache
from traceback import walk_stack
from types import CodeType, FrameType

from zlb.calls.worker.imports import is_installed

_LOADS = frozenset({"LOAD_NAME", "LOAD_GLOBAL", "LOAD_DEREF", "LOAD_FAST", "LOAD_FAST_BORROW"})
_MODIFYING_METHODS = frozenset({"add", "append", "clear", "extend", "insert", "pop", "remove", "update"})


def find_assigned(owner: object) -> set[str]:
    """Return the attributes of a module or class that the program's running functions assign or modify."""
    found = set()
    for frame in _list_own_frames():
        for root, *attributes in _list_targets(frame.f_code):
            value = frame.f_globals[root] if root in frame.f_globals else frame.f_locals.get(root)
            for attribute in attributes:
                if value is owner:
                    found.add(attribute)
                value = getattr(value, "__dict__", {}).get(attribute)
    return found


def _list_own_frames() -> Iterator[FrameType]:
    for innermost in sys._current_frames().values():
        for frame, _ in walk_stack(innermost):
            is_zlb = str(frame.f_globals.get("__name__")).startswith("zlb.")
            if not (is_zlb or is_installed(frame.f_code.co_filename)):
                yield frame


@lru_cache(maxsize=64)
def _list_targets(code: CodeType) -> frozenset[tuple[str, ...]]:
    """Return the dotted names that the code, or a function within it, assigns or modifies."""
    targets: set[tuple[str, ...]] = set()
    before: tuple[str, ...] = ()
    latest: tuple[str, ...] = ()
    for step in dis.get_instructions(code):
        if step.opname in ("LOAD_ATTR", "LOAD_METHOD"):
            if step.argval in _MODIFYING_METHODS:
                targets.add(latest)
            latest += (step.argval,)
        elif step.opname.startswith("LOAD_"):
            before, latest = latest, (step.argval if step.opname in _LOADS else "",)
        elif step.opname == "STORE_ATTR":
            targets.add((*latest, step.argval))
        elif step.opname == "STORE_SUBSCR":  # the latest is the key
            targets.add(before)
    inner = (_list_targets(constant) for constant in code.co_consts if isinstance(constant, CodeType))
    return frozenset(target for target in targets if len(target) > 1).union(*inner)
