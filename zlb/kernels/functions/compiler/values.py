"""The types that the compiler infers, and values of them.

Each type has a `kind`, which is its class in Python, and a `layout`, which lists the LLVM types of a value's parts.
Two types of one `family` join to a third of it. All others join to a `Union`.
"""

import builtins
import re
import struct
from collections.abc import Callable, Hashable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from types import FunctionType
from typing import Any, NamedTuple

import numpy as np

from zlb.kernels.copies.stand_ins import PLAIN_SETS

WORD = 64
WORD_MAX = 2**63 - 1
TEXT_MAX = 4096
"""The bytes of a text. Constant ones cost no instructions."""
JOINED_MAX: dict[type, int] = {str: 64, bytes: 16}
"""Constants up to these lengths join to a `Text`. Longer ones stay apart, as they may be tables."""
ASCII, ANY_BYTE = 2**128 - 1, 2**256 - 1
"""Values of `Text.codes`."""
LATIN = 2**256
"""The bit of `Text.codes` that stands for all characters from 128 to 255, each in one byte."""
SURROGATE = re.compile("[\ud800-\udfff]")
Site = tuple[Hashable, ...]
"""A place in the program: the calls that lead to it, then its node. Each call of a function is translated anew."""


class Untranslatable(Exception):
    """Raised if no part of a kernel can be compiled. The text completes "zlb cannot compile …"."""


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
    def text(self) -> Text:
        return self.expect(Text)

    @property
    def constant(self) -> Any:
        return self.expect(Known).object

    def expect[Wanted](self, wanted: builtins.type[Wanted]) -> Wanted:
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
        return PLAIN_SETS.get(type(self.object), type(self.object))

    @property
    def family(self) -> Hashable:
        is_short = is_spellable(self.object) and len(self.object) <= JOINED_MAX[self.kind]
        return (Text, self.kind) if is_short else self

    def join(self, other: Known | Text, widens: bool) -> Text:
        return make_text(self.object).text.join(other, widens)


@dataclass(frozen=True)
class Text:
    """A `str` or `bytes` of `lo` to `hi` bytes, in registers: a word for every four, then the length if that varies.

    The first byte of a word is its lowest, and those beyond the length are zero. A `str` that is not ASCII has one of
    two forms. A constant is in UTF-8, and can only be joined, compared and encoded. What `chr` makes is in Latin-1, so
    its characters have constant places. A text that may have either form cannot be used.
    """

    kind: type
    lo: int
    hi: int
    codes: int
    """Bit c is set if the byte c may occur."""

    @property
    def words(self) -> int:
        return -(-self.hi // 4)

    @property
    def layout(self) -> tuple[str, ...]:
        return ("i32",) * (self.words + (self.lo < self.hi))

    @property
    def family(self) -> Hashable:
        return Text, self.kind

    @property
    def is_ascii(self) -> bool:
        return self.codes <= ASCII

    @property
    def is_latin(self) -> bool:
        return self.codes >= LATIN

    @property
    def is_utf8(self) -> bool:
        return self.kind is str and self.codes & ANY_BYTE > ASCII

    @property
    def byte_codes(self) -> int:
        """`codes` with a bit for each byte that `LATIN` stands for."""
        return self.codes & ASCII | ANY_BYTE & ~ASCII if self.is_latin else self.codes

    def join(self, other: Known | Text, widens: bool) -> Text:
        more = make_text(other.object).text if isinstance(other, Known) else other
        lo, hi, codes = min(self.lo, more.lo), max(self.hi, more.hi), self.codes | more.codes
        if widens and lo < self.lo:
            lo = 0
        if widens and hi > self.hi:
            hi = 1 << (hi - 1).bit_length()
        if widens and codes != self.codes:
            codes |= ASCII if codes & ANY_BYTE <= ASCII else ANY_BYTE
        return Text(self.kind, lo, hi, codes)


@dataclass(frozen=True)
class Letters:
    """The list that `sorted` makes of a string, which is kept as a string. Any change of it gives up."""

    text: Text
    kind = list

    @property
    def layout(self) -> tuple[str, ...]:
        return self.text.layout

    @property
    def family(self) -> Hashable:
        return Letters

    def join(self, other: Letters, widens: bool) -> Letters:
        return Letters(self.text.join(other.text, widens))


@dataclass(frozen=True)
class SmallSet:
    """A set as a bitmap: four words for the integers below 128, and four for the characters of ASCII.

    It cannot be changed, nor iterated, as Python's order depends on the process.
    """

    kind = set
    layout = ("i32",) * 8

    @property
    def family(self) -> Hashable:
        return self


@dataclass(frozen=True)
class Instance:
    """An object, a dict or a bytearray that compiled code has made at one site. See `fields.py`."""

    kind: type
    site: Site
    layout = ("i64",)

    @property
    def family(self) -> Hashable:
        return self


@dataclass(frozen=True)
class Record:
    """A fixed number of values: a tuple, a list that cannot change, or the start, stop and step of a range."""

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
    """Numbers or texts in contiguous rows: a NumPy array or a global sequence. It has an address and a shape."""

    kinds: tuple[type, ...]
    """The class of the whole, of each row and so on: one for each dimension."""
    item: Int | Float | Text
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
    keep: Callable[[], Value] | None = None
    """Returns it as a kept generator instead: see `iterators.py`."""
    kind = object
    layout = ()

    @property
    def family(self) -> Hashable:
        raise Untranslatable("a choice between generators")


class KeptGenerator:
    """The `kind` of an `Instance` that stands for a generator."""


class LocalGenerator(KeptGenerator):
    """The same if it may read the variables of the call that has made it."""


# A warning calls a value by the name of its `kind`.
KeptGenerator.__name__ = LocalGenerator.__name__ = "generator"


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


type Option = (
    Int | Float | Known | Text | Letters | SmallSet | Instance | Record | Array | List | Generator | Closure
)
"""A type whose values all have one class."""
type Type = Option | Union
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


def is_spellable(constant: object) -> bool:
    """Return whether an object can be a `Text`. UTF-8 has no surrogates."""
    if type(constant) is str and len(constant) <= TEXT_MAX:
        return not SURROGATE.search(constant) and len(constant.encode()) <= TEXT_MAX
    return type(constant) is bytes and len(constant) <= TEXT_MAX


def make_text(constant: str | bytes) -> Value:
    data = constant.encode() if isinstance(constant, str) else constant
    row = tuple(str(int.from_bytes(data[at : at + 4], "little")) for at in range(0, len(data), 4))
    return Value(Text(type(constant), len(data), len(data), mask_codes(data)), row)


def mask_codes(codes: Iterable[int]) -> int:
    return sum(1 << code for code in set(codes))


def mark_latin(codes: int) -> int:
    """Return the `codes` of a `str` that has a character for each of these bytes."""
    return codes if codes <= ASCII else codes & ASCII | LATIN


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
            case Instance(kind) if kind is LocalGenerator:
                raise Untranslatable("a local generator that is stored or returned")
    return value


def describe_type(of: Type) -> str:
    """Return a type as `ZLB_SHOW_IR` prints it."""
    name = of.kind.__name__
    match of:
        case Int(lo, hi, origins=origins):
            return f"{name} [{lo}, {hi}]" + " or cut" * bool(origins)
        case Text(_, lo, hi):
            return f"{name} of [{lo}, {hi}] bytes"
        case Known():
            return f"constant {name}"
        case Record(_, items):
            return f"{name} ({', '.join(map(describe_type, items))})"
        case Union(options):
            return " | ".join(map(describe_type, options))
    return name
