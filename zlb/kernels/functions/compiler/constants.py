"""The user's globals as values. A table is passed by its address, so the code does not contain its items."""

from collections.abc import Callable
from itertools import chain
from types import ModuleType
from typing import Any, NamedTuple

import numpy as np

from zlb.kernels.functions.compiler import library
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.integers import WIDTH_MAX
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.values import (
    WORD,
    WORD_MAX,
    Array,
    Float,
    Instance,
    Int,
    Known,
    Text,
    Value,
    count_bits,
    find_limits,
    is_spellable,
    make_float,
    make_int,
    make_record,
    mask_codes,
)
from zlb.kernels.functions.standard_modules import is_original

NUMPY_INTEGERS = frozenset(np.dtype(code).type for code in np.typecodes["AllInteger"])
INTEGER_KINDS = NUMPY_INTEGERS | {int, bool, np.bool_}
FLOAT_KINDS = frozenset({float, np.float64})
ROW_KINDS = frozenset({list, tuple, bytes, bytearray})
KEYED_KINDS = frozenset({dict, set, frozenset})
COPIED_BYTES_MAX = 1 << 24
"""Compiled code must see all globals as they were at one moment, although Python may fill a table on first use. Only a
larger array is shared with Python, to save the memory."""
DIMENSIONS_MAX = 8
TABLE_TEXT_MAX = 128
"""The bytes of the longest text in a table. All items take as much room."""
RECORD_MAX = 64
"""A list of mixed types is translated item by item, up to this length."""


class Table(NamedTuple):
    """A global sequence of numbers, as compiled code reads it."""

    memory: Any
    type: Array


def lift(flow: Flow, constant: Any) -> Value:
    """Return the value of a Python object."""
    kind = type(constant)
    if kind in FLOAT_KINDS:
        return make_float(constant, kind)
    if kind in (dict, list) and flow.findings.stores.has_private(constant):
        return Value(Instance(kind, (Known(constant),)), ("0",))  # see `fields.py`
    if kind not in INTEGER_KINDS:
        return Value(Known(constant))
    if int(constant).bit_length() > 2 * WIDTH_MAX:
        flow.give_up(f"a constant of {constant.bit_length()} bits")
    return make_int(int(constant), kind)


def lift_member(flow: Flow, module: ModuleType, name: str) -> Value:
    """Return an attribute of a module. A translation stands for code that would not call a program's substitute."""
    found = vars(module)[name]
    if flow.is_in_library and callable(found) and not is_original(found, module.__name__, name):
        flow.give_up(f"this after the program has replaced `{module.__name__}.{name}`")
    return lift(flow, found)


def load_variable(flow: Flow, number: int | float) -> Value:
    """Return a number that the code reads from memory, so that the same code serves other numbers."""
    if isinstance(number, float):
        return Value(Float(), (flow.emit(f"load double, ptr {flow.refer(np.array([number]))}"),))
    kind = Int(0, WORD_MAX) if number >= 0 else Int(-WORD_MAX - 1, -1)
    return Value(kind, (flow.emit(f"load i64, ptr {flow.refer(np.array([number], np.int64))}"),))


def open_constant(flow: Flow, constant: Any) -> Value:
    """Return a known sequence as an array or a record."""
    kind = type(constant)
    if kind is range:
        return make_record([lift(flow, one) for one in (constant.start, constant.stop, constant.step)], range)
    if kind not in ROW_KINDS and kind not in (np.ndarray, np.memmap):
        flow.give_up(f"a {kind.__name__} as a sequence")
    table = _convert_once(flow, constant, _pack_rows if kind in ROW_KINDS else _view_array)
    if table is not None and not _has_stored_row(flow, constant, table.type):
        return Value(table.type, (flow.refer(table.memory), *(str(size.lo) for size in table.type.shape)))
    if kind not in ROW_KINDS:
        flow.give_up(f"an array of {constant.dtype} with {constant.ndim} dimensions")
    if len(constant) > RECORD_MAX:
        flow.give_up(f"a long {kind.__name__} of anything but numbers or short texts of one type")
    return make_record([lift(flow, item) for item in constant], kind)


@translates(library.list_keys)
def list_keys(flow: Flow, keyed: Value, /) -> Value:
    """Return the sorted keys of a known set or dict."""
    return Value(Known(_sort_entries(flow, keyed)[0]))


@translates(library.list_values)
def list_values(flow: Flow, mapping: Value, /) -> Value:
    """Return the values of a known dict, in the order of `list_keys`."""
    return Value(Known(_sort_entries(flow, mapping)[1]))


@translates(library.fix_order)
def fix_order(flow: Flow, items: Value, /) -> Value:
    """Return a known set as a tuple, in the order that it has in this process. Return any other value as it is."""
    if not isinstance(items.type, Known) or items.type.kind not in (set, frozenset):
        return items
    return Value(Known(_convert_once(flow, items.constant, tuple)))


