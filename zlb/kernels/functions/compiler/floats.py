"""Floats. LLVM's arithmetic rounds as Python's does; other functions are those of the C library that Python uses."""

import ctypes
import math
import platform
import sys
from functools import cache, partial

import numpy as np

from zlb.kernels.functions.compiler import integers
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.values import (
    WORD,
    WORD_MAX,
    Float,
    Int,
    Value,
    make_float,
    make_int,
    read_constant,
)
from zlb.kernels.targets.native import detect_features
from zlb.kernels.targets.target import Target

EXACT_MAX = 2**53
"""Up to here every integer is a float, too."""
NO_TIE = 0.485
"""In units of the last place. For results from 2**-64 to 2**64, glibc's `pow` errs by less than 1 minus this."""
PREDICATES = {"lt": "olt", "le": "ole", "gt": "ogt", "ge": "oge", "eq": "oeq", "ne": "une"}
INSTRUCTIONS = {"add": "fadd", "sub": "fsub", "mul": "fmul", "truediv": "fdiv"}
C_FUNCTIONS = (
    *(
        "exp",
        "expm1",
        "log",
        "log2",
        "log10",
        "sin",
        "cos",
        "tan",
        "asin",
        "acos",
        "atan",
        "sinh",
        "cosh",
        "tanh",
    ),
)
"""Where their result is finite, `math` returns that of the C function of the same name."""


def to_double(flow: Flow, number: Value) -> str:
    """Return a number as `float` rounds it."""
    if isinstance(number.type, Float):
        return number.parts[0]
    number = integers.demand(flow, number)
    if (constant := read_constant(number)) is not None and abs(constant) <= sys.float_info.max:
        return make_float(float(constant)).parts[0]
    if number.bounds.width == WORD:
        return flow.emit(
            f"{'uitofp' if number.bounds.hi > WORD_MAX else 'sitofp'} i64 {number.parts[0]} to double"
        )
    limit = 2**integers.WIDTH_MAX
    return _round_words(
        flow, integers.require(flow, number, -limit, limit, "a float of such a large integer")
    )


def truncate(flow: Flow, double: str) -> Value:
    """Return `int(double)`."""
    is_large = flow.emit(f"fcmp uge double {find_magnitude(flow, double)}, {make_float(2.0**63).parts[0]}")
    flow.give_up_if(is_large, "an integer of a float beyond 2**63")
    largest = int(math.nextafter(2.0**63, 0))
    return Value(Int(-largest, largest), (flow.emit(f"fptosi double {double} to i64"),))


def compute(flow: Flow, name: str, a: Value, b: Value, kind: type) -> Value:
    """Return the result of one of `INSTRUCTIONS`."""
    are_integers = kind is float and isinstance(a.type, Int) and isinstance(b.type, Int)
    # Python rounds only the quotient of two integers. Scaling by a power of two commutes with rounding.
    if are_integers and integers.find_exponent(b) is None:
        what = "a true division of integers beyond 2**53"
        a, b = (integers.require(flow, one, -EXACT_MAX, EXACT_MAX, what) for one in (a, b))
    x, y = to_double(flow, a), to_double(flow, b)
    if name == "truediv":
        flow.give_up_if(flow.emit(f"fcmp oeq double {y}, 0.0"), "a division by zero")
    return Value(Float(kind), (flow.emit(f"{INSTRUCTIONS[name]} double {x}, {y}"),))


def compare(flow: Flow, name: str, a: Value, b: Value) -> str:
    """Python compares an integer with a float exactly. Rounding it first is the same, unless they then are equal."""
    x, y = to_double(flow, a), to_double(flow, b)
    for number in (a, b):
        if isinstance(number.type, Int):
            is_large = integers.compare(
                flow, "gt", integers.find_magnitude(flow, number), make_int(EXACT_MAX)
            )
            is_unclear = flow.both(is_large, flow.emit(f"fcmp oeq double {x}, {y}"))
            flow.give_up_if(is_unclear, "a comparison of a float with an integer beyond 2**53")
    return flow.emit(f"fcmp {PREDICATES[name]} double {x}, {y}")


