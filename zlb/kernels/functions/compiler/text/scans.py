"""Searches in a text, and classes of characters. Each compares all places at once, without a loop."""

from collections.abc import Iterator
from functools import partial

from zlb.kernels.functions.compiler import integers, numbers
from zlb.kernels.functions.compiler.code import FALSE, Cause
from zlb.kernels.functions.compiler.constants import lift
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.integers import ONE, ZERO
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.text import library, strings, words
from zlb.kernels.functions.compiler.text.strings import build, calculate, measure, open_text, read_row
from zlb.kernels.functions.compiler.values import (
    ASCII,
    Known,
    Record,
    Value,
    make_int,
    make_text,
    mark_latin,
    mask_codes,
    split_record,
)

LOWER, UPPER = mask_codes(range(97, 123)), mask_codes(range(65, 91))
LATIN_UPPER = mask_codes(code for code in range(128, 256) if chr(code).lower() != chr(code))
CASE_BIT = 32


def find_codes(kind: type, method: str) -> int:
    """Return the codes below 256 for which a method such as `isdigit` is true."""
    letters = (chr(code) if kind is str else bytes([code]) for code in range(256))
    return mask_codes(code for code, letter in enumerate(letters) if getattr(letter, method)())


def count_codes(flow: Flow, text: Value, wanted: int) -> Value:
    """Return how many bytes are among `wanted`. Those include neither 0, nor both 127 and 128."""
    possible = text.text.byte_codes
    if possible & ~wanted == 0:
        return measure(flow, text)
    ranges, row, totals = list(_list_ranges(wanted, possible)), read_row(text), []
    for first in range(0, len(row), 63):  # so that the sum fits a byte
        flags = [
            words.combine(flow, "or", (_flag_range(flow, word, *one) for one in ranges))
            for word in row[first : first + 63]
        ]
        ones = words.combine(flow, "add", (words.compute(flow, "lshr", one, 7) for one in flags))
        totals.append(words.chain(flow, ones, ("mul", words.EACH), ("lshr", 24)))
    return words.widen(flow, words.combine(flow, "add", totals), 0, text.text.hi)


def are_all_among(flow: Flow, text: Value, wanted: int) -> str:
    """Return the condition that a text is not empty, and has only those bytes."""
    length = measure(flow, text)
    is_filled = integers.compare(flow, "gt", length, ZERO)
    if text.text.byte_codes & ~wanted == 0:
        return is_filled
    return flow.both(is_filled, integers.compare(flow, "eq", count_codes(flow, text, wanted), length))


def test_class(method: str, flow: Flow, text: Value, /) -> Value:
    """Return the result of `isdigit` or the like."""
    text = open_text(flow, text, allows_latin=True)
    return integers.make_bool(flow, are_all_among(flow, text, find_codes(text.type.kind, method)))


def test_printable(flow: Flow, text: Value, /) -> Value:
    """Unlike the other classes, this includes the empty string."""
    text = open_text(flow, text, allows_latin=True)
    count = count_codes(flow, text, find_codes(str, "isprintable"))
    return numbers.compare(flow, "eq", count, measure(flow, text))


def test_ascii(flow: Flow, text: Value, /) -> Value:
    text = open_text(flow, text, allows_utf8=True, allows_latin=True)
    return integers.make_bool(flow, flow.negate(strings.has_high_byte(flow, text)))


def test_case(own: int, other: int, flow: Flow, text: Value, /) -> Value:
    """Return the result of `islower` or `isupper`."""
    text = open_text(flow, text)
    has_own, has_other = (numbers.test(flow, count_codes(flow, text, one)) for one in (own, other))
    return integers.make_bool(flow, flow.both(has_own, flow.negate(has_other)))


def change_case(changed: int, flow: Flow, text: Value, /) -> Value:
    """Give the letters among `changed` the other case."""
    # The capitals of ß, µ and ÿ are not in Latin-1.
    text = open_text(flow, text, allows_latin=changed == UPPER)
    row, found = list(read_row(text)), text.text.codes & changed
    high = LATIN_UPPER if text.text.is_latin else 0
    for first, last in _list_ranges(changed | high, text.text.byte_codes):
        flags = [_flag_range(flow, word, first, last) for word in read_row(text)]
        row = [
            words.chain(flow, one, ("lshr", 2), ("xor", word)) for one, word in zip(flags, row, strict=True)
        ]
    codes = text.text.codes & ~changed | (found & LOWER) >> CASE_BIT | (found & UPPER) << CASE_BIT
    return build(flow, text.type.kind, measure(flow, text), row, codes)


def has_affix(is_prefix: bool, flow: Flow, text: Value, affix: Value, /) -> Value:
    """Return the result of `startswith` or `endswith`."""
    choices = [affix]
    if isinstance(affix.type, Known) and affix.type.kind is tuple:
        choices = [lift(flow, one) for one in affix.constant]
    elif isinstance(affix.type, Record) and affix.type.kind is tuple:
        choices = split_record(affix)
    found = [flow.dispatch(partial(_has_affix, is_prefix, flow, text), one) for one in choices]
    return integers.make_bool(flow, flow.any(*(numbers.test(flow, one) for one in found)))


def contains(flow: Flow, text: Value, part: Value) -> Value:
    text, part = _open_pair(flow, text, part)
    if letters := _read_letters(part):
        return integers.make_bool(flow, numbers.test(flow, count_codes(flow, text, letters)))
    return integers.make_bool(flow, flow.any(*_list_matches(flow, text, part)))


