"""Recognises a large table of plain objects, which `pickle` copies rightly without a step in Python for each."""

import gc
from collections.abc import Callable
from types import FunctionType
from typing import Any, NamedTuple

from zlb.kernels.copies.bulk_selection import SCALARS, Objects, count_references

OBJECTS_MIN = 1000
CONTAINERS = frozenset({list, tuple, dict})
PICKLING_METHODS = frozenset(
    {"__del__", "__getattr__", "__getattribute__", "__getnewargs__", "__getnewargs_ex__", "__getstate__"}
    | {"__new__", "__reduce__", "__reduce_ex__", "__setattr__", "__setstate__"}
)
"""With one of these, `pickle` would run the user's code."""


class PlainTable(NamedTuple):
    """What one value leads to."""

    instances: Objects
    shared: list[Any]
    """The containers that something outside of the table may hold too."""


def find_plain_table(root: object, is_plain: Callable[[type], bool]) -> PlainTable | None:
    """Return None unless `root` leads to many objects, and only to scalars, `CONTAINERS` and plain instances.

    An instance whose `__dict__` is also held elsewhere is not plain, as `pickle` would give its copy another.
    """
    all_instances = Objects([])
    seen: dict[int, Any] = {}
    count = 0
    level = Objects([root])
    while (level := level.select(lambda kind: kind not in SCALARS)).values:
        level.drop_seen(seen)
        instances = level.select(lambda kind: kind not in CONTAINERS)
        if not all(is_plain(kind) and _leaves_pickling_alone(kind) for kind in instances.kinds):
            return None
        members = gc.get_referents(*level.select(CONTAINERS.__contains__).values)
        if not _add_attributes(instances, members):
            return None
        count += len(level.values)
        all_instances.values += instances.values
        all_instances.kinds |= instances.kinds
        level = Objects(members)
        del members  # or `drop_seen` would take that list for a holder
    if count < OBJECTS_MIN:
        return None
    shared = Objects(list(seen.values())).select(CONTAINERS.__contains__)
    return PlainTable(all_instances, shared.values)


def _add_attributes(instances: Objects, members: list[Any]) -> bool:
    """Return False if the copy would differ."""
    with_slots = instances.select(_has_slots)
    if any(kind.__dictoffset__ for kind in with_slots.kinds):
        return False
    fields = list(map(vars, instances.select(lambda kind: bool(kind.__dictoffset__)).values))
    if count_references(fields) > count_references([{}]) + 1:
        return False
    referents = Objects(gc.get_referents(*with_slots.values))
    slots = referents.select(lambda kind: not issubclass(kind, type)).values
    if len(referents.values) - len(slots) > len(with_slots.values):
        return False  # a slot holds a class; each instance also refers to its own
    members += slots
    members += gc.get_referents(*fields)
    return True


def _has_slots(kind: type) -> bool:
    return any("__slots__" in vars(base) for base in kind.__mro__)


def find_constructor(kind: type) -> FunctionType | None:
    """Return the `__new__` that `namedtuple` has written for a class, which only makes the tuple."""
    constructor: object = kind.__new__
    if kind.__base__ is not tuple or type(constructor) is not FunctionType:
        return None
    is_generated = str(constructor.__globals__.get("__name__")).startswith("namedtuple_")
    return constructor if is_generated else None


def _leaves_pickling_alone(kind: type) -> bool:
    hooks = PICKLING_METHODS
    if not _has_slots(kind):  # only slots are set by their names
        hooks -= {"__setattr__"}
    if find_constructor(kind):
        is_unchanged = getattr(vars(kind).get("__getnewargs__"), "__module__", "") == "collections"
        return is_unchanged and hooks.intersection(vars(kind)) == {"__new__", "__getnewargs__"}
    return all(hooks.isdisjoint(vars(base)) for base in kind.__mro__[:-1])