def find_magnitude(flow: Flow, double: str) -> str:
    return flow.call("llvm.fabs.f64", "double", ("double", double))


def take_root(flow: Flow, number: Value, kind: type) -> Value:
    double = to_double(flow, number)
    if kind is float or np.geterr()["invalid"] not in ("warn", "ignore"):  # otherwise NumPy returns NaN
        flow.give_up_if(flow.emit(f"fcmp olt double {double}, 0.0"), "the root of a negative number")
    return Value(Float(kind), (flow.call("llvm.sqrt.f64", "double", ("double", double)),))


def call_c(flow: Flow, name: str, *numbers: Value, kind: type = float) -> Value:
    """Call one of `C_FUNCTIONS`, `fmod` or `pow`. That goes by address, or LLVM would substitute its own."""
    target = flow.findings.plan.target
    if target.is_native:
        result = _call_by_address(flow, name, numbers)
    elif name == "fmod" and target.has_exact_remainder:
        result = flow.emit(f"frem double {', '.join(to_double(flow, number) for number in numbers)}")
    else:
        what = "a power of floats (unlike math.sqrt)" if name == "pow" else f"math.{name}"
        flow.give_up(f"{what} with Python's rounding")
    is_special = flow.emit(f"fcmp ueq double {find_magnitude(flow, result)}, {make_float(math.inf).parts[0]}")
    flow.give_up_if(is_special, f"a result of {name} that is not finite")
    return Value(Float(kind), (result,))


def _call_by_address(flow: Flow, name: str, numbers: tuple[Value, ...]) -> str:
    function = _find_c_function(name)
    if function is None:
        flow.give_up(f"math.{name} on this system")
    arguments = ", ".join(f"double {to_double(flow, number)}" for number in numbers)
    return flow.emit(f"call double {flow.refer(function)}({arguments}) nounwind willreturn memory(none)")


def raise_to(flow: Flow, base: Value, exponent: Value, kind: type) -> Value:
    """Return `base ** exponent`, which is C's `pow`.

    For the exponents 2 and 0.5, one instruction is ten times as fast, and rounds correctly. `pow` may round the other
    way if the exact result is almost a tie, so it is still called then.
    """
    constant, by_pow = read_constant(exponent), partial(call_c, flow, "pow", base, exponent, kind=kind)
    if constant not in (2, 0.5) or not _has_fma(flow.findings.plan.target) or not _is_pow_accurate():
        return by_pow()
    x = to_double(flow, base)
    if constant == 2:
        result = flow.emit(f"fmul double {x}, {x}")
        error, slope = _measure_square_error(flow, x, result), "1.0"
    else:
        result = flow.call("llvm.sqrt.f64", "double", ("double", x))
        error, slope = _measure_square_error(flow, result, x), flow.emit(f"fadd double {result}, {result}")
    below = flow.emit(
        f"sub i64 {flow.emit(f'bitcast double {result} to i64')}, 1"
    )  # in the binade with finer steps
    binade = flow.emit(f"bitcast i64 {flow.emit(f'and i64 {below}, {0x7FF << 52}')} to double")
    margin = flow.emit(f"fmul double {slope}, {make_float(NO_TIE * 2.0**-52).parts[0]}")
    is_clear = flow.emit(f"fcmp olt double {error}, {flow.emit(f'fmul double {binade}, {margin}')}")
    is_moderate = flow.emit(f"icmp ult i64 {flow.emit(f'sub i64 {below}, {(1023 - 64) << 52}')}, {128 << 52}")
    is_usual = flow.call("llvm.expect.i1", "i1", ("i1", flow.both(is_clear, is_moderate)), ("i1", "true"))
    return flow.choose(is_usual, lambda: Value(Float(kind), (result,)), by_pow)


