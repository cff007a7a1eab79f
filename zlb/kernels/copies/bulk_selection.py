"""Filters the objects on one level of a large table, without a step in Python for each."""

import sys
from collections.abc import Callable
from itertools import compress
from operator import not_
from types import NoneType
from typing import Any

SCALARS = frozenset((NoneType, bool, int, float, complex, str, bytes))


class Objects:
    """A list of objects, with their types."""

    def __init__(self, values: list[Any], kinds: set[type] | None = None) -> None:
        self.values = values
        self.kinds = set(map(type, values)) if kinds is None else kinds
        """It may have more after `drop_seen`."""

    def select(self, is_wanted: Callable[[type], bool]) -> Objects:
        """Return those whose type `is_wanted`, which is asked once for each type."""
        wanted = set(filter(is_wanted, self.kinds))
        if wanted == self.kinds:
            return self
        if not wanted:
            return Objects([])
        are_wanted = map(wanted.__contains__, map(type, self.values))
        return Objects(list(compress(self.values, are_wanted)), wanted)

    def drop_seen(self, seen: dict[int, Any]) -> None:
        """Keep each object once, unless it was `seen`. Those that can be met again are added to that, by id.

        An object with a single holder cannot, and a set of a million ids would cost as much as their pickle.
        """
        single = count_references([object()]) + 1
        if count_references(self.values) <= single:
            return
        are_shared = list(map(single.__lt__, map(sys.getrefcount, self.values)))
        shared = list(compress(self.values, are_shared))
        new = dict(zip(map(id, shared), shared, strict=True))
        for address in new.keys() & seen.keys():
            del new[address]
        seen.update(new)
        self.values = [*compress(self.values, map(not_, are_shared)), *new.values()]


def count_references(values: list[Any]) -> int:
    """Return the highest reference count among them. Compare it only with another result of this function."""
    return max(map(sys.getrefcount, values), default=0)
