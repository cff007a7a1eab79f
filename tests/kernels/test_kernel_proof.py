"""A miscompiled search loop is caught before it misses a hit, and the next variant takes over."""

import hashlib

import numpy as np
import pytest
from llvmlite import ir

from tests.support.processes import LOOP_FALLBACK
from zlb.kernels import KernelError, load_kernel
from zlb.kernels.hashes.codegen import search_loop
from zlb.kernels.hashes.codegen.llvm import I32
from zlb.kernels.hashes.codegen.message_rows import Layout
from zlb.kernels.hashes.functions.fips180 import SHA256
from zlb.kernels.hashes.functions.md5 import MD5
from zlb.kernels.hashes.puzzles.chain import read_chain
from zlb.kernels.hashes.puzzles.encoding import read_encoding
from zlb.kernels.hashes.puzzles.matching import WordTest
from zlb.kernels.hashes.searching import loop_proof, search
from zlb.kernels.hashes.searching.candidates_compiled import CompiledFinder
from zlb.kernels.interface import Pattern
from zlb.kernels.targets import compile_cache, native

pytestmark = pytest.mark.slow
VECTORS = native.list_by_preference(sha256=False)
WIDEST = VECTORS[0]
TEST = WordTest(3, "little", Pattern(0xFF, 0))
SAMPLES = (Pattern(0xFFFF, 0x1234),)
NUMBERS = range(100_000, 200_000)
DIGESTS = {n: hashlib.md5(b"%d" % n).digest() for n in NUMBERS}


@pytest.fixture
def forbid_fallback():
    """Overrides the fixture in conftest.py."""


@pytest.fixture(autouse=True)
def new_process(tmp_path, monkeypatch):
    monkeypatch.setenv(compile_cache.DIRECTORY_VARIABLE, str(tmp_path))
    monkeypatch.delenv(native.VARIABLE, raising=False)
    monkeypatch.setattr(compile_cache, "_loaded", {})
    search.warn_of_fault.cache_clear()


def miscompile(monkeypatch, variants, comparison):
    """Make the last lane of one comparison always fail. Those of the rule come first, one for each stream."""
    emit = search_loop._LoopEmitter._unless_all

    def emit_wrongly(emitter, fails):
        if emitter.spec.variant in variants:
            at = min(comparison(emitter.spec), len(fails) - 1)
            wrong = emitter.b.insert_element(fails[at], ir.IntType(1)(1), I32(fails[at].type.count - 1))
            fails = [*fails[:at], wrong, *fails[at + 1 :]]
        return emit(emitter, fails)

    monkeypatch.setattr(search_loop._LoopEmitter, "_unless_all", emit_wrongly)


def find(params, patterns=()):
    found = (
        load_kernel("md5")
        .prepare(params)
        .search(NUMBERS.start, NUMBERS.stop, np.zeros(1, np.uint8), 9999, patterns)
    )
    assert found.stopped_at == NUMBERS.stop
    return [hit.n for hit in found.hits]


@pytest.mark.skipif(len(VECTORS) < 2, reason="not applicable: this CPU has one variant")
def test_a_fault_in_one_lane_costs_no_hit_even_if_the_loop_comes_from_the_cache(monkeypatch, caplog):
    hits = [n for n, digest in DIGESTS.items() if not digest[-1]]
    with monkeypatch.context() as faulty:
        miscompile(faulty, [WIDEST], lambda spec: spec.streams - 1)
        faulty.setattr(loop_proof, "find_fault", lambda *_: "")
        assert set(find({"difficulty": 8}, SAMPLES)) < set(hits), "without the proof, hits are lost"
    monkeypatch.setattr(compile_cache, "_loaded", {})
    assert find({"difficulty": 8}, SAMPLES) == find({"difficulty": 8}, SAMPLES) == hits
    (warning,) = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert (
        f"the {WIDEST.name} loop for md5 failed" in warning
        and f"a hit in lane {WIDEST.lanes - 1} " in warning
    )
    assert warning.endswith(f"using {VECTORS[1].name}")


