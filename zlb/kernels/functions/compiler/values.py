"""The types that the compiler infers, and values of them.

Each type has a `kind`, which is its class in Python, and a `layout`, which lists the LLVM types of a value's parts.
Two types of one `family` join to a third of it. All others join to a `Union`.
"""

from __future__ import annotations

import builtins
import struct
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field, replace
from types import FunctionType
from typing import Any, NamedTuple, TypeAlias, TypeVar

import numpy as np

Wanted = TypeVar("Wanted")
WORD = 64
WORD_MAX = 2**63 - 1
Site = tuple[Hashable, ...]
"""A place in the program: the calls that lead to it, then its node. Each call of a function is translated anew."""


class Untranslatable(Exception):
    """Raised if no part of a kernel can be compiled. The text completes "zlb cannot compile …"."""


class Unsettled(Untranslatable):
    """Raised if a type grows without end. numba's inference would not end either."""


class Value(NamedTuple):
    """A type, and an SSA register or a literal for each entry of its layout.

    The properties are for code that has already tested the type. A mistake is then an internal error, not wrong code.
    """

    type: Type
    parts: tuple[str, ...] = ()

    @property
    def bounds(self) -> Int:
        return self.expect(Int)

    @property
    def constant(self) -> Any:
        return self.expect(Known).object

    def expect(self, wanted: builtins.type[Wanted]) -> Wanted:
        if not isinstance(self.type, wanted):
            raise TypeError(f"expected {wanted.__name__}, not {self.type}")
        return self.type


def count_bits(lo: int, hi: int) -> int:
    """Return the bits that hold an interval: unsigned if it has no negative number, else in two's complement."""
    if lo >= 0:
        return hi.bit_length()
    return max((~lo).bit_length(), max(hi, 0).bit_length()) + 1


