"""Python's integers, in as many words as their intervals need. These functions ignore the operands' kinds."""

import operator
from dataclasses import replace

from zlb.kernels.functions.compiler import library, opaque
from zlb.kernels.functions.compiler.code import FALSE, TRUE, Cause
from zlb.kernels.functions.compiler.flow import Flow, read_cut
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.values import (
    WORD,
    WORD_MAX,
    Int,
    Value,
    count_bits,
    find_limits,
    make_int,
    read_constant,
)

WIDTH_MAX = 512
"""Enough for products of 256-bit numbers. Beyond it, code grows quadratically and gains little on Python."""
ZERO, ONE = make_int(0), make_int(1)


def demand(flow: Flow, integer: Value) -> Value:
    """Give up if an integer is cut. Variables that hold it need no further check."""
    if not integer.bounds.origins:
        return integer
    what = f"integers of more than {integer.bounds.valid} bits"
    flow.give_up_if(read_cut(integer), what, Cause.OVERFLOW, integer.bounds.origins)
    whole = Value(replace(integer.bounds, origins=frozenset(), valid=0), integer.parts[:1])
    flow.variables.update({key: whole for key, value in flow.variables.items() if value == integer})
    return whole


def assume(flow: Flow, integer: Value, lo: int, hi: int, kind: type = int) -> Value:
    """Return an integer that is not cut, and known to lie in [lo, hi], with that narrower type."""
    lo = max(lo, min(hi, integer.bounds.lo))
    narrow = Int(lo, max(lo, min(hi, integer.bounds.hi)), kind)
    return Value(narrow, (flow.resize(integer, narrow.width),))


def require(flow: Flow, integer: Value, lo: int, hi: int, what: str, kind: type = int) -> Value:
    """Give up unless an integer lies in [lo, hi]."""
    integer = demand(flow, integer)
    flow.give_up_if(_is_outside(flow, integer, lo, hi), what)
    return assume(flow, integer, lo, hi, kind)


def make_bool(flow: Flow, condition: str, kind: type = bool) -> Value:
    if condition in (TRUE, FALSE):
        return make_int(int(condition == TRUE), kind)
    return Value(Int(0, 1, kind), (flow.emit(f"zext i1 {condition} to i64"),))


def compare(flow: Flow, name: str, a: Value, b: Value) -> str:
    """Return the condition `a < b` or the like. `name` is that of a function in `operator`."""
    a, b = demand(flow, a), demand(flow, b)
    x, y = a.bounds, b.bounds
    outcomes = {getattr(operator, name)(one, two) for one in (x.lo, x.hi) for two in (y.lo, y.hi)}
    are_apart = x.hi < y.lo or y.hi < x.lo or x.lo == x.hi == y.lo == y.hi
    if len(outcomes) == 1 and (are_apart or name not in ("eq", "ne")):
        return TRUE if outcomes.pop() else FALSE
    both = Int(min(x.lo, y.lo), max(x.hi, y.hi))
    predicate = name if name in ("eq", "ne") else ("s" if both.lo < 0 else "u") + name
    return flow.emit(
        f"icmp {predicate} i{both.width} {flow.resize(a, both.width)}, {flow.resize(b, both.width)}"
    )


def compute(flow: Flow, name: str, a: Value, b: Value) -> Value:
    """Return the result of "add", "sub" or "mul"."""
    x, y = a.bounds, b.bounds
    corners = [getattr(operator, name)(one, two) for one in (x.lo, x.hi) for two in (y.lo, y.hi)]
    lo, hi = min(corners), max(corners)
    width, least, most = _choose_range(flow, lo >= 0, a, b)
    if least <= lo and hi <= most:
        return _compute_modulo(flow, name, Int(lo, hi), a, b)
    clamped = Int(_clamp(lo, least, most), _clamp(hi, least, most))
    x_bits, y_bits = flow.resize(a, width), flow.resize(b, width)
    if read_constant(a) is None and read_constant(b) is None:
        bits, overflow = _compute_checked(flow, name, width, least < 0, x_bits, y_bits)
        overflow = flow.any(overflow, *(_is_outside(flow, _ignore_cut(one), least, most) for one in (a, b)))
    else:  # a comparison is cheaper than the CPU's overflow flag, and leaves LLVM free to simplify the operation
        bits = flow.emit(f"{name} i{width} {x_bits}, {y_bits}")
        overflow = _is_outside(flow, *_solve(name, a, b, least, most))
    return _finish(flow, clamped, bits, [a, b], overflow)