def test_hashlib_searches_if_the_early_test_of_every_variant_is_faulty(monkeypatch, caplog):
    monkeypatch.setattr(native, "list_supported", lambda: (WIDEST,))
    miscompile(monkeypatch, [WIDEST], lambda _spec: 0)
    wanted = NUMBERS[WIDEST.lanes - 1]
    assert find({"digest": DIGESTS[wanted]}) == [wanted]
    assert caplog.messages[-1].endswith("using hashlib")


def break_compiler(monkeypatch, variants):
    compile_loop = compile_cache.compile_loop

    def compile_or_fail(spec):
        if spec.variant in variants:
            raise RuntimeError("LLVM IR parsing error\n<string>:1:1")
        return compile_loop(spec)

    monkeypatch.setattr(compile_cache, "compile_loop", compile_or_fail)


@pytest.mark.parametrize("broken", [1, len(VECTORS)])
def test_a_loop_that_cannot_be_compiled_is_replaced_with_one_warning(broken, monkeypatch, caplog):
    break_compiler(monkeypatch, VECTORS[:broken])
    assert find({"difficulty": 8}) == [n for n, digest in DIGESTS.items() if not digest[-1]]
    successor = [*(variant.name for variant in VECTORS), "hashlib"][broken]
    (warning,) = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert warning.endswith(f"cannot be compiled (RuntimeError: LLVM IR parsing error); using {successor}")
    assert LOOP_FALLBACK.search(warning)


@pytest.mark.parametrize("name", ["llvmlite", WIDEST.name])
def test_a_demanded_loop_that_cannot_be_compiled_is_an_error(name, monkeypatch):
    monkeypatch.setenv(native.VARIABLE, name)
    break_compiler(monkeypatch, [WIDEST])
    with pytest.raises(KernelError, match="demands cannot be compiled"):
        find({"difficulty": 8})


def test_a_demanded_loop_that_misses_hits_is_still_replaced(monkeypatch, caplog):
    monkeypatch.setenv(native.VARIABLE, WIDEST.name)
    miscompile(monkeypatch, [WIDEST], lambda _spec: 0)
    wanted = NUMBERS[WIDEST.lanes - 1]
    assert find({"digest": DIGESTS[wanted]}) == [wanted]
    assert "failed its self-test" in caplog.text


def make_finder(encoding, digits):
    return CompiledFinder(Layout(MD5, [b""], read_encoding(encoding), digits, b""), read_chain("md5"), WIDEST)


def test_a_loop_that_misses_samples_fails(monkeypatch):
    miscompile(monkeypatch, [WIDEST], lambda _spec: 99)
    assert loop_proof.find_fault(make_finder("dec", 4), TEST, ()).startswith(
        f"a sample in lane {WIDEST.lanes - 1} "
    )


def test_a_proof_with_short_rows_does_not_vouch_for_the_other_lanes(monkeypatch):
    miscompile(monkeypatch, [WIDEST], lambda spec: spec.streams - 1)
    short, long = make_finder("[ab]:1", 1), make_finder("dec", 4)
    assert short.choose_spec(TEST) == long.choose_spec(TEST)
    assert not loop_proof.find_fault(short, TEST, ())
    assert loop_proof.find_fault(long, TEST, ())


@pytest.mark.parametrize("versions", [1, 4])
def test_a_digest_is_planted_in_every_lane_and_stream(monkeypatch, versions):
    prefixes = [bytes([version]) + bytes(75) for version in range(versions)]
    finder = CompiledFinder(
        Layout(SHA256, prefixes, read_encoding("u32le"), 4, b""), read_chain("sha256"), WIDEST
    )
    spec, places, real_find = finder.choose_spec(TEST), [], CompiledFinder.find

    def record(self, rows, *arguments):
        found = real_find(self, rows, *arguments)
        places.extend(n % (spec.step * versions) for n in found.passed[0])
        return found

    monkeypatch.setattr(CompiledFinder, "find", record)
    assert not loop_proof.find_fault(finder, TEST, ())
    assert not loop_proof.find_fault(finder, TEST, ())
    assert sorted(places) == list(range(spec.step * versions)), "once in a process"
