"""The bytearrays that a kernel makes. Each is an object whose one field is its bytes, which `open_text` reads.

Most of their operations are in `library.py`.
"""

from zlb.kernels.functions.compiler import fields
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.text import library, scans, strings, words
from zlb.kernels.functions.compiler.values import ANY_BYTE, TEXT_MAX, Known, Value, make_text

SELECTED_BYTES_MAX = 256
"""A store at a varying index touches each word."""


@translates(library.new_bytearray)
def create(flow: Flow, data: Value, /) -> Value:
    flow.require_text()
    array = fields.create(flow, bytearray)
    write(flow, array, data)
    return array


@translates(library.read_bytearray)
def read(flow: Flow, value: Value, /) -> Value:
    if isinstance(value.type, Known) and value.type.kind is bytearray and len(value.constant) <= TEXT_MAX:
        return make_text(bytes(value.constant))
    return strings.open_text(flow, value) if strings.is_bytearray(value) else value


@translates(library.write_bytearray)
def write(flow: Flow, array: Value, data: Value, /) -> Value:
    if not strings.is_bytearray(array):
        flow.give_up(f"this change of a {array.type.kind.__name__}")
    return fields.write(flow, array, strings.BYTEARRAY_FIELD, strings.open_text(flow, data, bytes))


def set_byte(flow: Flow, array: Value, index: Value, number: Value) -> Value:
    """The index is within the array."""
    data, place = read(flow, array), words.narrow(flow, index)
    if not place.isdigit() and data.text.hi > SELECTED_BYTES_MAX:
        flow.give_up("a change of such a long bytearray")
    (code,) = strings.read_row(scans.make_letter(bytes, flow, number))
    bits = words.chain(flow, place, ("and", 3), ("shl", 3))
    kept = words.chain(flow, 255, ("shl", bits), ("xor", words.ONES))
    shifted, chosen = words.compute(flow, "shl", code, bits), words.compute(flow, "lshr", place, 2)
    row = []
    for at, word in enumerate(strings.read_row(data)):
        changed = words.chain(flow, word, ("and", kept), ("or", shifted))
        row.append(words.pick(flow, words.test(flow, "eq", chosen, at), changed, word))
    return write(flow, array, strings.build(flow, bytes, strings.measure(flow, data), row, ANY_BYTE))
