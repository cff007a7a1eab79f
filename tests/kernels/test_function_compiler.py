"""Compiled kernels have Python's result for each integer, and compute it themselves."""

import math
from itertools import product
from textwrap import dedent, indent

import numpy as np
import pytest

from tests.kernels import wide_divisions
from tests.modes.kernels import player
from tests.modes.kernels.programs import DrawnKernel, draw_kernel
from zlb.kernels.functions import native_loop
from zlb.kernels.targets import compile_cache

pytestmark = pytest.mark.slow

NEAR = [2**bits + step for bits in (31, 32, 53, 63, 64, 127, 128) for step in (-1, 0, 1)]
EDGES = sorted(
    {
        sign * size
        for size in (0, 1, 2, 3, 7, 2**62 + 5, 2**63 // 3, 2**63 // 3 + 1, *NEAR)
        for sign in (1, -1)
    }
)
CLASSES = {
    "signed": [edge for edge in EDGES if -(2**63) <= edge < 2**63],
    "unsigned": [edge for edge in EDGES if 0 <= edge < 2**64],
    "wide": EDGES,
}
HEAD = "import functools, itertools, math, operator\nimport numpy as np\nimport zlb\n"


@pytest.fixture(autouse=True)
def _review_at_once(monkeypatch):
    player.review_at_once(monkeypatch.setattr)


def play(body, count, outside="", start=0):
    """Compare a kernel with Python, and return the report."""
    source = f"{HEAD}{dedent(outside)}\n@zlb.kernel\ndef puzzle(n: int):\n{indent(dedent(body), '    ')}\n"
    report = player.play(DrawnKernel(source, {}, [(start, start + count)], 0))
    assert report["fault"] == ""
    return report


def check_compiled(*arguments, **keywords):
    assert play(*arguments, **keywords) == {"fault": "", "warnings": [], "left": 0}


def check_each(expressions, first, second):
    """Compute expressions of `a` and `b`, for each pair of values."""
    size = len(first) * len(second)
    lines = [f"a, b = FIRST[n % {len(first)}], SECOND[n // {len(first)} % {len(second)}]"]
    lines += [
        f"if n // {size} == {at}: return ({one}) % (2**61 - 1) + 1" for at, one in enumerate(expressions)
    ]
    check_compiled("\n".join(lines), size * len(expressions), f"FIRST, SECOND = {first}, {second}")


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", range(12))
def test_generated_kernels_agree_with_python(seed):
    report = player.play(draw_kernel(seed))
    assert report["fault"] == ""
    assert "internal error" not in str(report["warnings"])


@pytest.mark.nightly
@pytest.mark.parametrize("first", range(100, 400, 10))
def test_more_generated_kernels_agree_with_python(first):
    for seed in range(first, first + 10):
        test_generated_kernels_agree_with_python(seed)


@pytest.mark.parametrize(("first", "second"), [*product(("signed", "unsigned"), repeat=2), ("wide", "wide")])
def test_operators_at_the_edges_of_words(first, second):
    expressions = [f"a {operator} b" for operator in ("+", "-", "*", "&", "|", "^", "<", "<=", "==")]
    expressions += ["a // (b or 1)", "a % (b or 1)", "a << b % 131", "a >> b % 131", "a * b & 2**64 - 1"]
    check_each(expressions, CLASSES[first], CLASSES[second])


@pytest.mark.parametrize("values", CLASSES)
def test_operators_with_constants_at_the_edges_of_words(values):
    expressions = [
        "a + 1",
        "a - 1",
        "5 - a",
        "a * 3",
        "-3 * a",
        "-a",
        "~a",
        "abs(a)",
        "a**2",
        "a << 1",
        "a // -7",
    ]
    expressions += [
        "a % 2**64",
        "(a + 1) % 2**65",
        "a // 8",
        "a.bit_length()",
        "a.bit_count()",
        "math.isqrt(abs(a))",
    ]
    expressions += [
        "int(a * 2.0**-70 * 2**3)",
        "int(float(a) % 999.5)",
        "math.gcd(a, 2**40 * 21)",
        "a < 1e19",
    ]
    check_each(expressions, CLASSES[values], [0])


@pytest.mark.sampled(2)
@pytest.mark.parametrize("is_x86", {native_loop.IS_X86, False})
def test_long_division(is_x86, monkeypatch):
    monkeypatch.setattr(native_loop, "IS_X86", is_x86)
    wide_divisions.check_all()


def test_loops_count_with_wide_integers():
    body = """
        rest, step, steps = n + 2**100, 2**97 + 3 * n, 0
        while rest >= step:
            rest -= step
            steps += 1
        for last in range(rest, rest - 7 * n, -3):
            steps ^= last & 8
        return (rest + steps) % 1009 + 1
    """
    check_compiled(body, 20)


def test_a_division_that_llvm_has_added_needs_no_library():
    text = """
        define i64 @search(ptr %pair) {
          %a = load i128, ptr %pair, align 8
          %at = getelementptr i128, ptr %pair, i64 1
          %b = load i128, ptr %at, align 8
          %quotient = udiv i128 %a, %b
          %low = trunc i128 %quotient to i64
          ret i64 %low
        }
    """
    spec = native_loop.FunctionSpec("division", text)
    pair = np.array([5, 2**40, 3, 7], np.uint64)
    assert compile_cache.load_once(spec).call(pair.ctypes.data) == (2**104 + 5) // (7 * 2**64 + 3)

    class Unrepaired(native_loop.FunctionSpec):
        def build(self):
            return text

    assert compile_cache.load_once(Unrepaired("unrepaired", text)) is None


def test_a_wide_integer_rounds_to_the_nearest_float():
    ties = [(2**53 + odd) * 2**40 + step for odd in (1, 3) for step in (-1, 0, 1)]
    check_each(["int(float(a * b) / 2**41)"], ties, [1, -1])


def test_roots_are_exact_beside_squares():
    roots = [1, 2**26 + 1, 94_906_267, 3_037_000_499, 2**32 - 1, 2**32, 2**60 + 1]
    check_each(["math.isqrt(a * a + b)"], roots, [-1, 0, 1])


@pytest.mark.parametrize("exponent", [2, 0.5])
def test_powers_of_floats_round_as_pow_does(exponent):
    """About one in a thousand differs from the product or the square root."""
    check_compiled(f"return int((1 + n / 20011) ** {exponent} * 2**52)", 20_000)


def test_floats_divide_with_a_rest_as_in_python():
    values = [0.0, -0.0, 0.1, -0.1, 0.3, 0.9, 3.0, -3.0, 1e15 + 0.5]
    expressions = [
        f"int(math.atan(1 / ({one} or 1e-9)) * 2**50)" for one in ("a % b", "a // b", "math.fmod(a, b)")
    ]
    check_each(expressions, values, [0.1, -0.1, 0.3, 1.0, -3.0])


@pytest.mark.sampled(3)
@pytest.mark.parametrize("kind", ["uint8", "int8", "uint32", "int32", "uint64", "int64"])
def test_numpy_integers_wrap(kind):
    body = f"""
        state = np.{kind}(n % 100)
        for _ in range(9):
            state = state * state * np.{kind}(77) - np.{kind}(101) ^ state >> np.{kind}(3)
        return int(-state) % 2**61 + 1
    """
    check_compiled(body, 100)


def test_a_variable_may_change_its_class():
    body = """
        crc = 0xFFFF
        for shift in range(0, 8 * (n % 4), 8):
            crc = TABLE[(crc >> 8 ^ n >> shift & 255) & 255] ^ crc << 8 & 0xFFFF
        return int(crc * 3) + 1
    """
    check_compiled(body, 300, "TABLE = (np.arange(256) * 40503).astype(np.uint16)")


@pytest.mark.parametrize(
    "line",
    [
        "return n // (n - 3) + 9",
        "return 1 << n - 3",
        "return 2 ** (n - 3)",
        "return [1, 2, 3][n - 4]",
        "return TABLE[n - 4]",
        "return TABLE[n & 3]",
        "return {0: 1}[0] and KEYED[n]",
        "return np.uint8(250 + n)",
        "return np.uint8(1) + (253 + n)",
        "return int(math.sqrt(n - 3)) + 1",
        "return int(math.log(n))",
        "return int(1e308 * n) & 1",
        "return int(10.0 ** (n * 100)) & 1",
        "return int(1 / (n - 3.0))",
        "return n - 3",
        "return n + 2**63 - 3",
        "return max(range(n))",
        "return len(range(0, 9, n))",
        "a, b = [1] * n; return 1",
        "assert n != 3; return 1",
        "cells = np.zeros(2, np.int8); cells[0] = 125 + n; return 1",
        "return len(np.zeros(n - 3)) + 1",
        "if n > 3: late = 1\nreturn late",
    ],
)
def test_exceptions_and_special_cases_are_pythons(line):
    play(line, 9, "TABLE, KEYED = np.arange(1, 4), {1: 5, 4: 6}")


def test_large_integers_and_floats_compare_exactly():
    play("return (n == 2.0**53) + 2 * (n > 2.0**53) + 4 * (n / 3 == n // 3) + 8", 5, start=2**53 - 2)


def test_lists_are_shared_as_in_python():
    body = """
        small, large = [1], [2**70, 0.5]
        chosen = small if n % 2 else large
        for step in range(n):
            chosen.append(step)
        rows = [[0] * 2] * 2
        rows[0][1] = n
        return int(sum(small) + large[-1] * 4) + len(large) + rows[1][1]
    """
    check_compiled(body, 40)


def test_a_later_store_changes_the_layout_of_a_list():
    check_compiled(
        "items = [n & 7, 3, 5]\nitems[0] = n / 4\nreturn int(items[0] * 4) + items[1] * items[2]", 9
    )


def test_generators_run_in_step_with_their_consumers():
    outside = """
        def count_down(number, seen):
            while number:
                seen.append(number)
                yield number
                number -= 1
    """
    body = """
        seen = []
        for one in count_down(n, seen):
            if any(two == 4 for two in count_down(one - 1, seen)):
                continue
            if one == 2:
                break
        else:
            seen.append(100)
        for three in itertools.count(n, 3):
            if three % 5 == 0:
                return sum(seen) + three + 1
    """
    check_compiled(body, 12, outside)


def test_a_generator_in_a_variable_is_consumed_once():
    check_compiled("items = (k for k in range(n))\nreturn sum(items) + sum(items) + 1", 5)


def test_decorators_closures_and_other_kernels_are_compiled():
    outside = """
        def doubled(function):
            @functools.wraps(function)
            def wrapper(*arguments, **keywords):
                return 2 * function(*arguments, **keywords)
            return wrapper

        @doubled
        def shift(n, *, by=2**64):
            return n + by

        def make_adder(step):
            return lambda n: n + step

        add_one, add_two = make_adder(1), make_adder(2)

        @zlb.kernel
        def other(n: int):
            return n % 3
    """
    check_compiled("return (shift(n) + add_one(n) * add_two(n) + other(n)) % 1009", 20, outside)


def test_a_mask_needs_no_wider_integers(monkeypatch):
    monkeypatch.setattr("zlb.kernels.functions.loop_choice.REVIEW_NS", math.inf)
    body = """
        state = n
        for step in range(n):
            state = state * 6364136223846793005 + step << 3 ^ step
        state %= 2**64
        return (state >> 2) + 1
    """
    check_compiled(body, 50)


def test_a_mask_restores_only_the_bits_that_every_path_has_kept():
    body = """
        product = n * n if n & 1 else n * (2**100 + 1)
        return ((product & 2**128 - 1) >> 66) + 1
    """
    check_compiled(body, 6, start=2**40)


def test_halves_round_to_even():
    check_compiled(
        "return round(n / 2 - 3) + 9 + 100 * math.floor(n / 2) + 10_000 * math.ceil(n / 2 - 3) ** 2", 12
    )


def test_tables_keep_their_layout():
    outside = """
        SWAPPED = np.arange(6, dtype=">u2") * 999
        STRIDED = np.arange(24).reshape(2, 3, 4)[:, ::-1, ::2]
        TRUTHS = np.array([0, 1, 2, 0, 255, 0], np.uint8).view(bool)
        WIDE = [[-(2**100), 5], [2**90, -1], [0, 3]]
        RAGGED = [[1], [2, 3], (4, 5, 6)]
    """
    sums = "int(SWAPPED[n]) + int(STRIDED[n % 2, n % 3][1]) + int(TRUTHS[n]) + WIDE[n % 3][n % 2] + sum(RAGGED[n % 3])"
    check_compiled(f"return ({sums}) % 2**61", 6, outside)


def test_a_queue_moves_its_items():
    body = """
        queue, total = [(1, 2**70), (2, 3)], 0
        for step in range(n):
            queue.append((step, n))
            total = total * 3 + queue.pop(0 if step % 3 else step % 2 - 2)[0]
        return (total + sum(a * b for a, b in queue)) % 1009 + 1
    """
    check_compiled(body, 20)


def test_a_queue_reuses_the_places_of_removed_items():
    """It fills, empties and wraps around, beside a list that a wrong capacity would overwrite."""
    body = """
        queue, neighbour, total = [n], [7, 8, 9], 0
        for step in range(200):
            for _ in range(1 + (step % 40 < n)):
                queue.append(step)
            for _ in range(min(1 + (step % 40 > 39 - n), len(queue))):
                total = (total * 3 + queue.pop(0)) % 1009
            if step == 100:
                queue.insert(0, -1)
        return (total + sum(queue) + sum(neighbour)) % 1009 + 1
    """
    check_compiled(body, 40)


def test_reversed_reads_the_length_at_once():
    body = "items = [1, n]\nreturn sum(reversed(items), items.append(50) or 1)"
    check_compiled(body, 5)


@pytest.mark.parametrize("owner", ["LOCAL", "Settings"])
def test_attributes_that_a_hook_overrules_are_pythons(owner):
    outside = """
        import threading

        class Local(threading.local):
            step = 1

        class Meta(type):
            step = property(lambda cls: 2)

        class Settings(metaclass=Meta):
            step = 1

        LOCAL = Local()
        LOCAL.step = 2
    """
    play(f"return n + {owner}.step", 5, outside)
