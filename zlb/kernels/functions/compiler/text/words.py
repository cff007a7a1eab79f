"""Rows of bytes, four to a 32-bit word, with the first byte lowest. A word is an SSA register or a decimal literal.

Nothing here branches or touches memory. Operations on literals are folded, so a constant prefix emits no code.
"""

import operator
from collections import Counter
from collections.abc import Callable, Iterable, Sequence

from zlb.kernels.functions.compiler.code import FALSE, TRUE
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.values import Int, Value, make_int

Word = str | int
ONES = 2**32 - 1
EACH = 0x01010101
"""Times a byte, this is a word that has it four times."""
FOLDS: dict[str, Callable[[int, int], int]] = {
    "add": operator.add,
    "sub": operator.sub,
    "mul": operator.mul,
    "udiv": operator.floordiv,
    "and": operator.and_,
    "or": operator.or_,
    "xor": operator.xor,
    "shl": operator.lshift,
    "lshr": operator.rshift,
    "umin": min,
    "umax": max,
    "usub.sat": lambda a, b: max(0, a - b),
}
HEX_DIGITS = b"0123456789abcdef"
INTRINSICS = ("umin", "umax", "usub.sat")


def compute(flow: Flow, opcode: str, first: Word, second: Word) -> str:
    """Return the result of one of `FOLDS`."""
    a, b = str(first), str(second)
    if a.isdigit() and b.isdigit():
        return str(FOLDS[opcode](int(a), int(b)) & ONES)
    if opcode in INTRINSICS:
        return call(flow, opcode, a, b)
    if opcode in ("and", "mul") and "0" in (a, b):
        return "0"
    if b == "0" or (opcode, b) == ("and", str(ONES)):
        return a
    if a == "0" and opcode != "sub":
        return b if opcode in ("add", "or", "xor") else "0"
    result = flow.emit(f"{opcode} i32 {a}, {b}")
    flow.byte_sources.note_operation(result, opcode, a, b)
    return result


def gather(flow: Flow, word: str) -> str:
    """Return the same word, made directly from those in which its bytes were first computed.

    Only a GPU gains from that.
    """
    if not flow.findings.plan.target.runs_threads:
        return word
    constant = 0
    masks = Counter[tuple[str, int]]()
    """By the word that bytes come from, and the bits by which they move up."""
    for index, source in enumerate(flow.byte_sources.list_sources(word)):
        if isinstance(source, int):
            constant |= source << 8 * index
        else:
            masks[source.word, 8 * (index - source.place)] |= 255 << 8 * index
    parts = [
        chain(flow, origin, ("shl" if shift > 0 else "lshr", abs(shift)), ("and", mask))
        for (origin, shift), mask in masks.items()
    ]
    return combine(flow, "or", [constant, *parts])


def find_difference(flow: Flow, first: str, second: str) -> str:
    """Return a word that is 0 only if the two are equal."""
    word, constant = (second, first) if first.isdigit() else (first, second)
    known = flow.byte_sources
    if not constant.isdigit():
        return compute(flow, "xor", first, second)
    masks, wanted = Counter[str](), Counter[str]()
    for source, code in zip(known.list_sources(word), int(constant).to_bytes(4, "little"), strict=True):
        if source == code:
            continue
        nibble = known.nibbles.get(source)
        if nibble is None or code not in HEX_DIGITS or masks[nibble.word] >> nibble.shift & 15:
            return compute(flow, "xor", first, second)
        masks[nibble.word] |= 15 << nibble.shift
        wanted[nibble.word] |= HEX_DIGITS.index(code) << nibble.shift
    differences = (chain(flow, one, ("xor", wanted[one]), ("and", mask)) for one, mask in masks.items())
    return combine(flow, "or", differences)


def chain(flow: Flow, word: Word, *steps: tuple[str, Word]) -> str:
    """Apply operations to a word, one after the other. Each step is an opcode and the second operand."""
    for opcode, operand in steps:
        word = compute(flow, opcode, word, operand)
    return str(word)


def combine(flow: Flow, opcode: str, words: Iterable[Word]) -> str:
    """Return the "add" or "or" of any number of words."""
    return chain(flow, 0, *((opcode, word) for word in words))


def test(flow: Flow, predicate: str, a: Word, b: Word) -> str:
    """Return the condition of an unsigned `icmp`."""
    if str(a).isdigit() and str(b).isdigit():
        return TRUE if getattr(operator, predicate.removeprefix("u"))(int(a), int(b)) else FALSE
    return flow.emit(f"icmp {predicate} i32 {a}, {b}")


def pick(flow: Flow, condition: str, a: Word, b: Word) -> str:
    return str(a) if str(a) == str(b) else flow.select(condition, "i32", str(a), str(b))


def call(flow: Flow, name: str, *operands: Word) -> str:
    return flow.call(f"llvm.{name}.i32", "i32", *(("i32", str(one)) for one in operands))


def swap(flow: Flow, word: str) -> str:
    """Reverse the bytes of a word."""
    if word.isdigit():
        return str(int.from_bytes(int(word).to_bytes(4, "little"), "big"))
    return call(flow, "bswap", word)