def negate(flow: Flow, a: Value) -> Value:
    return compute(flow, "sub", ZERO, a)


def combine_bits(flow: Flow, name: str, a: Value, b: Value) -> Value:
    """Return the result of "and", "or" or "xor"."""
    if name == "and":
        a, b = _keep_low_word(flow, a, b), _keep_low_word(flow, b, a)
        for value, mask in ((a, b), (b, a)):
            is_mask = mask.bounds.lo >= 0 and not mask.bounds.origins
            if is_mask and value.bounds.origins and mask.bounds.hi.bit_length() <= value.bounds.valid:
                return _compute_modulo(flow, name, Int(0, mask.bounds.hi), _ignore_cut(value), mask)
        if tops := [one.bounds.hi for one in (a, b) if one.bounds.lo >= 0]:
            return _compute_modulo(flow, name, Int(0, min(tops)), a, b)
    lo, hi = min(a.bounds.lo, b.bounds.lo), max(a.bounds.hi, b.bounds.hi)
    bits = count_bits(lo, hi)
    result = Int(0, 2**bits - 1) if lo >= 0 else Int(-(2 ** (bits - 1)), 2 ** (bits - 1) - 1)
    return _compute_modulo(flow, name, result, a, b)


def shift_left(flow: Flow, a: Value, count: Value) -> Value:
    count = _read_count(flow, count)
    counts = [min(bound, WIDTH_MAX + 1) for bound in (count.bounds.lo, count.bounds.hi)]
    corners = [bound << one for bound in (a.bounds.lo, a.bounds.hi) for one in counts]
    lo, hi = min(corners), max(corners)
    width, least, most = _choose_range(flow, lo >= 0, a)
    fits = least <= lo and hi <= most
    result = Int(_clamp(lo, least, most), _clamp(hi, least, most))
    kind, bits = f"i{result.width}", flow.resize(a, result.width)
    is_far, near = _limit_count(flow, count, result.width)
    shifted = flow.select(is_far, kind, "0", flow.emit(f"shl {kind} {bits}, {near}"))
    if fits:
        return _finish(flow, result, shifted, [a])
    restored = flow.emit(f"{'ashr' if least < 0 else 'lshr'} i{width} {shifted}, {near}")
    has_lost_bits = flow.emit(f"icmp ne {kind} {restored}, {bits}")
    return _finish(
        flow, result, shifted, [a], flow.any(has_lost_bits, _is_outside(flow, _ignore_cut(a), least, most))
    )


def shift_right(flow: Flow, a: Value, count: Value) -> Value:
    a, count = demand(flow, a), _read_count(flow, count)
    kind = f"i{a.bounds.width}"
    is_far, near = _limit_count(flow, count, a.bounds.width)
    if a.bounds.lo < 0:
        shifted = flow.emit(f"ashr {kind} {a.parts[0]}, {near}")
    else:
        shifted = flow.select(is_far, kind, "0", flow.emit(f"lshr {kind} {a.parts[0]}, {near}"))
    corners = [
        bound >> one for bound in (a.bounds.lo, a.bounds.hi) for one in (count.bounds.lo, count.bounds.hi)
    ]
    return narrow_bits(flow, shifted, a.bounds.width, Int(min(corners), max(corners)))


def find_magnitude(flow: Flow, a: Value) -> Value:
    """Return `abs(a)`, which never needs more bits than `a`, as it has no sign."""
    a = demand(flow, a)
    if a.bounds.lo >= 0:
        return Value(Int(a.bounds.lo, a.bounds.hi), a.parts)
    kind = f"i{a.bounds.width}"
    bits = flow.call(f"llvm.abs.{kind}", kind, (kind, a.parts[0]), ("i1", FALSE))
    return narrow_bits(flow, bits, a.bounds.width, Int(0, max(-a.bounds.lo, a.bounds.hi)))


