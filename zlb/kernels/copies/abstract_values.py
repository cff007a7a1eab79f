"""What `carried_state.py` knows of a value without computing it, and of the objects that exist before a search."""

import ast
import gc
import sys
from array import array
from collections import defaultdict, deque
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass, field
from itertools import compress
from types import CodeType, FunctionType, MappingProxyType, ModuleType, NoneType
from typing import Any, NamedTuple

from zlb.kernels.variable_digests import read_attributes

SCALARS = frozenset((NoneType, bool, int, float, complex, str, bytes))
CONTAINERS = dict, list, tuple, set, frozenset, deque
OPAQUE = ModuleType, type, FunctionType, CodeType
"""What these refer to is not part of the data that holds them."""
MEMBERS_MAX = 64
"""The members of a larger container are not told apart."""
ANY_KEY = ("any",)


@dataclass(frozen=True)
class Existing:
    """An object that exists before the search. If it `is_deep`, this also stands for all that it leads to."""

    address: int
    is_deep: bool
    value: Any = field(compare=False)
    name: str = field(compare=False)
    """The variable through which it was reached."""
    instance: object = field(default=None, compare=False)
    """The object whose `__dict__` it is. Python makes that dict only on demand, so a walk may not have met it."""

    @classmethod
    def of(cls, value: object, name: str, is_deep: bool = False) -> Existing:
        return cls(id(value), is_deep, value, name)


@dataclass(frozen=True)
class Made:
    """The objects that one expression makes in one `Frame`. `kind` is their class, if that is the user's."""

    site: Hashable
    frame: Any
    kind: type | None = None


@dataclass(frozen=True)
class Closure:
    """A function that the kernel defines, with the `Frame` in which it does."""

    definition: ast.FunctionDef | ast.Lambda
    frame: Any


@dataclass(frozen=True)
class Method:
    """A function, or the name of a library's method, with the object that it is bound to."""

    owner: Existing | Made
    function: Existing | str


Origin = Existing | Made | Closure | Method | None
"""None is a value that the kernel has computed, and that holds no others."""


class Place(NamedTuple):
    """A variable, an attribute or an item. A variable's `owner` is its module's dict, or its cell."""

    owner: Existing | Made
    key: Hashable

    def describe(self) -> str:
        assert isinstance(self.owner, Existing)
        if not self.owner.name:
            return str(self.key)
        return f"{self.owner.name}.{self.key}" if type(self.key) is str else self.owner.name


class Value(NamedTuple):
    """What an expression may be, and the places whose contents at the start of an integer it may depend on."""

    origins: frozenset[Origin] = frozenset()
    sources: frozenset[Place] = frozenset()

    @classmethod
    def of(cls, *origins: Origin) -> Value:
        return cls(frozenset(origins))

    def depending_on(self, *others: Value) -> Value:
        return Value(self.origins, self.sources.union(*(other.sources for other in others)))

    @property
    def key(self) -> Hashable:
        """The constant that it is, as the key of a `Place`; else `ANY_KEY`."""
        match list(self.origins):
            case [Existing(value=value)] if type(value) in (int, str, bytes):
                return value
        return ANY_KEY


NOTHING = Value()
COMPUTED = Value.of(None)


def join(values: Iterable[Value]) -> Value:
    listed = list(values)
    origins = frozenset[Origin]().union(*(value.origins for value in listed))
    return Value(origins).depending_on(*listed)


def may_be_same(first: Hashable, second: Hashable) -> bool:
    """Return whether two keys may name the same item. Keys that are tuples stand for several."""
    return first == second or tuple in (type(first), type(second))


def is_array(value: object) -> bool:
    return issubclass(type(value), getattr(sys.modules.get("numpy"), "ndarray", ()))


def is_buffer(value: object) -> bool:
    return _is_buffer_kind(type(value))


def _is_buffer_kind(kind: type) -> bool:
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


def list_members(value: Any) -> list[Any]:
    """Return the items of a container, the keys too, without running its code."""
    if issubclass(type(value), dict):
        return [*dict.keys(value), *dict.values(value)]
    for container in CONTAINERS:
        if issubclass(type(value), container):
            return list(container.__iter__(value))
    return gc.get_referents(value)


class Reached(NamedTuple):
    """What one object leads to."""

    addresses: set[int]
    kinds: set[type]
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
            found.kinds.update(set(map(type, level)) - SCALARS)
            opaque = select_kinds(level, lambda kind: issubclass(kind, OPAQUE))
            found.addresses.update(map(id, opaque))
            found.functions.extend(set(select_kinds(opaque, lambda kind: kind is FunctionType)))
            level = select_kinds(level, lambda kind: kind not in SCALARS and not issubclass(kind, OPAQUE))
            level = select_new(level, found.addresses)
            buffers = select_kinds(level, _is_buffer_kind)
            others = select_kinds(level, lambda kind: not _is_buffer_kind(kind))
            level = [*map(find_memory, buffers), *gc.get_referents(*others)]
        self._found[whole.address] = found
        return found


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


def read_own_attribute(value: object, name: str) -> list[object]:
    """Return the attribute that an object or a class itself has; nothing if it lacks that."""
    attributes = vars(value) if issubclass(type(value), type | ModuleType) else read_attributes(value)
    return [attributes[name]] if name in attributes else []


def list_objects(value: Value) -> list[Existing | Made]:
    """Return those of its origins that can hold something."""
    objects = (origin for origin in value.origins if isinstance(origin, Existing | Made))
    return [one for one in objects if isinstance(one, Made) or type(one.value) not in SCALARS]


def find_holder(owner: Existing | Made) -> Existing | Made:
    """Return the `__dict__` of an object, as the kernel may reach that by another route; else the object."""
    if isinstance(owner, Made) or owner.is_deep:
        return owner
    fields = read_fields(owner.value)
    return owner if fields is None else Existing(id(fields), False, fields, owner.name, owner.value)


def read_cell(cell: Any) -> list[object]:
    try:
        return [cell.cell_contents]
    except ValueError:  # it is empty
        return []
