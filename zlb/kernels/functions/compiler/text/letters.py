"""`sorted` of a string, and sets of characters or small integers. Neither needs memory or a loop."""

from collections.abc import Iterator

from zlb.kernels.functions.compiler import integers, memory, numbers
from zlb.kernels.functions.compiler import library as general
from zlb.kernels.functions.compiler.code import TRUE
from zlb.kernels.functions.compiler.constants import lift
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.integers import ONE, ZERO
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.text import library, listed_sets, scans, strings, words
from zlb.kernels.functions.compiler.text.words import compute
from zlb.kernels.functions.compiler.values import Int, Known, Letters, SmallSet, Value, make_int, make_text

MEMBERS = 128
"""Of each kind."""
EMPTY_SET = Value(SmallSet(), ("0",) * 8)
SET_OPERATORS = {"and_": "and", "or_": "or", "xor": "xor"}
OTHER_MEMBER = "a set of anything but ASCII characters and integers below 128"


@translates(general.sort_letters)
def sort_letters(flow: Flow, text: Value, reverse: Value, /) -> Value:
    text = strings.open_text(flow, text, str)
    flow.require_text()
    length = strings.measure(flow, text)
    codes = words.list_bytes(flow, strings.read_row(text), text.text.hi)
    for at in range(text.text.lo, text.text.hi):  # 256 sorts last, and then becomes 0
        codes[at] = words.pick(flow, words.test(flow, "ugt", text.parts[-1], at), codes[at], 256)
    for first, second in _list_comparators(len(codes)):
        pair = codes[first], codes[second]
        codes[first], codes[second] = compute(flow, "umin", *pair), compute(flow, "umax", *pair)
    row = words.pack(flow, [compute(flow, "and", code, 255) for code in codes])
    ordered = strings.build(flow, str, length, row, text.text.codes)
    is_reversed = numbers.test(flow, numbers.read_index(flow, reverse))
    ordered = flow.choose(is_reversed, lambda: strings.reverse(flow, ordered), lambda: ordered)
    return Value(Letters(ordered.text), ordered.parts)


def read_letters(value: Value) -> Value | None:
    """Return a list of characters as a string, if it is `Letters` or a constant."""
    if isinstance(value.type, Letters):
        return Value(value.type.text, value.parts)
    items = strings.read_plain(value)
    if type(items) is list and all(map(_is_letter, items)):
        return make_text("".join(items))
    return None


def _is_letter(item: object) -> bool:
    return type(item) is str and len(item) == 1 and item.isascii()


def is_made_set(value: Value) -> bool:
    return isinstance(value.type, SmallSet) or listed_sets.is_listed(value)


@translates(library.open_set)
def open_set(flow: Flow, value: Value, /) -> Value:
    """Return a set that the kernel has made, or a global one, as a `SmallSet`."""
    if isinstance(value.type, SmallSet):
        return value
    if listed_sets.is_listed(value):
        return flow.inline(library.make_small_set, listed_sets.list_members(flow, value))
    if not isinstance(value.type, Known) or value.type.kind not in (set, frozenset):
        flow.give_up(f"a {value.type.kind.__name__} as a set")
    members = EMPTY_SET
    for member in value.constant:
        members = add_member(flow, members, lift(flow, member))
    return members


@translates(library.make_empty_set)
def make_empty_set(flow: Flow, /) -> Value:
    return EMPTY_SET


@translates(library.add_member)
def add_member(flow: Flow, members: Value, member: Value, /) -> Value:
    """Return a new set."""
    code, first = _number_member(flow, member)
    is_outside = flow.any(
        integers.compare(flow, "lt", code, ZERO), integers.compare(flow, "ge", code, make_int(MEMBERS))
    )
    listed_sets.outgrow_if(flow, is_outside, OTHER_MEMBER)
    code = integers.assume(flow, code, 0, MEMBERS - 1)
    number, row = words.narrow(flow, code), list(members.parts)
    bit = compute(flow, "shl", 1, compute(flow, "and", number, 31))
    places = range(code.bounds.lo // 32, code.bounds.hi // 32 + 1)
    for at in places:
        is_here = TRUE if len(places) == 1 else words.test(flow, "eq", compute(flow, "lshr", number, 5), at)
        row[first + at] = compute(flow, "or", row[first + at], words.pick(flow, is_here, bit, 0))
    return Value(SmallSet(), tuple(row))


def measure_set(flow: Flow, members: Value) -> Value:
    if listed_sets.is_listed(members):
        return memory.measure_list(flow, listed_sets.list_members(flow, members))
    counts = [
        int(word).bit_count() if word.isdigit() else words.call(flow, "ctpop", word) for word in members.parts
    ]
    return words.widen(flow, words.combine(flow, "add", counts), 0, 2 * MEMBERS)


def contains(flow: Flow, members: Value, member: Value) -> Value:
    if listed_sets.is_listed(members):
        return flow.inline(library.has_member, members, member)
    return compare_sets(flow, "le", add_member(flow, EMPTY_SET, member), members)


def combine_sets(flow: Flow, name: str, a: Value, b: Value) -> Value:
    """Return the result of an operator. It has the class of its first operand."""
    if a.type.kind is not set or name not in (*SET_OPERATORS, "sub"):
        flow.give_up("this operator on sets")
    x, y = open_set(flow, a).parts, open_set(flow, b).parts
    if name == "sub":
        name, y = "and_", tuple(compute(flow, "xor", word, words.ONES) for word in y)
    return Value(
        SmallSet(), tuple(compute(flow, SET_OPERATORS[name], *pair) for pair in zip(x, y, strict=True))
    )


def compare_sets(flow: Flow, name: str, a: Value, b: Value) -> Value:
    a, b = open_set(flow, a), open_set(flow, b)
    is_equal = strings.are_rows_equal(flow, a.parts, b.parts)
    if name in ("eq", "ne"):
        return integers.make_bool(flow, is_equal if name == "eq" else flow.negate(is_equal))
    rest = combine_sets(flow, "sub", a, b) if name in ("lt", "le") else combine_sets(flow, "sub", b, a)
    is_subset = strings.are_rows_equal(flow, rest.parts, EMPTY_SET.parts)
    return integers.make_bool(
        flow, is_subset if name in ("le", "ge") else flow.both(is_subset, flow.negate(is_equal))
    )


def _number_member(flow: Flow, member: Value) -> tuple[Value, int]:
    """Return a member's code, and the first word of its kind."""
    if isinstance(member.type, Int):
        return integers.demand(flow, numbers.convert(flow, int, member)), 0
    if member.type.kind is not str:
        listed_sets.outgrow_if(flow, TRUE, OTHER_MEMBER)
    letter = strings.open_text(flow, member)
    listed_sets.outgrow_if(
        flow, integers.compare(flow, "ne", strings.measure(flow, letter), ONE), OTHER_MEMBER
    )
    return scans.read_code(flow, letter), MEMBERS // 32


def _list_comparators(size: int) -> Iterator[tuple[int, int]]:
    """Return a sorting network: Batcher's merge exchange, with the letters of Knuth's algorithm 5.2.2 M."""
    top = p = 1 << max(0, (size - 1).bit_length() - 1)
    while p:
        q, r, d = top, 0, p
        while d:
            yield from ((i, i + d) for i in range(size - d) if i & p == r)
            q, r, d = q // 2, p, q - p
        p //= 2