def count_ones(flow: Flow, a: Value, /) -> Value:
    size = find_magnitude(flow, a)
    width = size.bounds.width
    ones = flow.call(f"llvm.ctpop.i{width}", f"i{width}", (f"i{width}", size.parts[0]))
    return narrow_bits(flow, ones, width, Int(0, size.bounds.hi.bit_length()))


def measure_length(flow: Flow, a: Value, /) -> Value:
    size = find_magnitude(flow, a)
    width = size.bounds.width
    zeros = narrow_bits(flow, count_leading_zeros(flow, size.parts[0], width), width, Int(0, width))
    length = flow.emit(f"sub i64 {width}, {zeros.parts[0]}")
    return Value(Int(size.bounds.lo.bit_length(), size.bounds.hi.bit_length()), (length,))


@translates(library.count_trailing_zeros)
def count_trailing_zeros(flow: Flow, a: Value, /) -> Value:
    a = demand(flow, a)
    kind = f"i{a.bounds.width}"
    zeros = flow.call(f"llvm.cttz.{kind}", kind, (kind, a.parts[0]), ("i1", TRUE))
    return narrow_bits(flow, zeros, a.bounds.width, Int(0, a.bounds.width - 1))


def count_leading_zeros(flow: Flow, bits: str, width: int) -> str:
    return flow.call(f"llvm.ctlz.i{width}", f"i{width}", (f"i{width}", bits), ("i1", FALSE))


def wrap(flow: Flow, a: Value, kind: type) -> Value:
    """Return the low bits of an integer as one of NumPy's. Even a cut integer has a whole word of them."""
    lo, hi = find_limits(kind)
    if not a.bounds.origins and lo <= a.bounds.lo and a.bounds.hi <= hi:
        return Value(Int(a.bounds.lo, a.bounds.hi, kind), a.parts)
    size, bits = count_bits(lo, hi), flow.resize(a, WORD)
    if size < WORD:
        low = flow.emit(f"trunc i64 {bits} to i{size}")
        bits = flow.emit(f"{'sext' if lo < 0 else 'zext'} i{size} {low} to i64")
    return Value(Int(lo, hi, kind), (bits,))


def narrow_bits(flow: Flow, bits: str, width: int, result: Int) -> Value:
    """Return the value of a register that is at least as wide as `result`."""
    if width > result.width:
        bits = flow.emit(f"trunc i{width} {bits} to i{result.width}")
    return Value(result, (bits,))


def _keep_low_word(flow: Flow, value: Value, mask: Value) -> Value:
    """On a GPU, return only 32 bits of a longer value if the mask needs no more. LLVM then computes only those.

    Even a cut integer has a whole word of valid bits.
    """
    bounds = value.bounds
    is_longer = count_bits(bounds.lo, bounds.hi) > 32 and bounds.lo < bounds.hi
    is_short_mask = 0 <= mask.bounds.lo <= mask.bounds.hi < 2**32 and not mask.bounds.origins
    if not (flow.findings.plan.target.runs_threads and is_longer and is_short_mask):
        return value
    word = opaque.hide(flow, flow.resize(value, 32))
    return Value(Int(0, 2**32 - 1), (flow.emit(f"zext i32 {word} to i64"),))


def _choose_range(flow: Flow, is_natural: bool, *operands: Value) -> tuple[int, int, int]:
    """Return the width, and the least and greatest result, of the operation at the current site.

    It is signed unless there is evidence for large numbers, as a variable of both sorts would need another word.
    """
    own = flow.findings.plan.widths.get(flow.site, WORD)
    width = min(WIDTH_MAX, max(own, *(one.bounds.width for one in operands)))
    has_top_bit = any(one.bounds.hi.bit_length() >= width for one in operands)
    is_large = has_top_bit or width == own > WORD
    if is_natural and is_large and all(one.bounds.lo >= 0 for one in operands):
        return width, 0, 2**width - 1
    return width, -(2 ** (width - 1)), 2 ** (width - 1) - 1


