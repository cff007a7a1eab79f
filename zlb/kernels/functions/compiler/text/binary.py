"""Bytes from and to strings and integers: encodings, `hex`, `to_bytes`, `from_bytes` and `struct`."""

import re
import struct
import sys
from encodings.aliases import aliases
from functools import partial
from typing import NamedTuple

from zlb.kernels.functions.compiler import integers, numbers
from zlb.kernels.functions.compiler.byte_sources import Byte, Nibble
from zlb.kernels.functions.compiler.code import Cause
from zlb.kernels.functions.compiler.flow import ROOM_MIN, Flow
from zlb.kernels.functions.compiler.integers import ONE, WIDTH_MAX, ZERO
from zlb.kernels.functions.compiler.text import coding_library, digits, library, strings, words
from zlb.kernels.functions.compiler.text.strings import (
    build,
    calculate,
    measure,
    open_text,
    read_option,
    read_row,
)
from zlb.kernels.functions.compiler.values import (
    ANY_BYTE,
    Value,
    make_int,
    make_record,
    make_text,
    mark_latin,
)

UTF8, BIG, NO = make_text("utf-8"), make_text("big"), make_int(False, bool)
STRICT = make_text("strict")
HANDLERS = ("strict", "ignore", "replace", "backslashreplace", "surrogateescape", "surrogatepass")
UTF16_ORDERS = {"utf_16": sys.byteorder, "utf_16_be": "big", "utf_16_le": "little"}
ENCODINGS = ("ascii", "latin_1", "utf_8", *UTF16_ORDERS)
"""By the names of their modules in `encodings`."""
NIBBLE_SHIFTS = (4, 0, 12, 8, 20, 16, 28, 24)
"""Where the hexadecimal digits of a word lie, in the order of the text."""
STRUCT = re.compile(r"(?P<order>[@=<>!]?)(?P<fields>(?:\s*[0-9]{0,3}[bBhHiIlLqQsx])*)\s*")


class Field(NamedTuple):
    """A value in a format of `struct`."""

    code: str
    offset: int
    size: int


def encode(flow: Flow, text: Value, /, encoding: Value = UTF8, errors: Value = STRICT) -> Value:
    name = _read_encoding(flow, encoding, errors)
    if name in UTF16_ORDERS:
        return _encode_utf16(flow, text, name)
    is_utf8 = name == "utf_8"
    text = open_text(flow, text, str, allows_utf8=is_utf8, allows_latin=name != "ascii")
    if is_utf8 and text.text.is_latin:
        # Often only the intervals allow a high character. The bytes keep their constant places until one occurs.
        if flow.find_room() > ROOM_MIN:
            return flow.inline(library.encode_latin, text)
        flow.give_up_if_longer(strings.has_high_byte(flow, text))
        text = strings.assume_ascii(flow, text)
    return build(flow, bytes, measure(flow, text), read_row(text), text.text.byte_codes)


def decode(flow: Flow, data: Value, /, encoding: Value = UTF8, errors: Value = STRICT) -> Value:
    name = _read_encoding(flow, encoding, errors)
    data = open_text(flow, data, bytes)
    if name == "utf_16":
        return flow.inline(coding_library.decode_marked_utf16, data, make_text("".encode(name)))
    if name in UTF16_ORDERS:
        return flow.inline(coding_library.decode_utf16, data, make_int(UTF16_ORDERS[name] == "big", bool))
    if name == "latin_1":
        return build(flow, str, measure(flow, data), read_row(data), mark_latin(data.text.codes))
    flow.give_up_if(strings.has_high_byte(flow, data), "decoding beyond ASCII", Cause.UNSUPPORTED)
    return strings.assume_ascii(flow, data)


