"""Integers as digits, and back. Each word has four digits, which are converted together."""

from collections.abc import Sequence
from functools import partial

from zlb.kernels.functions.compiler import division, integers, numbers
from zlb.kernels.functions.compiler.code import Cause
from zlb.kernels.functions.compiler.flow import DECIMAL_ROW, Flow
from zlb.kernels.functions.compiler.integers import ONE, WIDTH_MAX, ZERO
from zlb.kernels.functions.compiler.text import scans, strings, words
from zlb.kernels.functions.compiler.text.strings import build, calculate, read_row
from zlb.kernels.functions.compiler.text.words import EACH, chain, compute
from zlb.kernels.functions.compiler.values import (
    NONE,
    Int,
    Value,
    make_int,
    make_text,
    mask_codes,
    read_constant,
)

DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"
BASES = {"d": 10, "b": 2, "o": 8, "x": 16, "X": 16}
"""By the type in a format specification."""


def spell_natural(flow: Flow, number: Value, code: str, width: int = 1) -> Value:
    """Return the digits of an integer that is neither cut nor negative, with zeros up to `width`."""
    flow.require_text()
    is_in_rows = flow.findings.plan.target.runs_threads and number.parts == ("%n",)
    if is_in_rows and code == "d" and number.bounds.lo >= DECIMAL_ROW:
        return _spell_row(flow, number.bounds, width)
    least, most = (max(width, len(format(bound, code))) for bound in (number.bounds.lo, number.bounds.hi))
    groups = _split_decimal(flow, number) if code == "d" else _split_binary(flow, number, BASES[code])
    groups = words.fit(groups, most)
    length = make_int(least)
    if least < most:
        flow.counts_digits = True
        length = words.widen(flow, compute(flow, "umax", _count_digits(flow, groups), least), least, most)
    row = [spell_group(flow, group, code) for group in reversed(groups)]
    slack = calculate(flow, "sub", make_int(4 * len(row)), length)
    return build(flow, str, length, words.move(flow, row, slack, -1, most), list_codes(code))


def spell_group(flow: Flow, group: str, code: str) -> str:
    """Return four digits, one in each byte, as ASCII."""
    if BASES[code] == 16:
        letters = chain(flow, group, ("add", 6 * EACH), ("lshr", 4), ("and", EACH))
        gap = ord("a" if code == "x" else "A") - ord("9") - 1
        group = chain(flow, letters, ("mul", gap), ("add", group))
    return compute(flow, "add", group, ord("0") * EACH)


def list_codes(code: str) -> int:
    return mask_codes(ord(format(digit, code)) for digit in range(BASES[code]))


def split_nibbles(flow: Flow, pair: str) -> str:
    """Return the four hexadecimal digits of two bytes, one in each byte."""
    apart = chain(flow, pair, ("shl", 8), ("or", pair), ("and", 0x00FF00FF))
    return chain(flow, apart, ("lshr", 4), ("or", compute(flow, "shl", apart, 8)), ("and", 15 * EACH))


def parse(flow: Flow, text: Value, base: Value) -> Value:
    """Return `int(text, base)`. Spaces, underscores, prefixes and a plus are left to Python."""
    radix = read_constant(numbers.read_index(flow, base))
    if not isinstance(radix, int) or not 2 <= radix <= len(DIGITS):
        flow.give_up("int() with this base")
    text = strings.open_text(flow, text)
    if not text.text.codes >> ord("-") & 1:
        return _parse_natural(flow, text, radix)
    is_negative = words.test(flow, "eq", compute(flow, "and", text.parts[0], 255), ord("-"))

    def drop_sign() -> Value:
        return strings.take_slice(flow, text, ONE, NONE, NONE)

    size = _parse_natural(flow, flow.choose(is_negative, drop_sign, lambda: text), radix)
    return flow.choose(is_negative, partial(integers.negate, flow, size), lambda: size)


def read_pairs(flow: Flow, text: Value, radix: int) -> list[str]:
    """Return for each word of digits the values of its two pairs, one in each half."""
    valid = mask_codes((DIGITS[:radix] + DIGITS[:radix].upper()).encode())
    is_wrong = flow.negate(scans.are_all_among(flow, text, valid))
    flow.give_up_if(is_wrong, "a conversion of anything but digits", Cause.UNSUPPORTED)
    size = 4 * text.text.words
    padded = strings.pad(">", flow, text, make_int(size), make_text("0" if text.type.kind is str else b"0"))
    pairs = []
    for word in read_row(padded):
        if radix > 10:  # "0" ends in 16, and "a" in 1
            letters = chain(flow, word, ("lshr", 6), ("and", EACH), ("mul", 25))
            values = chain(flow, word, ("and", 31 * EACH), ("add", letters), ("sub", 16 * EACH))
        else:
            values = compute(flow, "and", word, 15 * EACH)
        second = chain(flow, values, ("lshr", 8), ("and", 0x00FF00FF))
        pairs.append(chain(flow, values, ("and", 0x00FF00FF), ("mul", radix), ("add", second)))
    return pairs


def assemble(flow: Flow, groups: Sequence[str], group_bits: int, bits: int) -> Value:
    """Return the natural number of at most `bits` bits that consists of these words, the lowest first."""
    if bits > WIDTH_MAX:
        flow.give_up(f"integers of more than {WIDTH_MAX} bits")
    if all(map(str.isdigit, groups)):
        return make_int(sum(int(group) << group_bits * at for at, group in enumerate(groups)))
    result, total = Int(0, 2**bits - 1), "0"
    kind = f"i{result.width}"
    for at, group in enumerate(groups):
        wide = flow.emit(f"zext i32 {group} to {kind}")
        placed = flow.emit(f"shl {kind} {wide}, {group_bits * at}")
        total = flow.emit(f"or {kind} {total}, {placed}")
    return Value(result, (total,))