def _compute_modulo(flow: Flow, name: str, result: Int, a: Value, b: Value) -> Value:
    """Compute a result that is known to lie in its interval, from the low bits of the operands."""
    width = result.width
    bits = flow.emit(f"{name} i{width} {flow.resize(a, width)}, {flow.resize(b, width)}")
    return _finish(flow, result, bits, [a, b])


def _solve(name: str, a: Value, b: Value, least: int, most: int) -> tuple[Value, int, int]:
    """Return the operand that is no constant, and the interval of it for which the result lies in [least, most]."""
    is_first = read_constant(b) is not None
    variable, constant = (_ignore_cut(a), b.bounds.lo) if is_first else (_ignore_cut(b), a.bounds.lo)
    if name == "add":
        return variable, least - constant, most - constant
    if name == "sub" and is_first:
        return variable, least + constant, most + constant
    if name == "sub":
        return variable, constant - most, constant - least
    lower, upper = (least, most) if constant > 0 else (most, least)
    return variable, -(-lower // constant), upper // constant


def _compute_checked(flow: Flow, name: str, width: int, is_signed: bool, a: str, b: str) -> tuple[str, str]:
    """Return the low bits of a result, and the condition that it has more."""
    kind = f"i{width}"
    if name != "mul" or width == WORD:
        pair_type = f"{{{kind}, i1}}"
        function = f"llvm.{'s' if is_signed else 'u'}{name}.with.overflow.{kind}"
        pair = flow.call(function, pair_type, (kind, a), (kind, b))
        return flow.emit(f"extractvalue {pair_type} {pair}, 0"), flow.emit(
            f"extractvalue {pair_type} {pair}, 1"
        )
    # For a wide product, that intrinsic may call a function of the C compiler's runtime, which is not linked.
    extend, double = "sext" if is_signed else "zext", f"i{2 * width}"
    x, y = (flow.emit(f"{extend} {kind} {one} to {double}") for one in (a, b))
    whole = flow.emit(f"mul {double} {x}, {y}")
    bits = flow.emit(f"trunc {double} {whole} to {kind}")
    return bits, flow.emit(f"icmp ne {double} {whole}, {flow.emit(f'{extend} {kind} {bits} to {double}')}")


def _finish(flow: Flow, result: Int, bits: str, operands: list[Value], overflow: str = FALSE) -> Value:
    """Return a result that is cut if it has overflowed, or if an operand was cut."""
    cut_types = [one.bounds for one in operands if one.bounds.origins]
    origins = frozenset().union(*(one.origins for one in cut_types))
    if overflow != FALSE:
        origins |= {flow.site}
        used = flow.findings.used_widths
        used[flow.site] = min(result.width, used.get(flow.site, result.width))
    if not origins:
        return Value(result, (bits,))
    valid = min([result.width, *(one.valid for one in cut_types)])
    cut = flow.any(overflow, *map(read_cut, operands))
    return Value(replace(result, origins=origins, valid=valid), (bits, cut))


def _ignore_cut(integer: Value) -> Value:
    return Value(Int(integer.bounds.lo, integer.bounds.hi), integer.parts[:1])


def _is_outside(flow: Flow, integer: Value, lo: int, hi: int) -> str:
    return flow.any(compare(flow, "lt", integer, make_int(lo)), compare(flow, "gt", integer, make_int(hi)))


def _clamp(number: int, least: int, most: int) -> int:
    return max(least, min(number, most))


def _read_count(flow: Flow, count: Value) -> Value:
    return require(flow, count, 0, WORD_MAX, "a negative shift count")


def _limit_count(flow: Flow, count: Value, width: int) -> tuple[str, str]:
    """Return the condition that a shift drops all bits, and a count for which LLVM's shifts are defined."""
    is_far = compare(flow, "ge", count, make_int(width))
    return is_far, flow.select(is_far, f"i{width}", str(width - 1), flow.resize(count, width))


def find_exponent(value: Value) -> int | None:
    """Return k if a value is the constant 2**k."""
    number = read_constant(value)
    if isinstance(number, int) and number > 0 and number & (number - 1) == 0:
        return number.bit_length() - 1
    return None