@dataclass(frozen=True)
class Int:
    """An integer or a truth value, of Python or NumPy. Unless it is cut, it lies in [lo, hi]."""

    lo: int
    hi: int
    kind: type = int
    origins: frozenset[Site] = frozenset()
    """The operations whose overflow may have cut it. If there are any, its second part says whether one did."""
    valid: int = 0
    """How many low bits are right even if it is cut; 0 without origins."""

    @property
    def width(self) -> int:
        return max(1, -(-count_bits(self.lo, self.hi) // WORD)) * WORD

    @property
    def layout(self) -> tuple[str, ...]:
        return (f"i{self.width}", "i1") if self.origins else (f"i{self.width}",)

    @property
    def family(self) -> Hashable:
        return self.kind

    def join(self, other: Int, widens: bool) -> Int:
        lo, hi = min(self.lo, other.lo), max(self.hi, other.hi)
        if widens and self.kind is not int:
            lo, hi = find_limits(self.kind)
        elif widens:
            lo = self.lo if lo == self.lo else _round_down(lo)
            hi = self.hi if hi == self.hi else _round_up(hi)
        valid = min((one.valid for one in (self, other) if one.origins), default=0)
        return Int(lo, hi, self.kind, self.origins | other.origins, valid)


def find_limits(kind: type) -> tuple[int, int]:
    """Return the least and the greatest value of `bool` or of one of NumPy's integer types."""
    if kind in (bool, np.bool_):
        return 0, 1
    limits = np.iinfo(kind)
    return int(limits.min), int(limits.max)


def _round_up(bound: int) -> int:
    width = Int(0, max(bound, 0)).width
    return next(top for top in (0, 2**32 - 1, 2 ** (width - 1) - 1, 2**width - 1) if top >= bound)


def _round_down(bound: int) -> int:
    return 0 if bound >= 0 else -(2 ** (Int(bound, 0).width - 1))


@dataclass(frozen=True)
class Float:
    """Python's `float` or NumPy's `float64`."""

    kind: type = float
    layout = ("double",)

    @property
    def family(self) -> Hashable:
        return self.kind


@dataclass(frozen=True, eq=False)
class Known:
    """An object that is known when compiling, such as None, a function, a module or a global table."""

    object: Any
    layout = ()

    def __eq__(self, other: Any) -> bool:
        return isinstance(other, Known) and other.object is self.object

    def __hash__(self) -> int:
        return id(self.object)

    @property
    def kind(self) -> type:
        return type(self.object)

    @property
    def family(self) -> Hashable:
        return self


@dataclass(frozen=True)
class Record:
    """A fixed number of values: a tuple, a global list of mixed types, or the start, stop and step of a range."""

    kind: type
    items: tuple[Type, ...]

    @property
    def layout(self) -> tuple[str, ...]:
        return tuple(part for item in self.items for part in item.layout)

    @property
    def family(self) -> Hashable:
        return self.kind, len(self.items)

    def join(self, other: Record, widens: bool) -> Record:
        pairs = zip(self.items, other.items, strict=True)
        return Record(self.kind, tuple(join(one, two, widens) for one, two in pairs))


@dataclass(frozen=True)
class Array:
    """Numbers in contiguous rows: a NumPy array, or a global list, tuple or bytes. It has an address and a shape."""

    kinds: tuple[type, ...]
    """The class of the whole, of each row and so on: one for each dimension."""
    item: Int | Float
    item_bits: int
    shape: tuple[Int, ...]
    is_writable: bool = False
    """Whether compiled code has made it. It never changes the user's."""

    @property
    def kind(self) -> type:
        return self.kinds[0]

    @property
    def layout(self) -> tuple[str, ...]:
        return ("ptr", *["i64"] * len(self.shape))

    @property
    def family(self) -> Hashable:
        return self.kinds, self.item, self.item_bits, self.is_writable

    def join(self, other: Array, widens: bool) -> Array:
        pairs = zip(self.shape, other.shape, strict=True)
        return replace(self, shape=tuple(one if one == two else one.join(two, widens) for one, two in pairs))


class List:
    """The lists that one site makes. A value is the address of a length, a capacity and the items' address.

    Any alias may store into a list, so this type is mutable, and lists that meet in a variable share their item type.
    """

    kind = family = list
    layout = ("ptr",)

    def __init__(self) -> None:
        self._leader = self
        self._item: Type | None = None

    def __eq__(self, other: object) -> bool:
        return isinstance(other, List) and self._find_leader() is other._find_leader()

    def __hash__(self) -> int:
        return 0

    @property
    def item(self) -> Type | None:
        """The join of all that is ever stored; None if nothing is."""
        return self._find_leader()._item

    def admit(self, item: Type) -> Type:
        """Return the new type of the items."""
        known = self.item
        joined = self._find_leader()._item = item if known is None else join(known, item, widens=True)
        return joined

    def join(self, other: List, widens: bool) -> List:
        item = other.item
        other._find_leader()._leader = self._find_leader()
        if item is not None:
            self.admit(item)
        return self

    def _find_leader(self) -> List:
        return self if self._leader is self else self._leader._find_leader()


@dataclass(frozen=True)
class Union:
    """A value whose class depends on the path taken. It has the number of its option, and the parts of all options."""

    options: tuple[Option, ...]
    kind = object

    @property
    def layout(self) -> tuple[str, ...]:
        return ("i32", *Record(tuple, self.options).layout)


@dataclass(frozen=True, eq=False)
class Generator:
    """A generator that is consumed once, where it was made. Its body is translated around the consumer's."""

    produce: Callable[[Callable[[Value], None]], None]
    """Translates the generator, and calls its argument at each `yield`."""
    kind = object
    layout = ()

    @property
    def family(self) -> Hashable:
        raise Untranslatable("a choice between generators")


@dataclass(frozen=True)
class Closure:
    """A function that is defined within compiled code."""

    definition: Any
    frame: Site
    scope: Any = field(compare=False)
    """The `Scope` of that frame."""
    kind = FunctionType
    layout = ()

    @property
    def family(self) -> Hashable:
        return self


Option: TypeAlias = Int | Float | Known | Record | Array | List | Generator | Closure
"""A type whose values all have one class."""
Type: TypeAlias = Option | Union
NONE = Value(Known(None))
UNBOUND = Value(Known(object()))
"""Stands for a variable that has not been assigned."""


def list_options(of: Type) -> tuple[Option, ...]:
    return of.options if isinstance(of, Union) else (of,)


def join(first: Type, second: Type, widens: bool = False) -> Type:
    """Return a type that has the values of both. `widens` rounds bounds that have grown, so that loops converge."""
    if first == second:
        return first
    options: dict[Hashable, Any] = {option.family: option for option in list_options(first)}
    for option in list_options(second):
        known = options.setdefault(option.family, option)
        if known != option and (joined := known.join(option, False)) != known:
            options[option.family] = known.join(option, True) if widens else joined
    found = tuple(options.values())
    return found[0] if len(found) == 1 else Union(found)


def make_int(number: int, kind: type = int) -> Value:
    number = int(number)  # it may be a bool
    return Value(Int(number, number, kind), (str(number),))


def make_float(number: float, kind: type = float) -> Value:
    return Value(Float(kind), ("0x" + struct.pack(">d", number).hex(),))


def make_record(items: Sequence[Value], kind: type = tuple) -> Value:
    parts = tuple(part for item in items for part in item.parts)
    return Value(Record(kind, tuple(item.type for item in items)), parts)


def split_parts(types: Sequence[Type], parts: Sequence[str]) -> list[Value]:
    """Return the values of these types whose parts follow each other."""
    values, at = [], 0
    for one in types:
        size = len(one.layout)
        values.append(Value(one, tuple(parts[at : at + size])))
        at += size
    return values


def split_record(record: Value) -> list[Value]:
    return split_parts(record.expect(Record).items, record.parts)


def read_constant(value: Value) -> int | float | None:
    """Return the number that a value always has, or None."""
    if isinstance(value.type, Int) and value.bounds.lo == value.bounds.hi and not value.bounds.origins:
        return value.bounds.lo
    if isinstance(value.type, Float) and value.parts[0].startswith("0x"):
        return struct.unpack(">d", bytes.fromhex(value.parts[0][2:]))[0]
    return None


def require_data(value: Value) -> Value:
    """Return a value that is stored or returned, unless it refers to variables of a call that may end before it."""
    waiting = [value.type]
    while waiting:
        match waiting.pop():
            case Record(items=parts) | Union(options=parts):
                waiting += parts
            case Generator() | Closure():
                raise Untranslatable("a generator or a local function that is stored or returned")
    return value
