"""Filters long lists of objects without a step in Python for each."""

from collections.abc import Callable
from itertools import compress
from types import NoneType
from typing import Any

SCALARS = frozenset((NoneType, bool, int, float, complex, str, bytes))


def select_new(values: list[Any], seen: set[int]) -> list[Any]:
    """Return each of them once, unless it was `seen`. It is then."""
    ids = list(map(id, values))
    new = set(ids)
    if len(new) < len(ids) or not seen.isdisjoint(new):
        by_id = dict(zip(ids, values, strict=True))
        values = list(compress(by_id.values(), (key not in seen for key in by_id)))
    seen |= new
    return values


def select_kinds(values: list[Any], is_wanted: Callable[[type], bool]) -> list[Any]:
    """Return the values whose type `is_wanted`, which is asked once for each type."""
    kinds = set(map(type, values))
    wanted = set(filter(is_wanted, kinds))
    if len(wanted) in (0, len(kinds)):
        return values if wanted else []
    return list(compress(values, map(wanted.__contains__, map(type, values))))
