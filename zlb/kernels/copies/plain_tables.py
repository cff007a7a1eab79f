"""Recognises a large table of plain objects, which `pickle` copies rightly without a step in Python for each."""

import gc
import sys
from collections.abc import Callable
from typing import Any, NamedTuple

from zlb.kernels.copies.bulk_selection import SCALARS, select_kinds, select_new

OBJECTS_MIN = 1000
CONTAINERS = frozenset({list, tuple, dict})
PICKLING_METHODS = frozenset(
    {"__del__", "__getattr__", "__getattribute__", "__getnewargs__", "__getnewargs_ex__", "__getstate__"}
    | {"__new__", "__reduce__", "__reduce_ex__", "__setattr__", "__setstate__"}
)
"""With one of these, `pickle` would run the user's code."""


class PlainTable(NamedTuple):
    """All that one value leads to."""

    instances: list[Any]
    containers: list[Any]


def find_plain_table(root: object, is_plain: Callable[[type], bool]) -> PlainTable | None:
    """Return None unless `root` leads to many objects, and only to scalars, `CONTAINERS` and plain instances.

    An instance whose `__dict__` is also held elsewhere is not plain, as `pickle` would give its copy another.
    """
    table = PlainTable([], [])
    seen: set[int] = set()
    level = [root]
    while level := select_kinds(level, lambda kind: kind not in SCALARS):
        level = select_new(level, seen)
        containers = select_kinds(level, CONTAINERS.__contains__)
        instances = select_kinds(level, lambda kind: kind not in CONTAINERS)
        kinds = set(map(type, instances))
        if not all(is_plain(kind) and _leaves_pickling_alone(kind) for kind in kinds):
            return None
        fields = list(map(vars, select_kinds(instances, lambda kind: bool(kind.__dictoffset__))))
        if fields and _count_holders(fields) > _count_holders([{}]) + 1:
            return None
        table.instances.extend(instances)
        table.containers.extend(containers)
        with_slots = select_kinds(
            instances, lambda kind: any("__slots__" in vars(one) for one in kind.__mro__)
        )
        slots = select_kinds(gc.get_referents(*with_slots), lambda kind: not issubclass(kind, type))
        if any(kind.__dictoffset__ for kind in set(map(type, with_slots))) or _has_classes(with_slots):
            return None
        level = [*gc.get_referents(*containers, *fields), *slots]
    return table if len(seen) >= OBJECTS_MIN else None


def _has_classes(instances: list[Any]) -> bool:
    """Return whether a slot holds a class. Each instance also refers to its own."""
    return len(select_kinds(gc.get_referents(*instances), lambda kind: issubclass(kind, type))) > len(
        instances
    )


def _count_holders(dicts: list[Any]) -> int:
    return max(map(sys.getrefcount, dicts))


def _leaves_pickling_alone(kind: type) -> bool:
    hooks = PICKLING_METHODS
    if not any("__slots__" in vars(base) for base in kind.__mro__):  # only slots are set by their names
        hooks -= {"__setattr__"}
    return all(hooks.isdisjoint(vars(base)) for base in kind.__mro__[:-1])
