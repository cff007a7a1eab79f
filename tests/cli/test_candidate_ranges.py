"""What each `--range` means for a user's function."""

import pytest

import zlb
from zlb.cli.options.candidate_ranges import assign_ranges, describe_overlap
from zlb.cli.options.range_files import RangesType
from zlb.core.range_syntax import RangeError
from zlb.kernels import KernelError, load_kernel
from zlb.kernels.candidates import PARAMETER

PLAIN = (0, 5), (7, 9)


@zlb.kernel
def pair(a: int, b: int, c: int = 1) -> bool:
    return a == b + c


@zlb.kernel
def with_default(n: int, digits: int = 3) -> bool:
    return n == digits


@zlb.kernel
def salted(n: int, salt: str, count: int) -> bool:
    return n == len(salt) * count


@pytest.mark.parametrize(
    ("text", "meaning"),
    [
        ("1:9", (1, 9)),
        ("9-2:9", (7, 9)),
        ("-100:101", range(-100, 101)),
        (" -2**4+1 : -1k+999", range(-15, -1)),
        (":9:2", range(0, 9, 2)),
        ("9:0:-3", range(9, 0, -3)),
        ("-5:+3", range(-5, -2)),
        ("5:+3:-10", range(5, -25, -10)),
    ],
)
def test_a_range_may_have_signs_and_a_step(text, meaning):
    assert RangesType().parse(text) == (meaning,)


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("0:9:0", "step is 0"),
        ("0:9:-1", "empty"),
        ("5:-5", "empty"),
        ("-5:+-3", "negative"),
        ("--5:3", "negative"),
        ("-5", "needs a colon"),
        ("0:9:", "expected a number for the step"),
        ("0:9:1:1", "unexpected text"),
    ],
)
def test_a_wrong_signed_range_is_explained(text, reason):
    with pytest.raises(RangeError, match=reason):
        RangesType().parse(text)


@pytest.mark.parametrize(
    ("kernel", "params"),
    [(pair, {"b": 2}), (with_default, {}), (salted, {}), (pair, {PARAMETER: "ranges:0:9:1,0:9:1"})],
)
def test_ranges_are_united_unless_the_second_parameter_is_an_integer_without_a_value(kernel, params):
    assert assign_ranges(kernel, params, PLAIN) == (params, list(PLAIN))


@pytest.mark.parametrize(
    ("kernel", "ranges", "described"),
    [
        (pair, PLAIN, "0:5:1,7:9:1"),
        (pair, [*PLAIN, range(3, -3, -2)], "0:5:1,7:9:1,3:-3:-2"),
        (with_default, [range(-1, 2)], "-1:2:1"),
    ],
)
def test_ranges_go_to_the_first_parameters(kernel, ranges, described):
    assert assign_ranges(kernel, {}, ranges) == ({PARAMETER: f"ranges:{described}"}, [])


@pytest.mark.parametrize("ranges", [(), PLAIN[:1]])
def test_too_few_ranges_get_both_spellings(ranges):
    with pytest.raises(
        KernelError, match=r"parameter b: write --param b=VALUE .* or --range A:B --range A:B to"
    ):
        assign_ranges(pair, {}, ranges)


def test_the_first_parameter_without_a_range_is_named():
    def triple(a: int, b: int, c: int) -> bool:
        return a == b + c

    with pytest.raises(KernelError, match="needs the parameter c"):
        assign_ranges(zlb.kernel(triple), {}, PLAIN)


def test_a_kernel_of_words_gets_no_ranges():
    def longer(word: str, size: int) -> bool:
        return len(word) > size

    assert assign_ranges(zlb.kernel(longer), {}, PLAIN) == ({}, list(PLAIN))


@pytest.mark.parametrize("kernel", [with_default, load_kernel("md5")])
def test_a_signed_range_is_never_part_of_a_union(kernel):
    with pytest.raises(KernelError, match="the only range of its parameter"):
        assign_ranges(kernel, {}, [range(-1, 2), (5, 9)])


def test_overlapping_ranges_point_to_a_default():
    assert "to digits, remove its default" in describe_overlap(with_default, {})
    assert "default" not in describe_overlap(with_default, {"digits": 3})