def describe_item(kind: type) -> Int | Float:
    """Return the type of any item of an array of one of NumPy's classes."""
    return Float(kind) if kind in FLOAT_KINDS else Int(*find_limits(kind), kind)


def _has_stored_row(flow: Flow, whole: Any, array: Array) -> bool:
    """Return whether a table has copied a list in which the kernel stores."""
    stores, rows = flow.findings.stores, [whole]
    if not stores.private or list not in array.kinds[1:]:
        return False
    for _ in array.kinds[1:]:
        rows = list(chain.from_iterable(rows))
        if any(map(stores.has_private, rows)):
            return True
    return False


def _sort_entries(flow: Flow, keyed: Value) -> tuple[list[Any], list[Any]]:
    entries = _convert_once(flow, keyed.constant, _split_entries)
    if entries is None:
        flow.give_up(f"a {keyed.type.kind.__name__} whose keys are not all integers or all text")
    return entries


def _split_entries(keyed: Any) -> tuple[list[Any], list[Any]] | None:
    if set(map(type, keyed)) not in (set(), {int}, {str}, {bytes}):
        return None
    keys = sorted(keyed)
    return keys, [keyed[key] for key in keys] if isinstance(keyed, dict) else []


def _convert_once(flow: Flow, constant: Any, convert: Callable[[Any], Any]) -> Any:
    tables, key = flow.findings.tables, (Known(constant), convert)
    if key not in tables:
        tables[key] = convert(constant)
    return tables[key]


def _view_array(array: Any) -> Table | None:
    kind = array.dtype.type
    if array.ndim == 0 or kind not in INTEGER_KINDS | FLOAT_KINDS:
        return None
    memory = (
        np.array(array, kind, order="C")
        if array.nbytes <= COPIED_BYTES_MAX
        else np.ascontiguousarray(array, kind)
    )
    shape = tuple(Int(size, size) for size in array.shape)
    return Table(memory, Array((np.ndarray,) * array.ndim, describe_item(kind), 8 * memory.itemsize, shape))


def _pack_rows(whole: Any) -> Table | None:
    """Copy nested rows of equal length whose items are numbers of one class."""
    if isinstance(whole, bytes | bytearray):
        size = Int(len(whole), len(whole))
        return Table(np.frombuffer(bytes(whole), np.uint8), Array((type(whole),), Int(0, 255), 8, (size,)))
    if texts := _pack_texts(whole):
        return texts
    kinds: list[type] = []
    shape, items = [], [whole]
    while len(found := set(map(type, items))) == 1 and (kind := found.pop()) in ROW_KINDS:
        sizes = set(map(len, items))
        if len(sizes) > 1 or len(kinds) == DIMENSIONS_MAX:  # a list may contain itself
            return None
        kinds.append(kind)
        shape.append(Int(min(sizes), max(sizes)))
        items = list(chain.from_iterable(items))
    if found or not items or kind not in INTEGER_KINDS | FLOAT_KINDS:
        return None
    if kind in FLOAT_KINDS:
        return Table(np.array(items, np.float64), Array(tuple(kinds), Float(kind), WORD, tuple(shape)))
    item = Int(int(min(items)), int(max(items)), kind)
    if item.width > WIDTH_MAX:
        return None
    bits = next(size for size in (8, 16, 32, item.width) if count_bits(item.lo, item.hi) <= size)
    return Table(_pack_integers(items, bits, item.lo < 0), Array(tuple(kinds), item, bits, tuple(shape)))


def _pack_texts(texts: Any) -> Table | None:
    """Copy strings, or bytes of different lengths. Each row has the parts of a `Text`."""
    kinds = set(map(type, texts))
    if kinds not in ({str}, {bytes}) or not all(map(is_spellable, texts)):
        return None
    rows = [text.encode() if type(text) is str else text for text in texts]
    sizes = np.array(list(map(len, rows)), "<u4")
    item = Text(kinds.pop(), int(sizes.min()), int(sizes.max()), mask_codes(b"".join(rows)))
    if (item.kind is bytes and item.lo == item.hi) or not 0 < item.hi <= TABLE_TEXT_MAX:
        return None
    words = np.array(rows, f"S{4 * item.words}").view("<u4").reshape(len(rows), -1)
    memory = np.ascontiguousarray(np.column_stack([words, sizes])[:, : len(item.layout)])
    return Table(memory, Array((type(texts),), item, 32 * len(item.layout), (Int(len(rows), len(rows)),)))


def _pack_integers(items: list[Any], bits: int, is_signed: bool) -> Any:
    if bits <= WORD:
        return np.array(items, f"{'i' if is_signed else 'u'}{bits // 8}")
    packed = b"".join(item.to_bytes(bits // 8, "little", signed=is_signed) for item in items)
    return np.frombuffer(packed, np.uint8)
