"""Looks into the objects that exist before a search, without running their code."""

import gc
import sys
from array import array
from collections import deque
from types import MappingProxyType, ModuleType
from typing import Any

from zlb.kernels.copies.variable_digests import read_attributes

CONTAINERS = dict, list, tuple, set, frozenset, deque


def is_array(value: object) -> bool:
    return issubclass(type(value), getattr(sys.modules.get("numpy"), "ndarray", ()))


def is_buffer(value: object) -> bool:
    return is_buffer_kind(type(value))


def is_buffer_kind(kind: type) -> bool:
    return issubclass(kind, (bytearray, array, memoryview, getattr(sys.modules.get("numpy"), "ndarray", ())))


def find_memory(value: Any) -> object:
    """Return the object that owns the memory of a view, or the dict behind a proxy; else the value itself."""
    if type(value) is MappingProxyType:
        return gc.get_referents(value)[0]
    if type(value) is memoryview:
        return find_memory(value.obj)
    if is_array(value) and value.base is not None:
        return find_memory(value.base)
    return value


def read_fields(value: object) -> dict[str, Any] | None:
    """Return the dict that holds an object's attributes, without running its code."""
    if issubclass(type(value), type) or not type(value).__dictoffset__:
        return None
    fields = object.__getattribute__(value, "__dict__")
    return fields if type(fields) is dict else None


def read_own_attribute(value: object, name: str) -> list[object]:
    """Return the attribute that an object or a class itself has; nothing if it lacks that."""
    attributes = vars(value) if issubclass(type(value), type | ModuleType) else read_attributes(value)
    return [attributes[name]] if name in attributes else []


def read_cell(cell: Any) -> list[object]:
    try:
        return [cell.cell_contents]
    except ValueError:  # it is empty
        return []


def list_members(value: Any) -> list[Any]:
    """Return the items of a container, the keys too, without running its code."""
    if issubclass(type(value), dict):
        return [*dict.keys(value), *dict.values(value)]
    for container in CONTAINERS:
        if issubclass(type(value), container):
            return list(container.__iter__(value))
    return gc.get_referents(value)
