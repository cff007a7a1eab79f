"""Lists and arrays that a kernel makes. They lie in an arena that is emptied for each integer, so nothing leaks."""

from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from zlb.kernels.functions.compiler import integers, library
from zlb.kernels.functions.compiler.code import FALSE, Cause
from zlb.kernels.functions.compiler.constants import describe_item
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.values import (
    NONE,
    WORD,
    Array,
    Float,
    Int,
    List,
    Text,
    Value,
    make_int,
    require_data,
)

ITEMS_MAX = 2**31 - 1
"""More than any arena holds, and few enough that sizes in bytes cannot overflow."""
LENGTH = Int(0, ITEMS_MAX)
CAPACITY_AT, ITEMS_AT, SKIPPED_AT, HEADER_BYTES = 8, 16, 24, 32
"""A list begins with its length. Removing its first item only skips a place, which the capacity then leaves out."""
CAPACITY_MIN = 8
TOO_LARGE = "such large lists or arrays"
RECURSIVE_EFFECT = "a recursive function that changes what it has not made"
_WORD_LOOP = """
define internal void @{name}(ptr %target, {parameter}i64 %size) alwaysinline "no-builtins" {{
entry:
  br label %head
head:
  %at = phi i64 [0, %entry], [%next, %step]
  %goes.on = icmp ult i64 %at, %size
  br i1 %goes.on, label %step, label %end
step:
  {word}
  %to = getelementptr i8, ptr %target, i64 %at
  store i64 %word, ptr %to, align 8
  %next = add i64 %at, 8
  br label %head
end:
  ret void
}}
"""
WORD_LOOPS = _WORD_LOOP.format(
    name="clear_words", parameter="", word="%word = add i64 0, 0"
) + _WORD_LOOP.format(
    name="copy_words",
    parameter="ptr %source, ",
    word="%from = getelementptr i8, ptr %source, i64 %at\n  %word = load i64, ptr %from, align 8",
)
"""For a GPU, on which LLVM would move single bytes. All sizes are whole words, and items only ever move down."""


def make_list(flow: Flow, items: Sequence[Value]) -> Value:
    """Return a new list of the current site."""
    kind = flow.findings.lists.setdefault(flow.site, List())
    for item in items:
        kind.admit(require_data(item).type)
    capacity = max(len(items), CAPACITY_MIN)
    header = _allocate(flow, str(HEADER_BYTES + capacity * _measure_item(kind)))
    _write_header(flow, header, str(len(items)), str(capacity), _offset(flow, header, HEADER_BYTES))
    made = _note_made(flow, Value(kind, (header,)))
    for at, item in enumerate(items):
        write_list(flow, made, str(at), item)
    return made


def measure_list(flow: Flow, items: Value) -> Value:
    return Value(LENGTH, (flow.emit(f"load i64, ptr {items.parts[0]}"),))


def read_list(flow: Flow, items: Value, index: str) -> Value:
    item = items.expect(List).item
    if item is None:
        flow.give_up("an index out of range", Cause.UNUSUAL)
    places = zip(item.layout, _locate_parts(flow, items, index), strict=True)
    return Value(item, tuple(flow.emit(f"load {kind}, ptr {address}, align 8") for kind, address in places))


def write_list(flow: Flow, items: Value, index: str, item: Value) -> None:
    _require_changeable(flow, items)
    item = flow.convert(item, items.expect(List).admit(require_data(item).type))
    for kind, part, address in zip(
        item.type.layout, item.parts, _locate_parts(flow, items, index), strict=True
    ):
        flow.do(f"store {kind} {part}, ptr {address}, align 8")


def append(flow: Flow, items: Value, item: Value, /) -> Value:
    items.expect(List).admit(require_data(item).type)
    header, size = items.parts[0], _measure_item(items.expect(List))
    length = measure_list(flow, items).parts[0]

    def grow() -> Value:
        used = flow.emit(f"mul i64 {length}, {size}")
        moved = _allocate(flow, flow.emit(f"shl i64 {used}, 1"))
        _call_for_bytes(flow, "llvm.memcpy.p0.p0.i64", moved, ("ptr", _load_items(flow, items)), used)
        _write_header(flow, header, length, flow.emit(f"shl i64 {length}, 1"), moved)
        return NONE

    def move_back(skipped: str) -> Value:
        first = _load_items(flow, items)
        start = _offset(flow, first, flow.emit(f"mul i64 {skipped}, {-size}"))
        used = flow.emit(f"mul i64 {length}, {size}")
        _call_for_bytes(flow, "llvm.memmove.p0.p0.i64", start, ("ptr", first), used)
        _write_header(flow, header, length, flow.emit(f"add i64 {length}, {skipped}"), start)
        return NONE

    def make_room() -> Value:
        skipped = flow.emit(f"load i64, ptr {_offset(flow, header, SKIPPED_AT)}")
        return flow.choose(flow.emit(f"icmp eq i64 {skipped}, 0"), grow, lambda: move_back(skipped))

    capacity = flow.emit(f"load i64, ptr {_offset(flow, header, CAPACITY_AT)}")
    flow.choose(flow.emit(f"icmp eq i64 {length}, {capacity}"), make_room, lambda: NONE)
    flow.do(f"store i64 {flow.emit(f'add i64 {length}, 1')}, ptr {header}")
    write_list(flow, items, length, item)
    return NONE


