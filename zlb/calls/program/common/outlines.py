"""Notices changes to a module's variable quickly enough for every batch, so that a warning can name it.

A summary (`module_digests.py`) reads a whole value. An *outline* reads only the start of its containers and arrays,
and knows other objects by their ids. So it can miss a change, and must never decide what a call gets. It is valid only
in this process, and keeps no object alive.
"""

from __future__ import annotations

import sys
from collections import deque
from itertools import islice
from typing import Any

from zlb.calls.program.common.module_variables import Variable, can_change_in_place, read_variable

PARTS_MAX = 256
"""Of one variable, breadth first. It also limits the elements that are read of each text or array."""

Outline = frozenset[int]
"""A hash for each part, of its position and its value."""
_Parts = list[tuple[int, object]]
"""Each with a hash of its key."""


def outline_variable(variable: Variable) -> Outline:
    queue: _Parts = [(0, read_variable(variable))]
    entries = set()
    for position, value in queue:
        try:
            opened = _open(value, PARTS_MAX - len(queue))
        except Exception:  # noqa: BLE001 - a proxy refuses to be read, or another thread is changing it
            opened = None
        if opened is None:
            entries.add(hash((position, _identify(value))))
            continue
        parts, unread_count = opened
        entries.add(hash((position, "unread", unread_count)))
        queue += [(hash((position, key)), part) for key, part in parts]
    return frozenset(entries)


def is_change_lost(original: Outline, changed: Outline, replacement: Outline) -> bool:
    """Return whether the replacement lacks a part that was added, or has one that was removed."""
    added = changed - original
    removed = original - changed
    return bool(added - replacement or removed & replacement)


def _open(value: Any, room: int) -> tuple[_Parts, int] | None:
    """Return the first parts of a container and the number of the others. This calls no method of a subclass."""
    kind = type(value)
    if issubclass(kind, dict):
        items = list(islice(dict.items(value), room))
        return [(_identify(key), part) for key, part in items], dict.__len__(value) - len(items)
    if issubclass(kind, set):
        if set.__len__(value) > room:  # equal sets may begin with different members
            return [], set.__len__(value)
        return [(0, member) for member in list(set.__iter__(value))], 0
    base: Any
    for base in list, tuple, deque:
        if issubclass(kind, base):
            parts = list(enumerate(islice(base.__iter__(value), room)))
            return parts, base.__len__(value) - len(parts)
    if can_change_in_place(kind):
        return _open(object.__getattribute__(value, "__dict__"), room)
    return None


def _identify(value: Any) -> int:
    kind = type(value)
    if kind is int or kind is float:
        return hash((value, value == -1))  # -1 has the hash of -2
    if kind is str or kind is bytes:
        return hash((len(value), value[:PARTS_MAX]))
    if kind is getattr(sys.modules.get("numpy"), "ndarray", None) and not value.dtype.hasobject:
        return hash((value.shape, value.flat[:PARTS_MAX].tobytes()))
    return id(value)
