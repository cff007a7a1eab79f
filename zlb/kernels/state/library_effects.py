"""What the analysis knows of the objects and functions of libraries."""

import random
import sys
from collections import defaultdict
from types import FunctionType, ModuleType
from typing import cast

from zlb.kernels.copies import change_watch
from zlb.kernels.state.inspection import (
    CONTAINERS,
    find_memory,
    is_buffer,
    read_cell,
)
from zlb.kernels.state.values import (
    Existing,
    Made,
    Value,
    list_objects,
)

MUTATORS = change_watch.MUTATORS | {
    *("__delitem__", "appendleft", "difference_update", "extendleft", "intersection_update", "move_to_end"),
    *("popitem", "popleft", "put", "reverse", "rotate", "subtract", "symmetric_difference_update", "write"),
}
RESETS = frozenset({"clear", "fill", "seed", "seek", "setstate"})
"""After these methods, nothing is left of what their object held."""
CHANGE_FIRST = frozenset(
    {"copyto", "heapify", "heappop", "heappush", "heappushpop", "heapreplace", "shuffle"}
    | {"insort", "insort_left", "insort_right"}
)
"""These functions change their first argument."""
PICKERS = frozenset({"__getitem__", "choice", "get", "max", "min", "next", "pop", "popleft", "setdefault"})
"""These return a member of an argument, or another argument."""
ENDS_PROGRAM = frozenset({"exit", "_exit", "quit"})


def may_hold_items(origin: Existing) -> bool:
    value = find_memory(origin.value)
    is_view = type(value).__name__ in ("dict_keys", "dict_values", "dict_items")
    return origin.is_deep or is_view or is_buffer(value) or issubclass(type(value), CONTAINERS)


def may_change_in_place(target: Existing | Made, operand: Value) -> bool:
    """An array takes a number as its operand. A list or a set takes only another container."""
    if isinstance(target, Made):
        return True
    if is_buffer(target.value):
        return not target.is_deep
    return bool(list_objects(operand)) and (target.is_deep or type(target.value).__hash__ is None)


def is_container(owner: Existing | Made) -> bool:
    return isinstance(owner, Made) or may_hold_items(owner)


def is_users_object(value: object) -> bool:
    """Return whether a library's method is bound to something else than a module, a class or a module's generator."""
    of_numpy = getattr(getattr(sys.modules.get("numpy.random"), "rand", None), "__self__", None)
    shared = None, random.seed.__self__, of_numpy  # type: ignore[attr-defined]
    return all(value is not one for one in shared) and not issubclass(type(value), ModuleType | type)


def find_factory(value: object) -> object | None:
    """Return the factory of a `defaultdict`, unless it is a built-in class, whose results are all alike."""
    if not issubclass(type(value), defaultdict):
        return None
    factory = cast("defaultdict[object, object]", value).default_factory
    return None if type(factory) is type and factory.__module__ == "builtins" else factory


def refers_to(function: object, value: object) -> bool:
    """Return whether a function names `value` as a global or a free variable, or is a method of it."""
    if type(function) is not FunctionType:
        return getattr(function, "__self__", None) is value
    named = [function.__globals__.get(name) for name in function.__code__.co_names]
    named += [held for cell in function.__closure__ or () for held in read_cell(cell)]
    return any(one is value for one in named)


def has_steps(value: object) -> bool:
    """Return whether each call of its methods changes it."""
    kind = type(value)
    if issubclass(kind, random.Random):
        return not issubclass(kind, random.SystemRandom)
    return str(kind.__module__).startswith("numpy.random") or hasattr(kind, "__next__")


def is_generated(method: FunctionType) -> bool:
    """Return whether `dataclasses` has written it, as a `__repr__` or an `__eq__` that only reads the fields."""
    function = vars(method).get("__wrapped__", method)
    return type(function) is FunctionType and "__create_fn__" in function.__code__.co_qualname
