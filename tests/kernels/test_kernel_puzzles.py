"""Masks, chains of hashes and lists of digests: compiled loops find what hashlib finds."""

import random

import numpy as np
import pytest
from msgspec.structs import replace

from tests.modes.puzzles import DrawnPuzzle, draw_puzzle
from zlb.kernels import KernelError, load_kernel
from zlb.kernels.hashes.codegen.digest_filter import DigestFilter
from zlb.kernels.hashes.functions.ripemd160 import RIPEMD160
from zlb.kernels.hashes.puzzles.encoding import describe_foreign_syntax, read_encoding
from zlb.kernels.hashes.puzzles.matching import rule_for_list
from zlb.kernels.interface import Pattern
from zlb.kernels.targets import native

NUMBERS = range(1_234_000, 1_237_000)
GO_ON = np.zeros(1, np.uint8)
SAMPLE = Pattern(0x7F, 5)
VARIANTS = [variant.name for variant in native.list_supported()]
VECTORS = [name for name in VARIANTS if not native.VARIANTS[name].sha]


def compare(puzzle, variant, monkeypatch):
    monkeypatch.setenv("ZLB_SIMD", variant)
    search = load_kernel(puzzle.algo).prepare(puzzle.params)
    search.expect_long_run()
    expected = puzzle.solve(NUMBERS)
    assert expected
    for patterns in (), (SAMPLE,):
        found = search.search(NUMBERS.start, NUMBERS.stop, GO_ON, 10**6, patterns)
        assert (found.stopped_at, list(found.hits)) == (NUMBERS.stop, expected)
    sampled = (n for n in NUMBERS if search.sampled_word(puzzle.hash(n)) & SAMPLE.mask == SAMPLE.value)
    assert found.samples == (tuple(sampled),)


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize(
    "seed", [*range(4), *(pytest.param(n, marks=pytest.mark.nightly) for n in range(4, 40))]
)
def test_generated_puzzles_equal_hashlib(seed, monkeypatch):
    rng = random.Random(seed)
    compare(draw_puzzle(rng, NUMBERS), VECTORS[seed % 2 % len(VECTORS)], monkeypatch)


@pytest.mark.sampled(4)
@pytest.mark.slow
@pytest.mark.parametrize("chain", ["md5 hex md5", "sha1 sha512", "blake2b-160 hex sha1", "sha512 hex md5"])
def test_one_digest_is_found_across_word_sizes_and_byte_orders(chain, monkeypatch):
    first, *then = chain.split()
    compare(DrawnPuzzle(first, tuple(then)).plant([NUMBERS[777]]), VECTORS[0], monkeypatch)


@pytest.mark.sampled(2)
@pytest.mark.slow
@pytest.mark.parametrize("variant", VARIANTS)
def test_each_variant_looks_up_a_list_after_a_hex_stage(variant, monkeypatch):
    compare(DrawnPuzzle("sha256", ("hex", "sha256")).plant(NUMBERS[::7], 1500), variant, monkeypatch)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("then", "planted"), [((), 1), pytest.param(("hex", "sha512"), 99, marks=pytest.mark.nightly)]
)
def test_loops_with_the_lanes_and_passes_of_avx512_on_any_cpu(then, planted, monkeypatch):
    wide = replace(native.VARIANTS["avx512"], cpu="", ternary=False)
    monkeypatch.setattr("zlb.kernels.hashes.searching.search.HashSearch._variant", wide)
    compare(DrawnPuzzle("sha1", then).plant(NUMBERS[-planted:]), "generic", monkeypatch)


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize(("algo", "prefix_bytes"), [("md5", 0), ("md5", 50), ("sha1", 3)])
def test_a_mask_may_have_literals_anywhere_and_straddle_blocks(algo, prefix_bytes, monkeypatch):
    mask = "x", "?u", "?l", "?s", "?l", "_literal_", "?d", "é!"
    compare(DrawnPuzzle(algo, mask=mask, prefix="p" * prefix_bytes, suffix="s"), VECTORS[0], monkeypatch)


def test_a_list_stays_out_of_the_numba_kernel(monkeypatch):
    monkeypatch.delenv("ZLB_SIMD", raising=False)
    assert not load_kernel("sha256").prepare({"digests": [bytes(32)]}).can_move_to_numba


def test_the_filter_passes_all_listed_digests_and_hardly_any_other():
    rng = random.Random(1)
    listed = [rng.randbytes(16) for _ in range(2000)]
    digest_filter = DigestFilter(rule_for_list(listed, 128).word_test(), "big")
    assert all(map(digest_filter.passes, listed))
    assert not any(digest_filter.passes(rng.randbytes(16)) for _ in range(20_000))


def test_a_lower_bound_can_be_little_endian_as_in_nano():
    params = {"at_least": b"\xf8" + bytes(7), "match": "bitcoin"}
    check = load_kernel("blake2b-64").checker(params)
    expected = [n for n in range(500) if DrawnPuzzle("blake2b-64").hash(n)[-1] >= 0xF8]
    assert expected and list(filter(check, range(500))) == expected


def test_ripemd160_hashes_several_blocks():
    assert RIPEMD160.digest(b"1234567890" * 8).hex() == "9b752e45573d4b39f4dbd3323cab82bf63326bfb"


@pytest.mark.parametrize(
    ("mask", "count", "first", "last"),
    [
        ("?u?l-?d!", 6760, "Aa-0!", "Zz-9!"),
        ("??1,?h", 16, "?1,0", "?1,f"),
        ("?a", 95, "a", "~"),
        ("$HEX[4?d]", 10, "$HEX[244845585b34305d]", "$HEX[244845585b34395d]"),
        ("?b", 256, "$HEX[00]", "$HEX[ff]"),
        (r"aab?d,?1\,,?1?2", 12 * 13, "aa", "9,"),
    ],
)
def test_a_mask_counts_from_its_right_end(mask, count, first, last):
    encoding = read_encoding(f"mask:{mask}")
    assert (encoding.capacity, encoding.spell(0), encoding.spell(count - 1)) == (count, first, last)
    assert bool(describe_foreign_syntax(encoding.name)) == (mask == "??1,?h")  # it looks like an unused set


@pytest.mark.parametrize(
    ("params", "message"),
    [
        ({"encoding": "mask:?d?"}, "unknown set"),
        ({"encoding": "mask:?1"}, "does not define"),
        ({"encoding": "mask:ab,?1,?1"}, "does not use"),
        ({"encoding": "mask:,?1?d"}, "one or more"),
        ({"encoding": "mask:"}, "at least one set"),
        ({"encoding": "mask:?d\r"}, "cannot contain"),
        ({"encoding": "mask:" + "?d" * 65}, "at most 64"),
        ({"then": "md5,hex"}, "followed by a hash"),
        ({"then": "md4"}, "unknown step"),
        ({"then": 5}, "must be a string"),
        ({"then": ",".join(["md5"] * 8)}, "at most 7"),
        ({"then": "sha1"}, "must have 20 bytes"),
        ({"digests": []}, "1 to 2,000"),
        ({"digests": [bytes(16)] * 2001}, "1 to 2,000"),
        ({"digests": [[]]}, "must be bytes"),
        ({"match": "leading"}, "cannot be combined"),
    ],
)
def test_invalid_puzzles_are_refused(params, message):
    with pytest.raises(KernelError, match=message):
        load_kernel("md5").validate({"digests": [bytes(16)]} | params, [])
