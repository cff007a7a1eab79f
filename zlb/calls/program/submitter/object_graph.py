"""Tells quickly that nothing in a graph of Python objects has changed.

Comparing pickles costs microseconds for each value. But dicts, lists and instances of Python classes change only by
coming to refer to other objects, and the garbage collector lists the references of thousands of them in one call.
"""

import gc
import operator
import re
from collections import OrderedDict, defaultdict, deque
from collections.abc import Iterable, Mapping
from contextlib import suppress
from datetime import date, datetime, timedelta, timezone
from functools import partial
from itertools import chain
from types import (
    BuiltinFunctionType,
    CellType,
    FunctionType,
    GenericAlias,
    MappingProxyType,
    ModuleType,
    SimpleNamespace,
    UnionType,
)

from zlb.calls.program.common.library_values import is_stateless
from zlb.calls.program.common.snapshots import IMMUTABLE, is_written_in_python

REFERENCES_MAX = 512
"""For a larger value, a pickle is about as fast."""
_CONSTANTS = IMMUTABLE | {
    FunctionType,
    re.Pattern,
    GenericAlias,
    UnionType,
    date,
    datetime,
    timedelta,
    timezone,
}
_CONTAINERS = {
    object,
    dict,
    list,
    set,
    tuple,
    frozenset,
    defaultdict,
    OrderedDict,
    deque,
    partial,
    SimpleNamespace,
    BuiltinFunctionType,
    CellType,
}
_MARK = [object()]


class ObjectGraph:
    """Add all parts, and call `remember`."""

    def __init__(self) -> None:
        self._objects: list[object] = []
        self._dicts: list[Iterable[object]] = []
        """The collector does not list keys that are strings."""
        self._references: list[object] = []

    def add_namespace(self, variables: Mapping[str, object]) -> None:
        """Watch which objects the variables of a module or class hold, but not the objects."""
        self._objects += gc.get_referents(variables) if type(variables) is MappingProxyType else [variables]
        self._dicts.append(variables)

    def add_value(self, value: object) -> bool:
        """Watch all of a value. Return False instead if it is large, or has state in C, as an array does."""
        found: dict[int, object] = {}
        pending, count = [value], 0
        if type(value) is FunctionType:  # within other values, functions count as constants
            pending = [value.__closure__, value.__defaults__, value.__kwdefaults__]
        while pending:
            part = pending.pop()
            kind = type(part)
            if (
                kind in _CONSTANTS
                or issubclass(kind, type | ModuleType)
                or id(part) in found
                or is_stateless(kind)
            ):
                continue
            if not all(map(_is_transparent, kind.__mro__)):
                return False
            if issubclass(kind, dict | list | set | tuple) and len(part) > REFERENCES_MAX:  # type: ignore[arg-type]
                return False
            found[id(part)] = part
            with suppress(AttributeError):  # until this is asked for, the collector lists only the values
                pending.append(object.__getattribute__(part, "__dict__"))
            pending += (references := gc.get_referents(part))
            if (count := count + len(references)) > REFERENCES_MAX:
                return False
        self._objects += (part for part in found.values() if type(part) not in (tuple, frozenset))
        self._dicts += (part for part in found.values() if isinstance(part, dict))
        return True

    def remember(self) -> None:
        # Without a mark between their references, moving an item to the next list would not show.
        self._objects = [part for watched in self._objects for part in (watched, _MARK)]
        self._references = self._list_references()

    def is_unchanged(self) -> bool:
        references = self._list_references()
        return len(references) == len(self._references) and all(
            map(operator.is_, references, self._references, strict=False)
        )

    def _list_references(self) -> list[object]:
        return [*gc.get_referents(*self._objects), *chain.from_iterable(self._dicts)]


def _is_transparent(kind: type) -> bool:
    """Return whether a class adds no state beyond references: it is a container, or was written in Python."""
    return kind in _CONTAINERS or kind in IMMUTABLE or is_written_in_python(kind)
