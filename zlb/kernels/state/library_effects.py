"""What the analysis knows of the functions and methods of libraries, mostly by their names."""

import builtins
import hashlib
import re
import sys
from array import array
from collections import Counter, OrderedDict, defaultdict
from types import FunctionType
from typing import Any, cast

from zlb.kernels.copies import change_watch
from zlb.kernels.copies.bulk_selection import SCALARS
from zlb.kernels.state.inspection import CONTAINERS, find_memory, is_buffer, read_cell
from zlb.kernels.state.values import Call, Existing, Made, Value, list_objects

MUTATORS = change_watch.MUTATORS | {
    *("__delitem__", "appendleft", "difference_update", "extendleft", "intersection_update", "move_to_end"),
    *("popitem", "popleft", "put", "reverse", "rotate", "subtract", "symmetric_difference_update", "write"),
    *("truncate", "writelines"),
}
RESETS = frozenset({"clear", "fill", "seed", "set_state", "setstate"})
"""After these methods, nothing is left of what their object held."""
CHANGE_FIRST = frozenset(
    {"at", "heappop", "heappushpop", "heapreplace", "readinto", "shuffle"}
    | {"heapify", "heappush", "insort", "insort_left", "insort_right"}
)
"""These change their first argument, even if their result is used. So does any function whose result is not."""
CHANGE_NAMED = "file", "out"
"""The keywords of arguments that are changed."""
ONLY_REPORT = frozenset({"builtins", "json", "logging", "_pickle", "pprint", "warnings", "_warnings"})
"""The functions of these modules do not change their first argument, even if their result is discarded."""
BUILTIN_METHODS = frozenset(
    name for kind in (*CONTAINERS, Counter, OrderedDict, array, bytes, float, int, str) for name in dir(kind)
)
LEAVE_ARGUMENTS = frozenset({*dir(builtins), *BUILTIN_METHODS, "deepcopy"})
"""These call no method of an argument, other than to convert it or to iterate over it."""
PICKERS = frozenset({"__getitem__", "choice", "get", "max", "min", "next", "pop", "popleft", "setdefault"})
"""These return a member of an argument, or another argument."""
NESTERS = frozenset({"enumerate", "items", "product", "zip"})
"""The items of their results are tuples that hold the items of their arguments."""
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


def changes_silently(kind: type) -> bool:
    """Return whether a method whose result is discarded changes its object, although `MUTATORS` lacks it."""
    if kind in CONTAINERS or kind in SCALARS:
        return False
    return str(kind.__module__).partition(".")[0] not in ("collections", "logging", "pathlib")


def is_reader(name: str) -> bool:
    """Return whether a method leaves its object alone, for an object whose class only a run would tell."""
    array_kind = getattr(sys.modules.get("numpy"), "ndarray", object)
    frame_kind = getattr(sys.modules.get("pandas"), "DataFrame", object)
    kinds = re.Pattern, type(hashlib.sha256()), array_kind, frame_kind
    is_common = name in BUILTIN_METHODS or any(hasattr(kind, name) for kind in kinds)
    return is_common and name not in MUTATORS


def list_changed(function: object, call: Call, is_discarded: bool) -> list[Value]:
    """Return the arguments that a function changes, whatever its name."""
    if type(function) is getattr(sys.modules.get("numpy"), "ufunc", None):
        return call.positional[cast("Any", function).nin :]
    if is_discarded and str(getattr(function, "__module__", "")) not in ONLY_REPORT:
        return call.positional[:1]
    return []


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