def spell_hex(flow: Flow, data: Value, /) -> Value:
    """Return `data.hex()`. LLVM removes the words that nothing reads, and with them the last rounds of a hash."""
    data, row = open_text(flow, data, bytes), []
    for word in read_row(data):
        pairs = words.compute(flow, "and", word, 0xFFFF), words.compute(flow, "lshr", word, 16)
        row += [digits.spell_group(flow, digits.split_nibbles(flow, pair), "x") for pair in pairs]
        if not word.isdigit():
            for at, shift in enumerate(NIBBLE_SHIFTS):
                flow.byte_sources.nibbles[Byte(row[at // 4 - 2], at % 4)] = Nibble(word, shift)
    length = calculate(flow, "mul", measure(flow, data), make_int(2))
    return build(flow, str, length, words.cut(flow, row, length), digits.list_codes("x"))


def parse_hex(flow: Flow, text: Value, /) -> Value:
    """Return `bytes.fromhex(text)`."""
    text = open_text(flow, text, str)
    size = measure(flow, text)
    flow.give_up_if(numbers.test(flow, calculate(flow, "and_", size, ONE)), "an odd number of digits")
    codes = []
    for pair in digits.read_pairs(flow, text, 16):
        codes += [words.compute(flow, "and", pair, 255), words.compute(flow, "lshr", pair, 16)]
    padded = build(flow, bytes, make_int(len(codes)), words.pack(flow, codes), ANY_BYTE)
    length = calculate(flow, "rshift", size, ONE)
    return strings.extract(flow, padded, calculate(flow, "sub", make_int(len(codes)), length), length)


def to_bytes(
    flow: Flow, number: Value, /, length: Value = ONE, byteorder: Value = BIG, *, signed: Value = NO
) -> Value:
    flow.require_text()
    is_big, is_signed = _is_big(flow, byteorder), _read_flag(flow, signed)
    number = integers.demand(flow, numbers.read_index(flow, number))
    size = integers.require(flow, numbers.read_index(flow, length), 0, 2 * WIDTH_MAX // 8, "so many bytes")
    bits = 8 * size.bounds.hi
    if size.bounds.lo < size.bounds.hi:
        if is_signed:
            flow.give_up("signed bytes whose number varies")
        needed = integers.measure_length(flow, number)
        flow.give_up_if(
            integers.compare(flow, "gt", needed, calculate(flow, "mul", size, make_int(8))), "overflow"
        )
    lo = -(2 ** (bits - 1)) if is_signed and bits else 0
    number = integers.require(flow, number, lo, lo + 2**bits - 1, "an integer that needs more bytes")
    row = [words.narrow(flow, number, at) for at in range(0, bits, 32)]
    data = build(flow, bytes, size, words.cut(flow, row, size), ANY_BYTE)
    return strings.reverse(flow, data) if is_big else data


def from_bytes(flow: Flow, data: Value, /, byteorder: Value = BIG, *, signed: Value = NO) -> Value:
    data = open_text(flow, data, bytes)
    if _is_big(flow, byteorder):
        data = strings.reverse(flow, data)
    number = digits.assemble(flow, read_row(data), 32, 8 * data.text.hi)
    if not _read_flag(flow, signed) or not data.text.hi:
        return number
    if data.text.lo < data.text.hi or 8 * data.text.hi == WIDTH_MAX:
        flow.give_up("a signed integer of these bytes")
    top = 2 ** (8 * data.text.hi - 1)
    low = integers.combine_bits(flow, "and", number, make_int(top - 1))
    is_negative = integers.compare(flow, "ge", number, make_int(top))
    return flow.choose(is_negative, partial(calculate, flow, "add", low, make_int(-top)), lambda: low)


def pack(flow: Flow, layout: Value, /, *items: Value) -> Value:
    order, fields, size = _read_struct(flow, layout)
    if len(fields) != len(items):
        flow.give_up("a wrong number of values to pack", Cause.UNUSUAL)
    data, zero = make_text(b""), make_text(b"\0")
    for field, item in zip(fields, items, strict=True):
        if field.code == "s":
            whole = open_text(flow, item, bytes)
            part = strings.extract(
                flow, whole, ZERO, calculate(flow, "min", measure(flow, whole), make_int(field.size))
            )
        else:
            part = to_bytes(
                flow, item, make_int(field.size), order, signed=make_int(field.code.islower(), bool)
            )
        data = strings.concatenate(flow, strings.pad("<", flow, data, make_int(field.offset), zero), part)
    return strings.pad("<", flow, data, make_int(size), zero)


def unpack(flow: Flow, layout: Value, data: Value, /) -> Value:
    order, fields, size = _read_struct(flow, layout)
    data, items = open_text(flow, data, bytes), []
    flow.give_up_if(
        integers.compare(flow, "ne", measure(flow, data), make_int(size)), "a wrong number of bytes"
    )
    for field in fields:
        part = strings.extract(flow, data, make_int(field.offset), make_int(field.size))
        is_signed = make_int(field.code.islower(), bool)
        items.append(part if field.code == "s" else from_bytes(flow, part, order, signed=is_signed))
    return make_record(items)


def _read_struct(flow: Flow, layout: Value) -> tuple[Value, list[Field], int]:
    """Return the byte order, the fields and the size. `struct` itself knows the sizes and the alignment."""
    text = read_option(flow, layout, "a format")
    found = STRUCT.fullmatch(text)
    if not found:
        flow.give_up(f"the format {text!r}")
    mark, before, fields = found["order"], found["order"], []
    for count, code in re.findall(r"([0-9]*)(\w)", found["fields"]):
        repeats = int(count or 1)
        is_single = code in "sx" or repeats == 0  # the count is a length, or only aligns
        for one in [count + code] if is_single else [code] * repeats:
            before += one
            size = struct.calcsize(mark + one)
            if code == "s" or (code != "x" and size):
                fields.append(Field(code, struct.calcsize(before) - size, size))
    order = {"<": "little", ">": "big", "!": "big"}.get(mark, sys.byteorder)
    return make_text(order), fields, struct.calcsize(text)


def _encode_utf16(flow: Flow, text: Value, name: str) -> Value:
    """Python encodes the constant pieces, which may have any characters."""
    order = UTF16_ORDERS[name]
    data = make_text("".encode(name))  # the byte order mark, if there is one
    for piece in strings.list_pieces(flow, open_text(flow, text, str, allows_utf8=True, allows_latin=True)):
        units = strings.fold(flow, partial(str.encode, encoding=f"utf_16_{order[0]}e"), piece)
        units = units or flow.inline(coding_library.encode_utf16, piece, make_int(order == "big", bool))
        data = strings.concatenate(flow, data, units)
    return data


def _read_encoding(flow: Flow, encoding: Value, errors: Value) -> str:
    """The handler makes no difference, because compiled code gives up before any error."""
    if read_option(flow, errors, "an error handler") not in HANDLERS:
        flow.give_up("this error handler")
    given = read_option(flow, encoding, "an encoding")
    spelling = given.lower().replace("-", "_")
    name = aliases.get(spelling, spelling)
    if name not in ENCODINGS:
        flow.give_up(f"the encoding {given!r}")
    return name


def _is_big(flow: Flow, byteorder: Value) -> bool:
    order = read_option(flow, byteorder, "a byte order")
    if order not in ("big", "little"):
        flow.give_up("an unknown byte order", Cause.UNUSUAL)
    return order == "big"


def _read_flag(flow: Flow, flag: Value) -> bool:
    constant = strings.read_plain(flag)
    if constant is strings.VARYING:
        flow.give_up("`signed` that is not a constant")
    return bool(constant)
