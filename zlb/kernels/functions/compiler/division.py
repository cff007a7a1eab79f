"""Floor division of integers of any width.

LLVM divides 128 bits by calling `__udivti3`, which is not linked: the process would abort. It divides wider integers
one bit at a time, which is slower than Python. So this module does long division, with digits of one word.
"""

import re
from functools import partial

from zlb.kernels.functions.compiler import integers
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.integers import ZERO, assume, compare, demand, narrow_bits, negate
from zlb.kernels.functions.compiler.values import WORD, Int, Value, make_int, make_record, split_record

PAIR = "{i64, i64}"

# Both define `@divide_pair`: the quotient and remainder of `high * 2**64 + low`, where `high < divisor`.
X86_PAIR_DIVISION = """
define internal {i64, i64} @divide_pair(i64 %high, i64 %low, i64 %divisor) alwaysinline {
  %pair = call {i64, i64} asm sideeffect "divq $4", "={ax},={dx},0,1,r,~{flags}"(i64 %low, i64 %high, i64 %divisor)
  ret {i64, i64} %pair
}
"""
PORTABLE_PAIR_DIVISION = """
define internal {i64, i64} @divide_pair(i64 %high, i64 %low, i64 %divisor) {
  %shift = call i64 @llvm.ctlz.i64(i64 %divisor, i1 false)
  %normal = shl i64 %divisor, %shift
  %top = call i64 @llvm.fshl.i64(i64 %high, i64 %low, i64 %shift)
  %bottom = shl i64 %low, %shift
  %first = lshr i64 %bottom, 32
  %second = and i64 %bottom, 4294967295
  %upper = call {i64, i64} @divide_half(i64 %top, i64 %first, i64 %normal)
  %carried = extractvalue {i64, i64} %upper, 1
  %lower = call {i64, i64} @divide_half(i64 %carried, i64 %second, i64 %normal)
  %upper.digit = extractvalue {i64, i64} %upper, 0
  %lower.digit = extractvalue {i64, i64} %lower, 0
  %raised = shl i64 %upper.digit, 32
  %quotient = or i64 %raised, %lower.digit
  %scaled = extractvalue {i64, i64} %lower, 1
  %remainder = lshr i64 %scaled, %shift
  %half = insertvalue {i64, i64} poison, i64 %quotient, 0
  %pair = insertvalue {i64, i64} %half, i64 %remainder, 1
  ret {i64, i64} %pair
}

; Divides `rest * 2**32 + digit` by a divisor whose top bit is set. The estimate is at most 2 too large.
define internal {i64, i64} @divide_half(i64 %rest, i64 %digit, i64 %divisor) alwaysinline {
  %leading = lshr i64 %divisor, 32
  %trailing = and i64 %divisor, 4294967295
  %estimate = udiv i64 %rest, %leading
  %left = urem i64 %rest, %leading
  %raised = shl i64 %left, 32
  %have = or i64 %raised, %digit
  %need = mul i64 %estimate, %trailing
  %is.over = icmp ugt i64 %need, %have
  %excess = sub i64 %need, %have
  %is.far = icmp ugt i64 %excess, %divisor
  %steps = select i1 %is.far, i64 2, i64 1
  %correction = select i1 %is.over, i64 %steps, i64 0
  %quotient = sub i64 %estimate, %correction
  %restored = mul i64 %correction, %divisor
  %remainder = sub i64 %restored, %excess
  %half = insertvalue {i64, i64} poison, i64 %quotient, 0
  %pair = insertvalue {i64, i64} %half, i64 %remainder, 1
  ret {i64, i64} %pair
}
"""


def replace_runtime_divisions(module: str) -> str:
    """Widen the divisions that the optimiser has made to count a loop's iterations, so that they need no library."""

    def widen(found: re.Match[str]) -> str:
        result, name, width, *operands = found.groups()
        if not WORD < int(width) <= 2 * WORD:
            return found[0]
        wide, extend = f"%wide.{result}", "zext" if name.startswith("u") else "sext"
        steps = [f"{wide}.{at} = {extend} i{width} {one} to i129" for at, one in enumerate(operands)]
        steps += [f"{wide} = {name} i129 {wide}.0, {wide}.1", f"%{result} = trunc i129 {wide} to i{width}"]
        return "\n".join(steps)

    return re.sub(r"%(\S+) = ([us](?:div|rem))(?: exact)? i(\d+) ([^,\s]+), ([^,\s]+)", widen, module)


def floor_divide(flow: Flow, a: Value, b: Value) -> Value:
    if (exponent := integers.find_exponent(b)) is not None:
        return integers.shift_right(flow, a, make_int(exponent))
    return split_record(_divide(flow, a, b))[0]