@translates(library.allocate_items)
def allocate_items(flow: Flow, items: Value, length: Value, /) -> Value:
    """Give an empty list a length. Its items have no values yet."""
    header, count = items.parts[0], _limit_size(flow, length).parts[0]
    capacity = flow.emit(f"add i64 {count}, {CAPACITY_MIN}")
    address = _allocate(flow, flow.emit(f"mul i64 {capacity}, {_measure_item(items.expect(List))}"))
    _write_header(flow, header, count, capacity, address)
    return NONE


@translates(library.truncate)
def truncate(flow: Flow, items: Value, length: Value, /) -> Value:
    flow.do(f"store i64 {flow.resize(length, WORD)}, ptr {items.parts[0]}")
    return NONE


@translates(library.delete_item)
def delete_item(flow: Flow, items: Value, index: Value, /) -> Value:
    """Remove an item of a list. The index counts from the start, and is valid."""
    _require_changeable(flow, items)
    at, size = flow.resize(index, WORD), _measure_item(items.expect(List))
    shorter = flow.emit(f"sub i64 {measure_list(flow, items).parts[0]}, 1")
    later = flow.emit(f"sub i64 {shorter}, {at}")

    def close_gap() -> Value:
        gap = _offset(flow, _load_items(flow, items), flow.emit(f"mul i64 {at}, {size}"))
        source, moved = _offset(flow, gap, size), flow.emit(f"mul i64 {later}, {size}")
        _call_for_bytes(flow, "llvm.memmove.p0.p0.i64", gap, ("ptr", source), moved)
        return NONE

    def skip_first() -> Value:
        header = items.parts[0]
        second = _offset(flow, _load_items(flow, items), size)
        flow.do(f"store ptr {second}, ptr {_offset(flow, header, ITEMS_AT)}")
        for field, change in (CAPACITY_AT, -1), (SKIPPED_AT, 1):
            place = _offset(flow, header, field)
            changed = flow.emit(f"add i64 {flow.emit(f'load i64, ptr {place}')}, {change}")
            flow.do(f"store i64 {changed}, ptr {place}")
        return NONE

    def remove() -> Value:
        return flow.choose(flow.emit(f"icmp eq i64 {at}, 0"), skip_first, close_gap)

    flow.choose(flow.emit(f"icmp ne i64 {later}, 0"), remove, lambda: NONE)
    flow.do(f"store i64 {shorter}, ptr {items.parts[0]}")
    return NONE


def make_array(flow: Flow, sizes: Sequence[Value], kind: type) -> Value:
    """Return a NumPy array of zeros."""
    shape, count = [], make_int(1)
    for size in sizes:
        shape.append(_limit_size(flow, size))
        count = _limit_size(flow, integers.compute(flow, "mul", count, shape[-1]))
    item_bytes = np.dtype(kind).itemsize
    padded = flow.emit(f"add i64 {flow.emit(f'mul i64 {count.parts[0]}, {item_bytes}')}, 7")
    total = flow.emit(f"and i64 {padded}, -8")
    address = _allocate(flow, total)
    _call_for_bytes(flow, "llvm.memset.p0.i64", address, ("i8", "0"), total)
    types = tuple(size.bounds for size in shape)
    array = Array((np.ndarray,) * len(shape), describe_item(kind), 8 * item_bytes, types, is_writable=True)
    return _note_made(flow, Value(array, (address, *(size.parts[0] for size in shape))))


