"""Products modulo a number that many of them share, as in `pow(a, b, m)`. The modulus may be odd or even.

A long division for each product is slower than Python. So the modulus is divided once, for its reciprocal, and each
remainder then takes two more products. This is algorithm 4 of Möller and Granlund, "Improved division by invariant
integers", with the whole modulus as one digit.
"""

from zlb.kernels.functions.compiler import division, integers, library
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.values import Int, Value, make_int, make_record, split_record

NARROW_MAX = 2**31
"""Up to here, a product fits a word, and one instruction divides it."""


@translates(library.is_wide)
def is_wide(flow: Flow, modulus: Value, /) -> Value:
    return make_int(modulus.bounds.hi > NARROW_MAX, bool)


@translates(library.prepare_modulus)
def prepare(flow: Flow, modulus: Value, /) -> Value:
    """Return a positive modulus, that modulus with its top bit set, the shift between them, and the reciprocal."""
    modulus = integers.assume(flow, integers.demand(flow, modulus), 1, modulus.bounds.hi)
    width = modulus.bounds.width
    shift = integers.count_leading_zeros(flow, modulus.parts[0], width)
    normal = Value(
        Int(2 ** (width - 1), 2**width - 1), (flow.emit(f"shl i{width} {modulus.parts[0]}, {shift}"),)
    )
    quotient = division.floor_divide(flow, make_int(4**width - 1), normal)
    digit = Int(0, 2**width - 1)
    return make_record(
        [modulus, normal, Value(digit, (shift,)), Value(digit, (flow.resize(quotient, width),))]
    )


@translates(library.multiply_modulo)
def multiply(flow: Flow, a: Value, b: Value, prepared: Value, /) -> Value:
    """Return `a * b % modulus`. Both factors are remainders."""
    modulus, *rest = split_record(prepared)
    normal, shift, reciprocal = (one.parts[0] for one in rest)
    width = modulus.bounds.width
    digit, pair = f"i{width}", f"i{2 * width}"

    def multiply_whole(*factors: str) -> str:
        x, y = (flow.emit(f"zext {digit} {factor} to {pair}") for factor in factors)
        return flow.emit(f"mul {pair} {x}, {y}")

    def split(whole: str) -> list[str]:
        return [
            flow.emit(f"trunc {pair} {one} to {digit}")
            for one in (flow.emit(f"lshr {pair} {whole}, {width}"), whole)
        ]

    x, y = (flow.resize(integers.demand(flow, factor), width) for factor in (a, b))
    product = multiply_whole(flow.emit(f"shl {digit} {x}, {shift}"), y)
    high, low = split(product)
    estimate, fraction = split(flow.emit(f"add {pair} {multiply_whole(reciprocal, high)}, {product}"))
    taken = flow.emit(f"mul {digit} {estimate}, {normal}")
    remainder = flow.emit(f"sub {digit} {flow.emit(f'sub {digit} {low}, {normal}')}, {taken}")
    has_wrapped = flow.emit(f"icmp ugt {digit} {remainder}, {fraction}")
    remainder = flow.emit(f"add {digit} {remainder}, {flow.select(has_wrapped, digit, normal, '0')}")
    is_over = flow.emit(f"icmp uge {digit} {remainder}, {normal}")
    remainder = flow.emit(f"sub {digit} {remainder}, {flow.select(is_over, digit, normal, '0')}")
    unscaled = flow.emit(f"lshr {digit} {remainder}, {shift}")
    return integers.narrow_bits(flow, unscaled, width, Int(0, modulus.bounds.hi - 1))