def fmod(flow: Flow, a: Value, b: Value) -> Value:
    """Return `math.fmod(a, b)`. With the right quotient, a fused multiply-add is exact, and ten times as fast."""
    by_fmod = partial(call_c, flow, "fmod", a, b)
    if not _has_fma(flow.findings.plan.target):
        return by_fmod()
    x, y = to_double(flow, a), to_double(flow, b)
    size, step = find_magnitude(flow, x), find_magnitude(flow, y)
    quotient = flow.call("llvm.trunc.f64", "double", ("double", flow.emit(f"fdiv double {size}, {step}")))
    rest = _multiply_add(flow, flow.emit(f"fneg double {quotient}"), step, size)
    is_right = flow.both(
        flow.emit(f"fcmp oge double {rest}, 0.0"), flow.emit(f"fcmp olt double {rest}, {step}")
    )
    signed = flow.call("llvm.copysign.f64", "double", ("double", rest), ("double", x))
    return flow.choose(is_right, lambda: Value(Float(), (signed,)), by_fmod)


def _multiply_add(flow: Flow, *operands: str) -> str:
    """Return `a * b + c`, without rounding the product."""
    return flow.call("llvm.fma.f64", "double", *(("double", one) for one in operands))


def _measure_square_error(flow: Flow, root: str, square: str) -> str:
    return find_magnitude(flow, _multiply_add(flow, root, root, flow.emit(f"fneg double {square}")))


@cache
def _has_fma(target: Target) -> bool:
    """Without that instruction, LLVM would call a function that is not linked."""
    if target.cpu and not target.runs_threads:  # a GPU has it, but its twin runs on this CPU
        return "fma" in target.needs
    return platform.machine() in ("aarch64", "arm64") or detect_features().get("fma", False)


@cache
def _is_pow_accurate() -> bool:
    name, version = platform.libc_ver() if sys.platform == "linux" else ("", "")
    return name == "glibc" and tuple(map(int, version.split(".")[:2])) >= (2, 28)


@cache
def _find_c_function(name: str) -> object | None:
    """Look in the library that the module `math` is linked with."""
    path = "ucrtbase" if sys.platform == "win32" else getattr(math, "__file__", None)
    try:
        return getattr(ctypes.CDLL(path), name)
    except OSError, AttributeError:
        return None


def _round_words(flow: Flow, number: Value) -> str:
    """Convert the leading word, whose last bit says whether any later one is set, and scale it."""
    size = integers.find_magnitude(flow, number)
    width = number.bounds.width
    kind, bits = f"i{width}", flow.resize(size, width)
    zeros = flow.emit(f"trunc {kind} {integers.count_leading_zeros(flow, bits, width)} to i64")
    shift = flow.call("llvm.umin.i64", "i64", ("i64", zeros), ("i64", str(width - WORD)))
    normal = flow.emit(f"shl {kind} {bits}, {flow.emit(f'zext i64 {shift} to {kind}')}")
    leading = flow.emit(f"trunc {kind} {flow.emit(f'lshr {kind} {normal}, {width - WORD}')} to i64")
    has_more = flow.emit(f"icmp ne {kind} {flow.emit(f'shl {kind} {normal}, {WORD}')}, 0")
    sticky = flow.emit(f"or i64 {leading}, {flow.emit(f'zext i1 {has_more} to i64')}")
    exponent = flow.emit(f"sub i64 {1023 + width - WORD}, {shift}")
    scale = flow.emit(f"bitcast i64 {flow.emit(f'shl i64 {exponent}, 52')} to double")
    rounded = flow.emit(f"fmul double {flow.emit(f'uitofp i64 {sticky} to double')}, {scale}")
    is_negative = integers.compare(flow, "lt", number, integers.ZERO)
    return flow.select(is_negative, "double", flow.emit(f"fneg double {rounded}"), rounded)