def count(flow: Flow, text: Value, part: Value, /) -> Value:
    """Occurrences do not overlap."""
    text, part = _open_pair(flow, text, part)
    if letters := _read_letters(part):
        return count_codes(flow, text, letters)
    total, free, size = "0", "0", words.narrow(flow, measure(flow, part))
    for at, is_match in enumerate(_list_matches(flow, text, part)):
        if part.text.hi > 1:
            is_match = flow.both(is_match, words.test(flow, "ule", free, at))
            free = words.pick(flow, is_match, words.compute(flow, "add", size, at), free)
        total = words.compute(flow, "add", total, words.pick(flow, is_match, 1, 0))
    return words.widen(flow, total, 0, text.text.hi + 1)


def find(is_first: bool, flow: Flow, text: Value, part: Value, start: Value = ZERO, /) -> Value:
    """Return the result of `find` or `rfind`."""
    text, part = _open_pair(flow, text, part)
    length = measure(flow, text)
    first = words.narrow(flow, strings.locate(flow, start, length))
    is_inside = integers.compare(flow, "le", numbers.read_index(flow, start), length)
    places, after = list(enumerate(_list_matches(flow, text, part))), "0"
    for at, is_match in reversed(places) if is_first else places:
        after = words.pick(flow, flow.both(is_match, words.test(flow, "ule", first, at)), at + 1, after)
    after = words.pick(flow, is_inside, after, 0)
    return calculate(flow, "sub", words.widen(flow, after, 0, len(places)), ONE)


def find_present(is_first: bool, flow: Flow, text: Value, part: Value, start: Value = ZERO, /) -> Value:
    """Return the result of `index` or `rindex`."""
    place = find(is_first, flow, text, part, start)
    return integers.require(flow, place, 0, max(0, place.bounds.hi), "a part that is not found")


def make_letter(kind: type, flow: Flow, number: Value, /) -> Value:
    """Return `chr(number)`, or `bytes([number])`."""
    code = integers.demand(flow, numbers.read_index(flow, number))
    if kind is str:
        flow.give_up_if(
            integers.compare(flow, "gt", code, make_int(255)), "chr() beyond 255", Cause.UNSUPPORTED
        )
    code = integers.require(flow, code, 0, 255, "a code out of range")
    codes = mask_codes(range(code.bounds.lo, code.bounds.hi + 1))
    return build(flow, kind, ONE, [words.narrow(flow, code)], mark_latin(codes) if kind is str else codes)


def read_code(flow: Flow, letter: Value, /) -> Value:
    """Return `ord(letter)`."""
    letter = open_text(flow, letter, allows_latin=True)
    flow.give_up_if(integers.compare(flow, "ne", measure(flow, letter), ONE), "ord() of several characters")
    return strings.widen_code(flow, letter.parts[0], letter.text.byte_codes)


def _has_affix(is_prefix: bool, flow: Flow, text: Value, affix: Value) -> Value:
    text = open_text(flow, text, allows_latin=True)
    affix = open_text(flow, affix, text.type.kind, allows_latin=True)
    length = measure(flow, text)
    size = calculate(flow, "min", length, measure(flow, affix))
    first = ZERO if is_prefix else calculate(flow, "max", ZERO, calculate(flow, "sub", length, size))
    return strings.compare(flow, "eq", strings.extract(flow, text, first, size), affix)


def _open_pair(flow: Flow, text: Value, part: Value) -> tuple[Value, Value]:
    text = open_text(flow, text, allows_latin=True)
    if text.type.kind is bytes and part.type.kind is int:
        part = make_letter(bytes, flow, part)
    return text, open_text(flow, part, text.type.kind, allows_latin=True)


def _read_letters(part: Value) -> int:
    """Return the codes of a part that is one known character which `count_codes` can count; else 0."""
    codes = part.text.codes
    is_known = part.text.lo == part.text.hi == 1 and codes.bit_count() == 1
    return codes if is_known and 1 < codes <= ASCII else 0


def _list_matches(flow: Flow, text: Value, part: Value) -> list[str]:
    """Return for each place the condition that the part begins there."""
    flow.require_text()
    size, length, matches = measure(flow, part), measure(flow, text), []
    may_match_padding = part.text.codes & 1 or part.text.lo == 0
    for at in range(text.text.hi - part.text.lo + 1):
        window = words.cut(flow, words.move(flow, read_row(text), make_int(at), -1, part.text.hi), size)
        is_match = strings.are_rows_equal(flow, window, read_row(part))
        if may_match_padding and is_match != FALSE:
            end = calculate(flow, "add", size, make_int(at))
            is_match = flow.both(is_match, integers.compare(flow, "le", end, length))
        matches.append(is_match)
    return matches


def _flag_range(flow: Flow, word: str, first: int, last: int) -> str:
    """Like `words.flag_range`, also for a range that lies wholly beyond ASCII."""
    if first < 128:
        return words.flag_range(flow, word, first, last)
    return words.flag_range(
        flow, words.compute(flow, "xor", word, 0x80 * words.EACH), first - 128, last - 128
    )


def _list_ranges(wanted: int, possible: int) -> Iterator[tuple[int, int]]:
    """Return the first and the last code of each run of `wanted` that may occur."""
    while wanted:
        lowest = wanted & -wanted
        run = wanted & ~(wanted + lowest)
        wanted ^= run
        if run & possible:
            yield lowest.bit_length() - 1, run.bit_length() - 1


@translates(library.list_spaces)
def list_spaces(flow: Flow, text: Value, /) -> Value:
    """Return the characters that `strip` removes by default."""
    open_text(flow, text)  # Latin-1 has further ones
    codes = find_codes(text.type.kind, "isspace")
    spaces = bytes(code for code in range(128) if codes >> code & 1)
    return make_text(spaces.decode() if text.type.kind is str else spaces)
