"""The steps of `coding_library.py` that move bits and replace bytes. They work on whole words, without a loop."""

from itertools import groupby

from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.text import coding_library, strings, words
from zlb.kernels.functions.compiler.text.strings import build, calculate, measure, open_text, read_row
from zlb.kernels.functions.compiler.values import Value, make_int, mask_codes


@translates(coding_library.regroup)
def regroup(flow: Flow, data: Value, old: Value, new: Value, /) -> Value:
    data = open_text(flow, data, bytes)
    old_bits, new_bits = old.bounds.lo, new.bounds.lo
    groups = words.list_bytes(flow, read_row(data), data.text.hi)
    codes = []
    for first in range(0, len(groups) * old_bits, new_bits):
        end, parts = first + new_bits, []
        for at in range(first // old_bits, min(len(groups), (end - 1) // old_bits + 1)):
            shift = end - (at + 1) * old_bits
            parts.append(words.compute(flow, "shl" if shift > 0 else "lshr", groups[at], abs(shift)))
        codes.append(words.compute(flow, "and", words.combine(flow, "or", parts), 2**new_bits - 1))
    bits = calculate(flow, "mul", measure(flow, data), old)
    length = calculate(flow, "floordiv", calculate(flow, "add", bits, make_int(new_bits - 1)), new)
    return build(flow, bytes, length, words.pack(flow, codes), mask_codes(range(2**new_bits)))


@translates(coding_library.substitute)
def substitute(flow: Flow, data: Value, old: Value, new: Value, /) -> Value:
    """Consecutive codes that move by the same distance are replaced together."""
    data = open_text(flow, data, bytes)
    before, after = strings.read_plain(old), strings.read_plain(new)
    if type(after) is not bytes or len(after) != len(before):
        flow.give_up("base64 with these further characters")
    table = bytes.maketrans(before, after)
    row = list(read_row(data))
    for distance, run in groupby(range(128), lambda code: table[code] - code):
        codes = list(run)
        for at, word in enumerate(read_row(data) if distance else ()):
            ones = words.compute(flow, "lshr", words.flag_range(flow, word, codes[0], codes[-1]), 7)
            row[at] = words.chain(flow, ones, ("mul", distance & words.ONES), ("add", row[at]))
    possible = mask_codes(table[code] for code in range(256) if data.text.codes >> code & 1)
    length = measure(flow, data)
    return build(flow, bytes, length, words.cut(flow, row, length), possible)


@translates(coding_library.spread)
def spread(flow: Flow, data: Value, /) -> Value:
    data = open_text(flow, data, bytes)
    codes = words.list_bytes(flow, read_row(data), data.text.hi)
    row = words.pack(flow, [half for code in codes for half in (code, "0")])
    length = calculate(flow, "mul", measure(flow, data), make_int(2))
    return build(flow, bytes, length, row, data.text.codes | 1)