def narrow(flow: Flow, integer: Value, at: int = 0) -> str:
    """Return 32 bits of an integer that is not cut, from bit `at`."""
    bounds, bits = integer.bounds, integer.parts[0]
    if bounds.lo >> at == bounds.hi >> at:
        return str(bounds.lo >> at & ONES)
    if at:
        opcode = "ashr" if bounds.lo < 0 else "lshr"
        bits = flow.emit(f"{opcode} i{bounds.width} {bits}, {min(at, bounds.width - 1)}")
    return flow.emit(f"trunc i{bounds.width} {bits} to i32")


def widen(flow: Flow, word: str, lo: int, hi: int) -> Value:
    """Return a word that lies in [lo, hi] as an integer."""
    if word.isdigit() or lo == hi:
        return make_int(lo if lo == hi else int(word))
    return Value(Int(lo, hi), (flow.emit(f"zext i32 {word} to i64"),))


def fit(row: Sequence[str], size: int) -> list[str]:
    """Return as many words as hold `size` bytes."""
    count = -(-size // 4)
    return [*row, *["0"] * (count - len(row))][:count]


def move(flow: Flow, row: Sequence[str], distance: Value, direction: int, size: int) -> list[str]:
    """Move the bytes to the end (`direction` 1) or to the start (-1), and return the first `size`.

    This is a barrel shifter, with a stage for each bit of the distance that varies. The short steps come where the row
    is short: first if it moves to the end, and last if it moves to the start.
    """
    count, whole = -(-size // 4), distance.bounds.lo // 4
    placed = {at + direction * whole: word for at, word in enumerate(row)}
    rest = compute(flow, "sub", narrow(flow, distance), 4 * whole)
    stages = range(2, (distance.bounds.hi - 4 * whole).bit_length())
    if direction > 0:
        placed = _move_within_words(flow, placed, rest, direction, count)
    for bit in stages[::direction]:
        step, is_set = 1 << bit - 2, test(flow, "ne", compute(flow, "and", rest, 1 << bit), 0)
        needed = range(count if direction > 0 else count + step)
        placed = {
            at: pick(flow, is_set, placed.get(at - direction * step, "0"), placed.get(at, "0"))
            for at in needed
        }
    if direction < 0:
        placed = _move_within_words(flow, placed, rest, direction, count)
    return [placed[at] for at in range(count)]


def cut(flow: Flow, row: Sequence[str], length: Value) -> list[str]:
    """Clear the bytes from `length` on."""
    bits = compute(flow, "shl", narrow(flow, length), 3)
    kept = fit(row, length.bounds.hi)
    for at in range(length.bounds.lo // 4, len(kept)):
        excess = compute(flow, "usub.sat", 32 * at + 32, bits)
        mask = pick(flow, test(flow, "ult", excess, 32), compute(flow, "lshr", ONES, excess), 0)
        kept[at] = compute(flow, "and", kept[at], mask)
    return kept


def read_byte(flow: Flow, row: Sequence[str], index: Word) -> str:
    """The index is within the row."""
    choices, step = list(row), 4
    while len(choices) > 1:
        is_odd = test(flow, "ne", compute(flow, "and", index, step), 0)
        pairs = (choices[at : at + 2] for at in range(0, len(choices), 2))
        choices, step = [pick(flow, is_odd, pair[-1], pair[0]) for pair in pairs], 2 * step
    return chain(flow, choices[0], ("lshr", chain(flow, index, ("and", 3), ("shl", 3))), ("and", 255))


def list_bytes(flow: Flow, row: Sequence[str], size: int) -> list[str]:
    return [chain(flow, row[at // 4], ("lshr", at % 4 * 8), ("and", 255)) for at in range(size)]


def pack(flow: Flow, codes: Sequence[str]) -> list[str]:
    """Return the row of some bytes."""
    placed = [compute(flow, "shl", code, at % 4 * 8) for at, code in enumerate(codes)]
    return [combine(flow, "or", placed[at : at + 4]) for at in range(0, len(placed), 4)]


def flag_range(flow: Flow, word: str, first: int, last: int) -> str:
    """Return a word with 0x80 for each byte in [first, last], which is within ASCII, and 0 for the others."""
    low = compute(flow, "and", word, 0x7F * EACH)
    has_reached = compute(flow, "add", low, (0x80 - first) * EACH)
    is_beyond = chain(flow, low, ("add", (0x7F - last) * EACH), ("or", word))
    return chain(flow, is_beyond, ("xor", ONES), ("and", has_reached), ("and", 0x80 * EACH))


def _move_within_words(
    flow: Flow, placed: dict[int, str], distance: str, direction: int, count: int
) -> dict[int, str]:
    """Move the bytes by the distance modulo four, and return the first `count` words."""
    bits = chain(flow, distance, ("and", 3), ("shl", 3))
    return {
        at: _funnel(flow, placed.get(at, "0"), placed.get(at - direction, "0"), bits, direction)
        for at in range(count)
    }


def _funnel(flow: Flow, own: str, neighbour: str, bits: str, direction: int) -> str:
    """Shift a word by fewer than 32 bits, and fill it from its neighbour."""
    if bits == "0" or own == neighbour == "0":
        return own
    if not bits.isdigit():
        return (
            call(flow, "fshl", own, neighbour, bits)
            if direction > 0
            else call(flow, "fshr", neighbour, own, bits)
        )
    near, far = ("shl", "lshr")[::direction]
    return chain(flow, own, (near, bits), ("or", compute(flow, far, neighbour, 32 - int(bits))))