def take_modulo(flow: Flow, a: Value, b: Value) -> Value:
    if (exponent := integers.find_exponent(b)) is not None:
        return integers.combine_bits(flow, "and", a, make_int(2**exponent - 1))
    return split_record(_divide(flow, a, b))[1]


def _divide(flow: Flow, a: Value, b: Value) -> Value:
    """Return `divmod(a, b)`. LLVM removes the half that is not used."""
    a, b = demand(flow, a), demand(flow, b)
    flow.give_up_if(compare(flow, "eq", b, ZERO), "a division by zero")

    def by_negative() -> Value:
        size = integers.find_magnitude(flow, assume(flow, b, b.bounds.lo, -1))
        quotient, remainder = split_record(_divide_by_positive(flow, demand(flow, negate(flow, a)), size))
        return make_record([quotient, negate(flow, remainder)])

    return flow.choose(compare(flow, "lt", b, ZERO), by_negative, partial(_divide_by_positive, flow, a, b))


def _divide_by_positive(flow: Flow, a: Value, b: Value) -> Value:
    b = assume(flow, b, 1, max(1, b.bounds.hi))
    width = max(a.bounds.width, b.bounds.width)
    kind = f"i{width}"
    dividend, divisor = flow.resize(a, width), flow.resize(b, width)
    sign = "0"
    if a.bounds.lo < 0:  # for a negative a, a // b == ~(~a // b) and a % b == b + ~(~a % b)
        sign = flow.emit(f"ashr {kind} {dividend}, {width - 1}")
        dividend = flow.emit(f"xor {kind} {dividend}, {sign}")
    if flow.findings.plan.has_text and b.bounds.lo == b.bounds.hi < 2**32 and a.bounds.lo >= 0:
        quotient, remainder = _divide_by_half(flow, dividend, width, a.bounds.hi, b.bounds.lo)
    elif width == WORD:
        quotient, remainder = (flow.emit(f"{name} i64 {dividend}, {divisor}") for name in ("udiv", "urem"))
    elif b.bounds.width == WORD:
        quotient, remainder = _divide_by_word(flow, dividend, width, b.parts[0])
    else:
        quotient, remainder = _divide_by_words(flow, dividend, width, b.parts[0], b.bounds.width)
    if a.bounds.lo < 0:
        quotient = flow.emit(f"xor {kind} {quotient}, {sign}")
        flipped = flow.emit(f"xor {kind} {remainder}, {sign}")
        remainder = flow.emit(f"add {kind} {flipped}, {flow.emit(f'and {kind} {divisor}, {sign}')}")
    corners = [one // two for one in (a.bounds.lo, a.bounds.hi) for two in (b.bounds.lo, b.bounds.hi)]
    top = b.bounds.hi - 1 if a.bounds.lo < 0 else min(b.bounds.hi - 1, a.bounds.hi)
    halves = (quotient, Int(min(corners), max(corners))), (remainder, Int(0, top))
    return make_record([narrow_bits(flow, bits, width, result) for bits, result in halves])


def _divide_by_half(flow: Flow, dividend: str, width: int, most: int, divisor: int) -> tuple[str, str]:
    """Divide by a constant of 32 bits, with instructions that vectors have. Those of 32 bits are four times as fast."""
    kind, zeros = f"i{width}", (divisor & -divisor).bit_length() - 1
    if width == WORD and most >> zeros < 2**32:
        half = flow.emit(f"trunc i64 {flow.emit(f'lshr i64 {dividend}, {zeros}')} to i32")
        quotient = flow.emit(f"zext i32 {flow.emit(f'udiv i32 {half}, {divisor >> zeros}')} to i64")
        return quotient, flow.emit(f"sub i64 {dividend}, {flow.emit(f'mul i64 {quotient}, {divisor}')}")
    if width == WORD:
        return flow.emit(f"udiv i64 {dividend}, {divisor}"), flow.emit(f"urem i64 {dividend}, {divisor}")
    quotient, rest = "0", "0"
    for at in reversed(range(0, most.bit_length(), 32)):
        half = flow.emit(f"and i64 {_read_word(flow, dividend, width, at)}, {2**32 - 1}")
        pair = flow.emit(f"or i64 {flow.emit(f'shl i64 {rest}, 32')}, {half}")
        digit, rest = (flow.emit(f"{name} i64 {pair}, {divisor}") for name in ("udiv", "urem"))
        placed = flow.emit(f"shl {kind} {flow.emit(f'zext i64 {digit} to {kind}')}, {at}")
        quotient = flow.emit(f"or {kind} {quotient}, {placed}")
    return quotient, flow.emit(f"zext i64 {rest} to {kind}")


def _divide_by_word(flow: Flow, dividend: str, width: int, divisor: str) -> tuple[str, str]:
    quotient, rest = "0", "0"
    for at in reversed(range(0, width, WORD)):
        word = _read_word(flow, dividend, width, at)
        digit, rest = _divide_step(flow, rest, word, divisor)
        quotient = _append_word(flow, quotient, width, digit)
    return quotient, flow.emit(f"zext i64 {rest} to i{width}")


def _divide_step(flow: Flow, high: str, low: str, divisor: str) -> tuple[str, ...]:
    """Divide two words by one, with the cheapest instruction that can."""
    words = Int(0, 2**WORD - 1)

    def make_pair(*pair: str) -> Value:
        return make_record([Value(words, (one,)) for one in pair])

    def divide_word() -> Value:
        return make_pair(flow.emit(f"udiv i64 {low}, {divisor}"), flow.emit(f"urem i64 {low}, {divisor}"))

    if high == "0":  # the leading word of a product is usually below the modulus
        return flow.choose(
            flow.emit(f"icmp ult i64 {low}, {divisor}"), lambda: make_pair("0", low), divide_word
        ).parts
    is_short = flow.emit(f"icmp eq i64 {high}, 0")
    return flow.choose(
        is_short, divide_word, lambda: make_pair(*_divide_pair(flow, high, low, divisor))
    ).parts


def _divide_by_words(
    flow: Flow, dividend: str, width: int, divisor: str, divisor_width: int
) -> tuple[str, str]:
    """Knuth's algorithm D. The divisor is shifted until its top bit is set, so each estimate is at most 2 too large."""
    size = divisor_width
    own, whole, step = f"i{size}", f"i{width + size}", f"i{size + 2 * WORD}"
    shift = integers.count_leading_zeros(flow, divisor, size)
    normal = flow.emit(f"shl {own} {divisor}, {shift}")
    leading = _read_word(flow, normal, size, size - WORD)
    subtrahend = flow.emit(f"zext {own} {normal} to {step}")
    extended = flow.emit(f"zext i{width} {dividend} to {whole}")
    scaled = flow.emit(f"shl {whole} {extended}, {flow.emit(f'zext {own} {shift} to {whole}')}")
    rest = flow.emit(f"trunc {whole} {flow.emit(f'lshr {whole} {scaled}, {width}')} to {own}")
    quotient = "0"
    for at in reversed(range(0, width, WORD)):
        high, low = (_read_word(flow, rest, size, size - back * WORD) for back in (1, 2))
        is_full = flow.emit(f"icmp eq i64 {high}, {leading}")
        estimate = _divide_pair(flow, flow.select(is_full, "i64", "0", high), low, leading)[0]
        digit = flow.select(is_full, "i64", "-1", estimate)
        word = _read_word(flow, scaled, width + size, at)
        left = _append_word(flow, flow.emit(f"zext {own} {rest} to {step}"), size + 2 * WORD, word)
        product = flow.emit(f"mul {step} {subtrahend}, {flow.emit(f'zext i64 {digit} to {step}')}")
        left = flow.emit(f"sub {step} {left}, {product}")
        for _ in range(2):
            is_over = flow.emit(f"icmp slt {step} {left}, 0")
            left = flow.emit(f"add {step} {left}, {flow.select(is_over, step, subtrahend, '0')}")
            digit = flow.emit(f"sub i64 {digit}, {flow.emit(f'zext i1 {is_over} to i64')}")
        rest = flow.emit(f"trunc {step} {left} to {own}")
        quotient = _append_word(flow, quotient, width, digit)
    remainder = flow.emit(f"lshr {own} {rest}, {shift}")
    return quotient, remainder if size == width else flow.emit(f"zext {own} {remainder} to i{width}")


def _divide_pair(flow: Flow, high: str, low: str, divisor: str) -> list[str]:
    pair = flow.emit(f"call {PAIR} @divide_pair(i64 {high}, i64 {low}, i64 {divisor})")
    return [flow.emit(f"extractvalue {PAIR} {pair}, {at}") for at in (0, 1)]


def _read_word(flow: Flow, bits: str, width: int, at: int) -> str:
    return flow.emit(f"trunc i{width} {flow.emit(f'lshr i{width} {bits}, {at}')} to i64")


def _append_word(flow: Flow, bits: str, width: int, word: str) -> str:
    raised = flow.emit(f"shl i{width} {bits}, {WORD}")
    return flow.emit(f"or i{width} {raised}, {flow.emit(f'zext i64 {word} to i{width}')}")
