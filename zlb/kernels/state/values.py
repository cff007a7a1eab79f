"""What the analysis knows of a value without computing it."""

import ast
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from zlb.kernels.copies.bulk_selection import SCALARS
from zlb.kernels.state.inspection import read_fields

ANY_KEY = ("any",)
POSITION = object()
"""The key of how far an iterator, a stream or a generator of random numbers has come."""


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
    maker: object = None
    """The library's class that was called to make them, if any."""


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

    @classmethod
    def left_in(cls, place: Place) -> Value:
        """Return a dependence on what an earlier integer has left in a place."""
        return cls(sources=frozenset([place]))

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


class Call(NamedTuple):
    """The arguments of a call, and where it stands."""

    site: Hashable
    positional: list[Value]
    named: dict[str, Value]
    rest: Value

    def with_first(self, value: Value) -> Call:
        return self._replace(positional=[value, *self.positional])

    def join(self) -> Value:
        return join([*self.positional, *self.named.values(), self.rest])
