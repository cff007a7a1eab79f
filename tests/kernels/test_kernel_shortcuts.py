"""The generator's shortcuts lose no hit and no sample: a digest is planted, with digits anywhere in a block.

The shortcuts are early rejection, SHA-1's schedule in columns, bit slices and merged ternary logic. Which of them apply
depends on the words that the digits are in, and each choice is a loop to compile. So a run takes a few seeded layouts;
with `--kernel-seed` it takes every position and every message length up to two blocks, in about ten minutes:

    pytest tests/kernels/test_kernel_shortcuts.py --kernel-seed 1
"""

import hashlib
import itertools
import subprocess
import sys
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock, patch

import numpy as np
import pytest
from llvmlite import ir
from msgspec.structs import replace

from zlb.calls.client.options import Options
from zlb.kernels import KernelError, load_kernel
from zlb.kernels.hashes.codegen import partial_evaluation, search_loop
from zlb.kernels.hashes.codegen.message_rows import Layout
from zlb.kernels.hashes.functions.fips180 import SHA1, SHA256, SHA512
from zlb.kernels.hashes.functions.fips202 import SHA3_256
from zlb.kernels.hashes.functions.md5 import MD5
from zlb.kernels.hashes.puzzles.chain import read_chain
from zlb.kernels.hashes.puzzles.encoding import read_encoding
from zlb.kernels.hashes.puzzles.matching import WordTest
from zlb.kernels.hashes.searching import loop_tiers
from zlb.kernels.hashes.searching.candidates_compiled import CompiledFinder
from zlb.kernels.interface import Found, Hit, Pattern
from zlb.kernels.targets import compile_cache, native
from zlb.kernels.targets.native import NUMBA, SHANI_SHA1, VARIABLE, VARIANTS, list_supported
from zlb.membership.grid_target import GridTarget
from zlb.search.grid_search import make_request

