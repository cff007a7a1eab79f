"""Finds the objects that an existing one leads to, so that a store by one route is seen by another."""

import gc
from collections import defaultdict
from logging import Logger
from types import CodeType, FunctionType, ModuleType
from typing import NamedTuple

from zlb.kernels.copies.bulk_selection import SCALARS, select_kinds, select_new
from zlb.kernels.state.inspection import find_memory, is_array, is_buffer, is_buffer_kind, list_members
from zlb.kernels.state.values import Existing, Value

OPAQUE = ModuleType, type, FunctionType, CodeType, Logger
"""What these refer to is not part of the data that holds them."""
MEMBERS_MAX = 64
"""The members of a larger container are not told apart."""


class Reached(NamedTuple):
    """What one object leads to."""

    addresses: set[int]
    kinds: set[type]
    """The classes of all but the object itself."""
    functions: list[object]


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

    def list_functions(self, whole: Existing) -> list[object]:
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
        if whole.address in self._found:
            return self._found[whole.address]
        found = Reached(set(), set(), [])
        level = [whole.value]
        while level:  # one level at a time, without a step in Python for each of a million objects
            opaque = select_kinds(level, lambda kind: issubclass(kind, OPAQUE))
            found.addresses.update(map(id, opaque))
            found.functions.extend(set(select_kinds(opaque, lambda kind: kind is FunctionType)))
            level = select_kinds(level, lambda kind: kind not in SCALARS and not issubclass(kind, OPAQUE))
            level = select_new(level, found.addresses)
            buffers = select_kinds(level, is_buffer_kind)
            others = select_kinds(level, lambda kind: not is_buffer_kind(kind))
            level = [*map(find_memory, buffers), *gc.get_referents(*others)]
            found.kinds.update(set(map(type, level)) - SCALARS)
        self._found[whole.address] = found
        return found