def _parse_natural(flow: Flow, text: Value, radix: int) -> Value:
    size = text.text.hi
    if text.text.lo == size == 1 and text.text.codes & ~mask_codes(DIGITS[: min(radix, 10)].encode()) == 0:
        return words.widen(flow, compute(flow, "and", text.parts[0], 15), 0, min(radix, 10) - 1)
    groups = [
        chain(flow, pair, ("and", 0xFFFF), ("mul", radix**2), ("add", compute(flow, "lshr", pair, 16)))
        for pair in read_pairs(flow, text, radix)
    ]
    if (exponent := integers.find_exponent(make_int(radix))) is not None:
        return assemble(flow, groups[::-1], 4 * exponent, size * exponent)
    total = words.widen(flow, groups[0], 0, radix ** (size % 4 or 4) - 1)
    for group in groups[1:]:
        total = numbers.compute(flow, "mul", total, make_int(radix**4))
        total = numbers.compute(flow, "add", total, words.widen(flow, group, 0, radix**4 - 1))
    return total


def _spell_row(flow: Flow, bounds: Int, width: int) -> Value:
    """Return the digits of n, of which only the last three vary within a GPU's thread. See `threads.py`."""
    flow.row_size = DECIMAL_ROW
    high = Value(Int(bounds.lo // DECIMAL_ROW, bounds.hi // DECIMAL_ROW), ("%n.high",))
    hundreds = chain(flow, "%n.low", ("mul", 41), ("lshr", 12))
    tens = chain(flow, "%n.low", ("mul", 205), ("lshr", 11))
    # Each byte gets its quotient, less ten times the one before it.
    factors = (hundreds, 1 - (10 << 8)), (tens, (1 << 8) - (10 << 16)), ("%n.low", 1 << 16)
    terms = [compute(flow, "mul", quotient, factor & words.ONES) for quotient, factor in factors]
    word = words.combine(flow, "add", [*terms, int.from_bytes(b"000")])
    flow.call("llvm.assume", "void", ("i1", words.test(flow, "ult", word, 1 << 24)))
    flow.byte_sources.note_length(word, 3)
    low = build(flow, str, make_int(3), [word], list_codes("d"))
    return strings.concatenate(flow, spell_natural(flow, high, "d", max(width - 3, 1)), low)


def _split_decimal(flow: Flow, number: Value) -> list[str]:
    """Return words of four digits, the lowest word first."""
    groups: list[str] = []
    while number.bounds.hi:
        if number.bounds.hi < 100:
            return [*groups, _spread_pair(flow, words.narrow(flow, number))]
        eight, is_short = words.narrow(flow, number), number.bounds.hi < 10**4
        if number.bounds.hi < 10**8:
            number = ZERO
        else:
            number = division.floor_divide(flow, number, make_int(10**8))
            eight = compute(flow, "sub", eight, compute(flow, "mul", words.narrow(flow, number), 10**8))
        high = "0" if is_short else compute(flow, "udiv", eight, 10**4)
        low = compute(flow, "sub", eight, compute(flow, "mul", high, 10**4))
        groups += [_spread_decimal(flow, low), _spread_decimal(flow, high)]
    return groups


def _spread_decimal(flow: Flow, group: str) -> str:
    """Return the digits of a number below 10,000. It divides by 100 and by 10 with reciprocals."""
    group = compute(flow, "and", group, 0x3FFF)  # this lets LLVM multiply with 16 bits
    high = chain(flow, group, ("mul", 5243), ("lshr", 19))
    pairs = chain(flow, group, ("sub", compute(flow, "mul", high, 100)), ("shl", 16), ("or", high))
    tens = chain(flow, pairs, ("mul", 103), ("lshr", 10), ("and", 0x000F000F))
    return chain(flow, pairs, ("shl", 8), ("sub", compute(flow, "mul", tens, 10 * 256 - 1)))


def _spread_pair(flow: Flow, pair: str) -> str:
    """Like `_spread_decimal`, for a number below 100."""
    tens = chain(flow, pair, ("and", 127), ("mul", 103), ("lshr", 10))
    return chain(flow, pair, ("shl", 8), ("sub", compute(flow, "mul", tens, 10 * 256 - 1)), ("shl", 16))


def _split_binary(flow: Flow, number: Value, base: int) -> list[str]:
    """Like `_split_decimal`, for a power of two."""
    bits, groups = base.bit_length() - 1, []
    for at in range(0, number.bounds.hi.bit_length(), 4 * bits):
        word = words.narrow(flow, number, at)
        if base == 2:
            groups.append(chain(flow, word, ("and", 15), ("mul", 0x08040201), ("lshr", 3), ("and", EACH)))
        else:
            digits = [chain(flow, word, ("lshr", bits * place), ("and", base - 1)) for place in (3, 2, 1, 0)]
            groups += words.pack(flow, digits)
    return groups


def _count_digits(flow: Flow, groups: Sequence[str]) -> str:
    """Return the number of digits without leading zeros; 1 for 0."""
    top, count = groups[0], "4"
    for at, group in enumerate(groups[1:], 2):
        is_used = words.test(flow, "ne", group, 0)
        top, count = words.pick(flow, is_used, group, top), words.pick(flow, is_used, 4 * at, count)
    for mask in 0xFF, 0xFFFF, 0xFFFFFF:
        is_zero = words.test(flow, "eq", compute(flow, "and", top, mask), 0)
        count = compute(flow, "sub", count, words.pick(flow, is_zero, 1, 0))
    return count