BLOCK_BYTES = {"md5": 64, "sha1": 64, "sha256": 64, "sha512": 128, "sha3_256": 136}
ENCODINGS = {
    "[a-z]:7": (26**3, lambda n: bytes(97 + n // 26**place % 26 for place in range(6, -1, -1))),
    "dec:8": (10**4, lambda n: b"%08d" % n),
    "u32le": (2**16, lambda n: n.to_bytes(4, "little")),
}
"""An integer at which a row begins, and the encoder."""
WINDOW = 120
QUICK_LAYOUTS = 1
EMULATED = replace(VARIANTS["avx512"], name="emulated_avx512", cpu="", needs=())
"""The code for AVX-512, compiled for this CPU, with a function in place of `vpternlog`."""
SHA256_ONLY = [NUMBA, *(variant.name for variant in list_supported() if variant.sha)]
CASES = [
    *(
        (kernel, variant.name)
        for kernel in BLOCK_BYTES
        for variant in (*list_supported(), EMULATED)
        if not variant.sha
    ),
    *(("sha256", name) for name in SHA256_ONLY),
]


def declare_with_ternary(b, name, returns, *takes, declare=partial_evaluation.declare):
    if "pternlog" not in name:
        return declare(b, name, returns, *takes)
    function = declare(b, "ternary", returns, *takes)
    if function.is_declaration:
        function.linkage = "internal"
        b, (*words, table) = ir.IRBuilder(function.append_basic_block()), function.args
        result = returns(0)
        for row in range(8):
            x, y, z = (word if row & 4 >> at else b.not_(word) for at, word in enumerate(words))
            is_set = b.trunc(b.lshr(table, table.type(row)), ir.IntType(1))
            result = b.select(is_set, b.or_(result, b.and_(b.and_(x, y), z)), result)
        b.ret(result)
    return function


@pytest.fixture
def emulated_avx512(monkeypatch):
    supported = (*list_supported(), EMULATED)
    monkeypatch.setitem(VARIANTS, EMULATED.name, EMULATED)
    monkeypatch.setattr(native, "list_supported", lambda: supported)
    monkeypatch.setattr(partial_evaluation, "declare", declare_with_ternary)


def check_planted(rng, kernel, encoding, prefix_bytes, suffix_bytes, times=1, also_quick=False):
    row, encode = ENCODINGS[encoding]
    prefix, suffix = rng.randbytes(prefix_bytes), rng.randbytes(suffix_bytes)
    start = rng.randrange(1, 9000) * row - rng.randrange(WINDOW)
    digests = {n: prefix + encode(n) + suffix for n in range(start, start + WINDOW)}
    for _ in range(times):
        digests = {n: hashlib.new(kernel, message).digest() for n, message in digests.items()}
    planted = rng.choice(list(digests))
    params = {"prefix": prefix, "suffix": suffix, "encoding": encoding, "times": times}
    quick, fast = (load_kernel(kernel).prepare(params | {"digest": digests[planted]}) for _ in range(2))
    fast.expect_long_run()
    words = {n: int.from_bytes(digest[-4:], "little") for n, digest in digests.items()}
    for patterns in ((), (Pattern(3, 1), Pattern(2**32 - 1, rng.choice(list(words.values()))))):
        samples = tuple(tuple(n for n in words if words[n] & mask == value) for mask, value in patterns)
        wanted = Found(start + WINDOW, (Hit(planted, digests[planted]),), samples)
        with patch.object(loop_tiers.LoopTiers, "_prepare_fast", return_value=False):
            for search in (quick, fast) if also_quick else (fast,):
                found = search.search(start, start + WINDOW, np.zeros(1, np.uint8), 2, patterns)
                assert found == wanted, (params, start)


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.usefixtures("emulated_avx512")
@pytest.mark.parametrize(("kernel", "variant"), CASES)
def test_a_planted_digest_and_all_samples_are_found(kernel, variant, monkeypatch, request):
    monkeypatch.setenv(VARIABLE, variant)
    seed, block = request.config.getoption("--kernel-seed"), BLOCK_BYTES[kernel]
    rng = Random(f"{seed} {kernel} {variant}")
    layouts = [(prefix, 0) for prefix in range(block + 8)]
    if seed is None:
        layouts = rng.sample(layouts[: block - 24], QUICK_LAYOUTS)  # of one block, where all shortcuts apply
    else:
        layouts += [(0, suffix) for suffix in range(1, 2 * block)]
        layouts += [(prefix, rng.randrange(block)) for prefix in rng.sample(range(block), 8)]
        check_planted(rng, kernel, "[a-z]:7", 0, 0, times=3)
    for prefix, suffix in layouts:
        for encoding in ENCODINGS:
            if seed is not None or encoding == "[a-z]:7":
                check_planted(rng, kernel, encoding, prefix, suffix, also_quick=seed is not None)


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("kernel", "encoding", "prefix", "suffix", "times"),
    [
        ("md5", "[a-z]:7", 0, 0, 1),
        ("md5", "u32le", 0, 70, 2),
        ("sha1", "u32le", 62, 0, 1),  # digits in two blocks
        ("sha1", "[a-z]:7", 121, 0, 2),  # digits up to the end of the second block
        ("sha1", "dec:8", 70, 80, 1),  # a midstate before the passes of the first block, and a tail after
        ("sha3_256", "dec:8", 0, 140, 3),
    ],
)
def test_shortcuts_in_several_blocks_and_iterations(kernel, encoding, prefix, suffix, times, monkeypatch):
    monkeypatch.setenv(VARIABLE, list_supported()[0].name)
    check_planted(Random(0), kernel, encoding, prefix, suffix, times)


@pytest.mark.slow
@pytest.mark.parametrize(("word", "prefix_bytes"), [(0, 0), (1, 11), (2, 62), (3, 114)])
def test_bit_slices_compute_all_bits_of_any_tested_word(word, prefix_bytes):
    """The last round computes only that word. The digits are in each of the five columns in turn."""
    variant = VARIANTS["avx2"] if VARIANTS["avx2"] in list_supported() else VARIANTS["generic"]
    prefix = Random(word).randbytes(prefix_bytes)
    layout = Layout(SHA3_256, [prefix], read_encoding("dec:8"), 8, b"")
    finder = CompiledFinder(layout, read_chain(layout.function.name), replace(variant, slices=True))
    digests = [hashlib.sha3_256(prefix + b"%08d" % n).digest() for n in range(WINDOW)]
    for half, (n, digest) in itertools.product((2 * word, 2 * word + 1), enumerate(digests)):
        value = int.from_bytes(digest[4 * half : 4 * half + 4], "little")
        test = WordTest(half, "little", Pattern(2**32 - 1, value))
        assert finder.find(layout.rows(0, WINDOW), test, (), np.zeros(1, np.uint8), 2).passed == [[n]]


@pytest.mark.slow
def test_a_known_block_header_is_found_in_each_rolled_version(monkeypatch):
    monkeypatch.setenv(VARIABLE, "generic")
    kernel, params = load_kernel("sha256d"), {"prefix": bytes(76), "encoding": "u32le", "versions": 4}
    for n in range(100, 104):
        digest = kernel.checker(params | {"difficulty": 0})(n)
        found = kernel.prepare(params | {"digest": digest}).search(0, 200, np.zeros(1, np.uint8), 2)
        assert found.hits == (Hit(n, digest),)


@pytest.mark.slow
@pytest.mark.parametrize("verify", ["shares", "none"])
@pytest.mark.sampled(2)
def test_a_search_with_shortcuts_gets_a_valid_certificate(verify, tmp_path):
    zlb, digest = [sys.executable, "-m", "zlb"], hashlib.sha1(b"aabzlbx").hexdigest()
    search = f"submit -a sha1 --digest {digest} -e [a-z]:7 -r :2000000 --all --local 1 --verify {verify}"
    files = "--certificate", tmp_path / "job.cert", "--state-dir", tmp_path
    assert (
        subprocess.check_output([*zlb, *search.split(), *files], text=True) == f"903861\t{digest}\taabzlbx\n"
    )
    subprocess.run([*zlb, "verify", tmp_path / "job.cert"], check=True)


@pytest.mark.parametrize(
    ("function", "varying", "rounds"),
    [(MD5, 0, 45), (MD5, 1, 52), (SHA1, 1, 75), (SHA256, 1, 57), (SHA512, 0, 73)],
)
@pytest.mark.slow
def test_early_rejection_needs_only_the_first_rounds(function, varying, rounds, monkeypatch):
    ends, needed = [], []  # the sums that each round leaves in the state; the words that the test needs

    def noting_round(e, *arguments):
        state = function.round(e, *arguments)
        ends.append(
            {
                word
                for word in set(state) - set(arguments[0])
                if word in e.steps and e.steps[word].operation == "add"
            }
        )
        return state

    def find(e, digest, given, find=search_loop.find_earliest_test):
        word, value = find(e, digest, given)
        needed.append(word)
        for word in reversed(e.steps):
            if word in needed:
                needed.extend(e.steps[word].operands)
        return needed[0], value

    monkeypatch.setattr(search_loop, "find_earliest_test", find)
    unrolled = replace(function, round=noting_round, repeats=False)
    search_loop.build(
        search_loop.LoopSpec(unrolled, (), ((varying,),), False, 0, 1, VARIANTS["sse2"], rejects_early=True)
    )
    assert max(t for t, words in enumerate(ends) if words & set(needed)) + 1 == rounds


@pytest.mark.slow
@pytest.mark.parametrize("kernel", ["sha1", "sha3_256"])
def test_the_fast_loop_is_compiled_only_for_a_long_search_and_then_kept(kernel, monkeypatch, tmp_path):
    def search(seconds_per_reading):
        """Return for each call of a loop whether it was the fast one."""
        clock = SimpleNamespace(monotonic=itertools.count(0, seconds_per_reading).__next__)
        monkeypatch.setattr(loop_tiers, "time", clock)
        monkeypatch.setattr(compile_cache, "_loaded", {})
        called.clear()
        found = load_kernel(kernel).prepare(params).search(0, 4000, np.zeros(1, np.uint8), 4000)
        assert [hit.n for hit in found.hits] == hits
        return [
            spec.looks_up_schedule or bool(spec.function.sponge and spec.variant.slices) for spec in called
        ]

    called, load = [], compile_cache.load
    monkeypatch.setattr(
        "zlb.kernels.hashes.searching.loop_proof.find_fault", lambda *_: ""
    )  # it calls the loops too
    monkeypatch.setattr(compile_cache, "load", lambda spec: called.append(spec) or load(spec))
    monkeypatch.setattr(loop_tiers, "QUICK_CALL_NUMBERS", 1001)
    monkeypatch.setitem(VARIANTS, "generic", replace(VARIANTS["generic"], slices=True))
    monkeypatch.setattr(native, "list_supported", lambda: (VARIANTS["generic"],))
    monkeypatch.setenv(VARIABLE, "generic")
    monkeypatch.setenv(compile_cache.DIRECTORY_VARIABLE, str(tmp_path))
    params = {"encoding": "[a-z]:7", "difficulty": 1}
    hits = list(filter(load_kernel(kernel).checker(params), range(4000)))
    assert not any(search(0))
    switching = search(0.4 * loop_tiers.QUICK_S)
    assert switching[:2] == [False, False]
    assert set(switching[2:]) == {True}
    assert all(search(0))


@pytest.mark.parametrize(
    ("engine", "verify", "goal", "wanted"),
    [
        (None, None, {"digest": bytes(16)}, "none"),
        (None, "shares", {"digest": bytes(16)}, "shares"),
        (object(), None, {"digest": bytes(16)}, "shares"),
        (None, None, {"digest": "00..."}, "shares"),
    ],
)
def test_a_grid_of_own_threads_searches_a_digest_without_samples(engine, verify, goal, wanted, tmp_path):
    target = GridTarget(tmp_path, 1, engine=engine)
    assert (
        make_request(target, "md5", range(9), "first", Options(verify=verify), goal).options.verify == wanted
    )


@pytest.mark.parametrize(
    ("encoding", "prefix", "step", "span"),
    [
        ("[a-z]:7", 0, 48, 26**3),
        ("[a-z]:7", 64 + 4, 55, 26**3),
        ("[a-z]:7", 60, None, 26**3),
        ("[a-z]:8", 0, None, 26**3),
        ("[a-z]:3", 0, None, 26**3),
        ("u32le", 10, 53, 2**16),
        ("mask:?u?l?l?l?l?l-?d?d", 0, 48, 67_600),
        ("mask:?u?l?l?l?l?l?d?d?d?d", 0, 55, 10**4),
    ],
)
def test_md5_is_undone_up_to_its_high_digits(encoding, prefix, step, span):
    encoding = read_encoding(encoding)
    layout = Layout(MD5, [bytes(prefix)], encoding, encoding.width, b"", may_look_up=True)
    spec = CompiledFinder(layout, read_chain("md5"), EMULATED, bytes(16)).choose_spec(
        WordTest(3, "little", Pattern(0, 0))
    )
    assert (spec.meeting_step, layout.span) == (step, span)


@pytest.mark.slow
@pytest.mark.parametrize("variant", [variant.name for variant in list_supported() if not variant.sha])
def test_undone_steps_of_md5_hold_in_every_row(variant, monkeypatch, request):
    monkeypatch.setenv(VARIABLE, variant)
    seed = request.config.getoption("--kernel-seed")
    rng = Random(f"{seed} {variant}")
    cases = [("?u?l?l?l?l?l-?d?d", 128, 3, 1)]
    if variant == "generic":  # a second block or hash rules the shortcut out
        cases += [("?l" * 7, 0, 60, 1), ("?l" * 7, 0, 0, 2)]
    for _ in range(0 if seed is None else 8):
        sets = ["?l"] * 5 + rng.choices(["?d", "?s", "?b", "-"], k=rng.randrange(6))
        rng.shuffle(sets)
        cases.append(("".join(sets), rng.randrange(100), rng.randrange(9), 1))
    for mask, prefix_bytes, suffix_bytes, times in cases:
        prefix, suffix = rng.randbytes(prefix_bytes), rng.randbytes(suffix_bytes)
        encoding = read_encoding(f"mask:{mask}")
        params = {"prefix": prefix, "suffix": suffix, "encoding": encoding.name, "times": times}
        start = encoding.capacity - 300_001
        for n in (start, encoding.capacity - 1, *rng.sample(range(start, encoding.capacity), 4)):
            digest = prefix + encoding.encode(n) + suffix
            for _ in range(times):
                digest = hashlib.md5(digest).digest()
            search = load_kernel("md5").prepare(params | {"digest": digest})
            assert search.search(start, encoding.capacity, bytearray(1), 2).hits == (Hit(n, digest),), params


def test_searches_take_the_shortcuts(monkeypatch):
    def load(spec):
        raise LookupError(spec)

    def spec_of(kernel, goal, patterns=()):
        search = load_kernel(kernel).prepare({"encoding": "[a-z]:7", **goal})
        search.expect_long_run()
        with pytest.raises(KernelError) as raised:
            search.search(0, 9, np.zeros(1, np.uint8), 1, patterns)
        return raised.value.__cause__.args[0]

    monkeypatch.setattr(compile_cache, "load", load)
    monkeypatch.setenv(VARIABLE, "generic")
    assert spec_of("md5", {"digest": bytes(16)}).rejects_early
    assert not spec_of("md5", {"digest": bytes(16)}, [Pattern(1, 1)]).rejects_early
    assert not spec_of("md5", {"digest": "00..."}).rejects_early
    assert spec_of("sha1", {"difficulty": 9}).looks_up_schedule
    assert not spec_of("sha1", {"difficulty": 9, "prefix": bytes(58)}).looks_up_schedule
    assert not spec_of("sha1", {"difficulty": 9, "encoding": "[!-~]:7"}).looks_up_schedule


@pytest.fixture
def used_variants(monkeypatch):
    """Make SHA-1 searches prefer the SHA instructions where they may. Return the variants that they call."""
    if VARIANTS["shani"] not in native.list_supported():
        pytest.skip("not applicable: this CPU lacks the SHA instructions of x86")
    used = set()
    monkeypatch.setattr(native, "list_supported", lambda: (VARIANTS["avx2"], VARIANTS["shani"]))
    monkeypatch.delenv(VARIABLE, raising=False)
    monkeypatch.setattr("zlb.kernels.hashes.searching.search.FEW", 0)
    monkeypatch.setattr(loop_tiers, "RETRY_S", 0)
    monkeypatch.setattr(loop_tiers.LoopTiers, "record_call", lambda _, finder, *__: used.add(finder.variant))
    return used


@pytest.mark.slow
def test_the_sha1_instructions_find_a_planted_digest_and_all_samples(used_variants, request):
    seed = request.config.getoption("--kernel-seed")
    layouts = [("[a-z]:7", 0), ("dec:8", 9), ("u32le", 64 + 48)]
    if seed is not None:
        layouts += [(encoding, prefix) for encoding in ENCODINGS for prefix in range(48)]
    for encoding, prefix in layouts:
        check_planted(Random(f"{seed} {prefix}"), "sha1", encoding, prefix, 0)
    assert used_variants == {SHANI_SHA1}


@pytest.mark.slow
def test_a_variant_that_the_user_names_has_no_alternative(used_variants, monkeypatch):
    monkeypatch.setenv(VARIABLE, "avx2")
    check_planted(Random(0), "sha1", "[a-z]:7", 0, 0)
    assert used_variants == {VARIANTS["avx2"]}


@pytest.mark.slow
def test_vectors_take_over_if_the_sha1_instructions_fail_their_proof(used_variants, monkeypatch):
    warn = Mock()
    monkeypatch.setattr("zlb.kernels.hashes.searching.search.warn_of_fault", warn)
    monkeypatch.setattr("zlb.kernels.hashes.searching.loop_proof._faults", {})
    wrong_table = property(lambda layout: layout.columns)
    monkeypatch.setattr("zlb.kernels.hashes.codegen.message_rows.Layout.schedule_quads", wrong_table)
    check_planted(Random(0), "sha1", "[a-z]:7", 0, 0)
    assert used_variants == {VARIANTS["avx2"]}
    fault = "failed its self-test (it missed a hit in lane 0 of stream 0)"
    warn.assert_called_once_with("shani_sha1", "sha1", fault, "avx2")
