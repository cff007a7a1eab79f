"""Finds the objects that an existing one leads to, so that a store by one route is seen by another."""

import gc
import operator
from collections import defaultdict
from collections.abc import Iterator
from functools import cached_property
from itertools import compress
from logging import Logger
from types import CodeType, FunctionType, ModuleType
from typing import Any

from zlb.kernels.copies.bulk_selection import SCALARS, Objects
from zlb.kernels.state.inspection import find_memory, is_array, is_buffer, is_buffer_kind, list_members
from zlb.kernels.state.values import Existing, Value

OPAQUE = ModuleType, type, FunctionType, CodeType, Logger
"""What these refer to is not part of the data that holds them."""
MEMBERS_MAX = 64
"""The members of a larger container are not told apart."""


class Reached:
    """What one object leads to. Most kernels ask only for the classes, so the addresses take a walk of their own."""

    def __init__(self, whole: object) -> None:
        self._whole = whole
        self.kinds: set[type] = set()
        """The classes of all but the object itself."""
        self.functions: set[object] = set()
        for depth, level in enumerate(_walk_levels(whole)):
            if depth > 0:
                self.kinds |= level.kinds
            self.functions.update(level.select(lambda kind: kind is FunctionType).values)

    @cached_property
    def addresses(self) -> set[int]:
        addresses: set[int] = set()
        for level in _walk_levels(self._whole):
            addresses.update(map(id, level.values))
        return addresses


def _walk_levels(whole: object) -> Iterator[Objects]:
    """Yield an object, then what that refers to, and so on, without scalars."""
    seen: dict[int, Any] = {}
    level = Objects([whole])
    while (level := level.select(lambda kind: kind not in SCALARS)).values:
        level.drop_seen(seen)
        yield level
        level = Objects(_list_referents(level))


def _list_referents(level: Objects) -> list[Any]:
    buffers = level.select(is_buffer_kind)
    others = level.select(lambda kind: not is_buffer_kind(kind) and not issubclass(kind, OPAQUE))
    memories = list(map(find_memory, buffers.values))
    are_views = map(operator.is_not, memories, buffers.values, strict=True)
    referents = gc.get_referents(*others.values)
    referents += compress(memories, are_views)
    return referents


class Reach:
    """Finds what can be reached from existing objects. Each is walked once, and only if somebody asks."""

    def __init__(self) -> None:
        self._found: dict[int, Reached] = {}
        self._members: dict[int, Value] = {}

    def holds(self, whole: Existing, part: Existing) -> bool:
        found = self._walk(whole).addresses
        return id(find_memory(part.value)) in found or id(part.instance) in found

    def list_kinds(self, whole: Existing) -> set[type]:
        return self._walk(whole).kinds

    def list_functions(self, whole: Existing) -> set[object]:
        return self._walk(whole).functions

    def find_members(self, container: Existing) -> Value:
        """Return what any of its items may be."""
        if container.is_deep:
            return Value.of(None, container)
        if container.address not in self._members:
            members = [] if is_buffer(container.value) else list_members(find_memory(container.value))
            if SCALARS.issuperset(map(type, members)):
                members = []
            origins = [Existing.of(container.value, container.name, is_deep=True)]
            has_rows = is_array(container.value) and container.value.ndim > 1
            makes_members = issubclass(type(container.value), defaultdict)
            if len(members) <= MEMBERS_MAX and not (has_rows or makes_members):
                origins = [Existing.of(one, container.name) for one in members if type(one) not in SCALARS]
            self._members[container.address] = Value.of(None, *origins)
        return self._members[container.address]

    def _walk(self, whole: Existing) -> Reached:
        if whole.address not in self._found:
            self._found[whole.address] = Reached(whole.value)
        return self._found[whole.address]