def read_array(flow: Flow, array: Value, index: str) -> Value:
    """Return an item, or a row that shares the array's memory."""
    kind, address = array.expect(Array), _locate_row(flow, array, index)
    if len(kind.shape) > 1:
        return Value(replace(kind, kinds=kind.kinds[1:], shape=kind.shape[1:]), (address, *array.parts[2:]))
    if isinstance(kind.item, Text):
        places = (_offset(flow, address, at) for at in range(0, kind.item_bits // 8, 4))
        return Value(
            kind.item,
            tuple(flow.emit(f"load i32, ptr {place}, align {_align(flow, 32)}") for place in places),
        )
    if isinstance(kind.item, Float):
        return Value(kind.item, (flow.emit(f"load double, ptr {address}, align {_align(flow, WORD)}"),))
    stored = f"i{kind.item_bits}"
    bits = flow.emit(f"load {stored}, ptr {address}, align {_align(flow, kind.item_bits)}")
    if kind.item.kind is np.bool_:  # a view may hold any byte
        return integers.make_bool(flow, flow.emit(f"icmp ne i8 {bits}, 0"), np.bool_)
    if kind.item_bits < WORD:
        bits = flow.emit(f"{'sext' if kind.item.lo < 0 else 'zext'} {stored} {bits} to i64")
    return Value(kind.item, (bits,))


def write_array(flow: Flow, array: Value, index: str, item: Value) -> None:
    """Store an item of the array's own class."""
    _require_changeable(flow, array)
    stored, part = item.type.layout[0], item.parts[0]
    if array.expect(Array).item_bits < WORD:
        stored = f"i{array.expect(Array).item_bits}"
        part = flow.emit(f"trunc i64 {part} to {stored}")
    alignment = _align(flow, array.expect(Array).item_bits)
    flow.do(f"store {stored} {part}, ptr {_locate_row(flow, array, index)}, align {alignment}")


def _note_made(flow: Flow, made: Value) -> Value:
    if flow.changeable is not None:
        flow.changeable.add(made.parts[0])
    return made


def _require_changeable(flow: Flow, container: Value) -> None:
    if flow.changeable is not None and container.parts[0] not in flow.changeable:
        flow.give_up(RECURSIVE_EFFECT)


def _align(flow: Flow, item_bits: int) -> int:
    """A user's array may be unaligned. A GPU has an aligned copy, and would otherwise load single bytes."""
    return min(item_bits, WORD) // 8 if flow.findings.plan.target.runs_threads else 1


def _allocate(flow: Flow, size: str) -> str:
    flow.uses_arena = True
    used = flow.emit("load i64, ptr %used")
    end = flow.emit(f"add i64 {used}, {size}")
    flow.give_up_if(flow.emit(f"icmp ugt i64 {end}, %arena_bytes"), TOO_LARGE, Cause.MEMORY)
    flow.do(f"store i64 {end}, ptr %used")
    return _offset(flow, "%arena", used)


def _call_for_bytes(flow: Flow, name: str, target: str, source: tuple[str, str], size: str) -> None:
    if flow.budget:
        flow.budget.spend(flow.emit(f"trunc i64 {size} to i32"))  # the size fits the arena
        copied = [source] if source[0] == "ptr" else []
        flow.call("copy_words" if copied else "clear_words", "void", ("ptr", target), *copied, ("i64", size))
        return
    flow.call(name, "void", ("ptr", target), source, ("i64", size), ("i1", FALSE))


def _limit_size(flow: Flow, size: Value) -> Value:
    size = integers.demand(flow, size)
    flow.give_up_if(integers.compare(flow, "gt", size, make_int(ITEMS_MAX)), TOO_LARGE, Cause.MEMORY)
    return integers.require(flow, size, 0, ITEMS_MAX, "a negative size")


def _offset(flow: Flow, address: str, size: int | str) -> str:
    return flow.emit(f"getelementptr i8, ptr {address}, i64 {size}")


def _write_header(flow: Flow, header: str, length: str, capacity: str, address: str) -> None:
    flow.do(f"store i64 {length}, ptr {header}")
    flow.do(f"store i64 {capacity}, ptr {_offset(flow, header, CAPACITY_AT)}")
    flow.do(f"store ptr {address}, ptr {_offset(flow, header, ITEMS_AT)}")
    flow.do(f"store i64 0, ptr {_offset(flow, header, SKIPPED_AT)}")


def _load_items(flow: Flow, items: Value) -> str:
    return flow.emit(f"load ptr, ptr {_offset(flow, items.parts[0], ITEMS_AT)}")


def _measure_part(kind: str) -> int:
    """Return the bytes of an LLVM type in a list: whole words."""
    return max(int(kind[1:]), WORD) // 8 if kind.startswith("i") else 8


def _list_parts(kind: List) -> tuple[str, ...]:
    return () if kind.item is None else kind.item.layout


def _measure_item(kind: List) -> int:
    return sum(map(_measure_part, _list_parts(kind)))


def _locate_parts(flow: Flow, items: Value, index: str) -> list[str]:
    at = flow.emit(f"mul i64 {index}, {_measure_item(items.expect(List))}")
    addresses = [_offset(flow, _load_items(flow, items), at)]
    for kind in _list_parts(items.expect(List)):
        addresses.append(_offset(flow, addresses[-1], _measure_part(kind)))
    return addresses[:-1]


def _locate_row(flow: Flow, array: Value, index: str) -> str:
    for factor in (*array.parts[2:], array.expect(Array).item_bits // 8):
        index = flow.emit(f"mul i64 {index}, {factor}")
    return _offset(flow, array.parts[0], index)
