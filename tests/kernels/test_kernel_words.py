"""Compiled loops find the same words as hashlib, and a miscompiled one is replaced."""

import hashlib
from random import Random

import pytest
from llvmlite import ir

from zlb.core.text_input import WORD_PATTERNS
from zlb.kernels import load_kernel
from zlb.kernels.hashes.codegen import text_scan, word_loop
from zlb.kernels.hashes.codegen.llvm import I64
from zlb.kernels.hashes.functions.registry import HASHES
from zlb.kernels.hashes.puzzles.chain import read_chain
from zlb.kernels.hashes.searching import words
from zlb.kernels.hashes.searching.words_compiled import TEXT_BYTES_MAX, WordLoop
from zlb.kernels.targets import compile_cache, native
from zlb.kernels.word_lists import search_part

pytestmark = pytest.mark.slow
VECTORS = native.list_by_preference(sha256=False)
WORDS = [Random(size).randbytes(size).replace(b"\n", b"\0") for size in Random(1).sample(range(301), 301)]
CHAINS = [
    *({"name": name} for name in HASHES),
    {"name": "md5", "times": 5},
    {"name": "md5", "then": "hex,sha512"},
    {"name": "sha3_256", "then": "sha1"},
]


@pytest.fixture(autouse=True)
def new_finders(monkeypatch):
    monkeypatch.delenv(native.VARIABLE, raising=False)
    words.get_finder.cache_clear()


@pytest.fixture
def warnings(monkeypatch, tmp_path):
    """Of a process with an empty cache."""
    monkeypatch.setenv(compile_cache.DIRECTORY_VARIABLE, str(tmp_path))
    monkeypatch.setattr(compile_cache, "_loaded", {})
    lines = []
    monkeypatch.setattr(words, "log_once", lines.append)
    return lines


def list_cases():
    """Each kind of padding is tested for each commit."""
    for variant in VECTORS:
        for chain in CHAINS:
            name = " ".join(map(str, chain.values()))
            is_quick = variant is VECTORS[0] and name in ("md5 5", "sha256", "sha3_256", "blake2b-160")
            marks = () if is_quick else pytest.mark.nightly
            yield pytest.param(variant, chain, marks=marks, id=f"{variant.name} {name}")


@pytest.mark.parametrize(("variant", "chain"), list(list_cases()))
def test_words_of_each_length_are_found_between_any_prefix_and_suffix(variant, chain):
    hashes = read_chain(**chain)
    block = hashes.stages[0].function.block_bytes
    params = dict(chain)
    kernel = load_kernel(params.pop("name"))
    content = b"before\n" + b"\n".join(WORDS) + b"\nafter"
    for sizes in (0, 0), (3, 1), (block - 1, 0), (block, 0), (2 * block + 9, 700):
        prefix, suffix = map(Random(2).randbytes, sizes)
        digests = hashes.digests(prefix, [word + suffix for word in WORDS])
        for first in 0, 1:
            goal = {"prefix": prefix, "suffix": suffix, "digests": digests[first::2]}
            loop = WordLoop(kernel.word_puzzle(params | goal), variant)
            found = loop.find(content, 7, len(content) - 6)
            assert found == (301, list(range(first, 301, 2)), WORDS[first::2])
    assert not loop.find_fault()


def assert_agrees(listed, algo="md5", **params):
    kernel = load_kernel(algo)
    content = b"\n".join(listed) + b"\n"
    hits = [(at, listed[at], digest) for at, digest in kernel.find_words(params, listed)]
    assert search_part(kernel, params, content, (0, len(content))) == (len(listed), hits)
    return hits


@pytest.mark.parametrize("algo", ["md5", "sha3_256", pytest.param("sha512", marks=pytest.mark.nightly)])
def test_each_kind_of_test_has_the_hits_of_hashlib(monkeypatch, algo):
    monkeypatch.setenv(native.VARIABLE, "llvmlite")
    digest = hashlib.new(algo, WORDS[7]).digest()
    assert assert_agrees(WORDS, algo, digest=digest)
    assert not assert_agrees(WORDS, algo, digest=b"?" + digest[1:])  # only hashlib tells the difference
    assert assert_agrees(WORDS, algo, difficulty=3)
    assert assert_agrees(WORDS, algo, target=b"\x21" * len(digest), match="leading")


def test_odd_parts_have_the_hits_of_hashlib(monkeypatch):
    monkeypatch.setenv(native.VARIABLE, "llvmlite")
    for listed in [b""] * 999, [b""], [b"a"], [b"a" * TEXT_BYTES_MAX], [b"a" * TEXT_BYTES_MAX, b"b"]:
        assert assert_agrees(listed, difficulty=0)


def test_short_lists_and_simd_hashlib_compile_nothing(warnings, monkeypatch):
    assert_agrees(WORDS, difficulty=2)
    monkeypatch.setenv(native.VARIABLE, "hashlib")
    assert_agrees(WORDS * 4, difficulty=2)
    assert not compile_cache._loaded and not warnings


def test_many_short_parts_lead_to_the_compiled_loop(monkeypatch):
    monkeypatch.setattr(compile_cache, "_loaded", {})
    monkeypatch.setattr(words, "cpu_clock", iter(range(9)).__next__)
    for loops in 0, 1:
        assert_agrees(WORDS, difficulty=2)
        assert len(compile_cache._loaded) == loops


def test_a_fault_in_one_lane_costs_no_hit(warnings, monkeypatch):
    emit = word_loop._WordEmitter._list_passing

    def emit_wrongly(emitter, vector, level):
        lost = 1 << emitter.spec.lanes - 1 if emitter.spec.variant.name == VECTORS[0].name else 0
        return emitter.b.and_(emit(emitter, vector, level), I64(~lost))

    monkeypatch.setattr(word_loop._WordEmitter, "_list_passing", emit_wrongly)
    assert_agrees(WORDS * 4, "sha3_256", difficulty=1)
    (warning,) = warnings
    assert f"{VECTORS[0].name} loop for sha3_256 failed its self-test" in warning


def test_hashlib_replaces_a_broken_compiler(warnings, monkeypatch):
    monkeypatch.delattr(ir, "Module")
    assert_agrees(WORDS * 4, difficulty=1)
    (warning,) = warnings
    assert "cannot be compiled" in warning


def test_a_scan_that_miscounts_is_not_used(warnings, monkeypatch):
    monkeypatch.setattr(text_scan, "count_bits", lambda b, bits: I64(0))
    assert words.load_scan((b"\r",)) is None
    assert warnings[-1].endswith("using hashlib")


def test_the_scan_sees_a_pattern_at_any_place_and_nothing_beyond_its_bounds():
    scan = words.load_scan(WORD_PATTERNS)
    for pattern in WORD_PATTERNS:
        for place in range(200):
            content = (b"x" * place + pattern).ljust(210, b"x")
            text = content[2:194]
            assert scan(content, 2, 194) == (text.count(b"\n"), {one for one in WORD_PATTERNS if one in text})
