"""The compiled search against a loop over hashlib: same hits, at every edge of ranges, numbers and blocks."""

from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from hashlib import blake2b, sha256
from itertools import pairwise, product
from math import isqrt
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from tests.support.stop_flags import stop_midway
from zlb.kernels.hashes.bitcoin import header_params
from zlb.kernels.hashes.functions import fips180, fips202
from zlb.kernels.hashes.functions.blake2b import BLAKE2B as BLAKE2B_TEXT
from zlb.kernels.hashes.functions.ripemd160 import RIPEMD160
from zlb.kernels.hashes.kernel import (
    BLAKE2B,
    HASH160,
    KECCAK256,
    MD5,
    SHA1,
    SHA3_256,
    SHA256,
    SHA256D,
    SHA512,
    HashKernel,
)
from zlb.kernels.hashes.puzzle import AFFIX_BYTES_MAX, Puzzle
from zlb.kernels.hashes.puzzles.chain import read_chain
from zlb.kernels.hashes.puzzles.encoding import ENCODINGS
from zlb.kernels.hashes.puzzles.matching import Rule
from zlb.kernels.hashes.searching import search as hash_search
from zlb.kernels.hashes.searching.search import HashSearch
from zlb.kernels.interface import Found, KernelError, Pattern
from zlb.kernels.targets.native import HASHLIB, NUMBA, VARIABLE, VARIANTS, list_supported

pytestmark = pytest.mark.slow  # each way through the CPU is compiled


BEST = ""
"""The way that is best here."""
WAYS = [*VARIANTS, NUMBA]
KINDS_OF_WAYS = ["avx512", "shani", "generic", NUMBA]
"""Ternary logic, SHA instructions, other vectors, no vectors."""


@pytest.fixture(params=WAYS)
def path(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Has all searches go one way through the CPU. Each kind of messages takes each way a quarter second to compile."""
    name: str = request.param
    if name in VARIANTS and VARIANTS[name] not in list_supported():
        pytest.skip(f"not applicable: this CPU has no {name}")
    monkeypatch.setenv(VARIABLE, name)
    return name


@pytest.fixture
def compiled(monkeypatch: pytest.MonkeyPatch) -> None:
    """Has compiled code search short ranges, too."""
    monkeypatch.setattr(hash_search, "FEW", 0)


def search(
    kernel: HashKernel, params: Mapping[str, object], start: int, stop: int, hits_max: int = 2**40
) -> Found:
    return kernel.prepare(params).search(start, stop, np.zeros(1, np.uint8), hits_max)


def hits_by_hashlib(kernel: HashKernel, params: Mapping[str, object], start: int, stop: int) -> list[int]:
    check = kernel.checker(params)
    return [n for n in range(start, stop) if check(n) is not None]


def assert_same(kernel: HashKernel, params: Mapping[str, object], start: int, stop: int) -> None:
    found = search(kernel, params, start, stop)
    assert found.stopped_at == stop
    assert [hit.n for hit in found.hits] == hits_by_hashlib(kernel, params, start, stop)
    assert all(hit.digest == kernel.checker(params)(hit.n) for hit in found.hits)


# --- known answers -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("encoding", "trailing", "leading"),
    [
        ("dec", 31214, 88484),
        ("hex", 7562, 191101),
        ("u32be", 18656, 129544),
        ("u32le", 10361, 21462),
        ("u64be", 30366, 30556),
        ("u64le", 6057, 31429),
    ],
)
def test_first_hits_at_16_bits(encoding: str, trailing: int, leading: int) -> None:
    for match, n in (("trailing", trailing), ("bitcoin", trailing), ("leading", leading)):
        found = search(
            SHA256, {"encoding": encoding, "match": match, "difficulty": 16}, 0, n + 1000, hits_max=1
        )
        assert [hit.n for hit in found.hits] == [n]
        assert found.stopped_at == n + 1


@pytest.mark.parametrize(("match", "n"), [("trailing", 828028), ("bitcoin", 2602835)])
def test_first_hits_at_20_bits(match: str, n: int) -> None:
    found = search(SHA256, {"match": match, "difficulty": 20}, 0, n + 1000, hits_max=1)
    assert [hit.n for hit in found.hits] == [n]


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("header", "nonce"),
    [
        (
            "01000000" + "00" * 32 + "3ba3edfd7a7b12b27ac72c3e67768f617fc81bc3888a51323a9fb8aa4b1e5e4a"
            "29ab5f49ffff001d00000000",
            2083236893,
        ),
        (
            "0100000081cd02ab7e569e8bcd9317e2fe99f2de44d49ab2b8851ba4a308000000000000"
            "e320b6c2fffc8d750423db8b1eb942ae710e951ed797f7affc8892b0f1fc122bc7f5d74df2b9441a00000000",
            2504433986,
        ),
    ],
)
def test_nonces_of_bitcoin_blocks(path: str, header: str, nonce: int) -> None:
    found = search(SHA256D, header_params(bytes.fromhex(header)), nonce - 5_000, nonce + 5_000)
    assert [hit.n for hit in found.hits] == [nonce]


def root(number: int, degree: int) -> int:
    low, high = 0, 2**64
    while high - low > 1:
        middle = (low + high) // 2
        low, high = (middle, high) if middle**degree <= number else (low, middle)
    return low


def test_fips_180_4_section_4_2_2_and_5_3_3_constants_come_from_primes() -> None:
    primes = [n for n in range(2, 312) if all(n % d for d in range(2, isqrt(n) + 1))]
    assert list(fips180.SHA256_K) == [root(p << 96, 3) % 2**32 for p in primes]
    assert list(fips180.SHA256_H) == [root(p << 64, 2) % 2**32 for p in primes[:8]]


def test_keccak_256_is_that_of_ethereum() -> None:
    assert fips202.KECCAK256.digest(b"").hex().startswith("c5d2460186f7233c927e7db2dcc703c0")
    assert fips202.KECCAK256.digest(b"transfer(address,uint256)")[:4].hex() == "a9059cbb"  # every token's
    assert_same(KECCAK256, {"prefix": b"f", "suffix": b"()", "digest": "0..."}, 100, 150)


def test_hash160_is_that_of_bitcoin() -> None:
    # The generator point's public key, as every address book of test vectors has it.
    key = bytes.fromhex("0279be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798")
    (digest,) = read_chain("hash160").digests(b"", [key])
    assert digest.hex() == "751e76e8199196d454941c45d1b3a323f1433bd6"
    assert RIPEMD160.digest(sha256(key).digest()) == digest  # also where OpenSSL has it


def test_blake2b_is_hashlibs() -> None:
    assert BLAKE2B_TEXT.digest(b"abc").hex().startswith("ba80a53f981c4d0d")  # RFC 7693, appendix A
    for length in (0, 1, 8, 120, 121, 127, 128, 129, 256, 300):
        assert BLAKE2B_TEXT.digest(bytes(length)) == blake2b(bytes(length)).digest()


# --- against hashlib -----------------------------------------------------------------------------------------------


# Any puzzles, by chance: tests/kernels/test_kernel_sweep.py.


def test_hashlib_alone_finds_the_same(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(VARIABLE, HASHLIB)
    for kernel in (MD5, SHA1, SHA256, SHA256D):
        assert_same(kernel, {"difficulty": 2, "suffix": b"s"}, 95, 1010)


def test_hashlib_numbers_its_hits_and_samples_across_slices(monkeypatch):
    monkeypatch.setenv(VARIABLE, HASHLIB)
    params = {"difficulty": 3, "suffix": bytes(20_000)}  # a slice then has 52 integers
    ready = MD5.prepare(params)
    found = ready.search(100, 300, bytearray(1), 2**20, [Pattern(7, 5)])
    words = map(ready.sampled_word, MD5.puzzle(params).digests(range(100, 300)))
    assert found.samples == (tuple(n for n, word in enumerate(words, 100) if word & 7 == 5),)
    assert [hit.n for hit in found.hits] == hits_by_hashlib(MD5, params, 100, 300)


def test_few_integers_are_hashed_by_hashlib_and_more_by_compiled_code(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(hash_search, "FEW", 100)
    ready, flag = SHA256.prepare({"difficulty": 1, "encoding": "u32be"}), np.zeros(1, np.uint8)
    for start in range(0, 300, 40):
        found = ready.search(start, start + 40, flag, 100, [Pattern(3, 1)])
        assert [hit.n for hit in found.hits] == hits_by_hashlib(
            SHA256, {"difficulty": 1, "encoding": "u32be"}, start, start + 40
        )
        assert bool(ready._finders) == (start >= 80)  # type: ignore[attr-defined]


@pytest.mark.sampled(4)
@pytest.mark.parametrize("length", [55, 56, 64, 119, 120])
def test_message_lengths_around_the_ends_of_blocks(path: str, length: int) -> None:
    # Loops differ in whether blocks follow that hold suffix only. Where bytes go is a matter of `message_rows`.
    assert_same(SHA256, {"suffix": b"s" * (length - 4), "difficulty": 2}, 5000, 5050)


@pytest.mark.parametrize(
    ("path", "prefix_bytes"), [(BEST, 55), *((way, 62) for way in KINDS_OF_WAYS)], indirect=["path"]
)
def test_numbers_across_the_end_of_a_block(path: str, prefix_bytes: int) -> None:
    params = {"prefix": b"p" * prefix_bytes, "encoding": "u64le", "difficulty": 2}
    for carry in (2**16, 2**48):
        assert_same(SHA256, params, carry - 20, carry + 20)


@pytest.mark.parametrize(
    ("encoding", "edges"),
    [
        ("dec", [10**k for k in range(1, 20)] + [2**32, 2**63]),
        ("hex", [16**k for k in range(1, 16)] + [0x1A, 2**63]),
        ("u32le", [2**8, 2**16, 2**24, 2**31]),
        ("u32be", [2**8, 2**16, 2**24, 2**31]),
        ("u64le", [2**k for k in (8, 16, 24, 31, 32, 40, 48, 56, 63)]),
        ("u64be", [2**k for k in (8, 16, 24, 31, 32, 40, 48, 56, 63)]),
    ],
)
@pytest.mark.usefixtures("compiled")
def test_carries_and_new_digits(encoding: str, edges: list[int]) -> None:
    params = {"encoding": encoding, "difficulty": 2}
    for edge in edges:
        assert_same(SHA256, params, max(0, edge - 21), edge + 21)
        assert_same(SHA256, params, edge, edge + 1)
        assert_same(SHA256, params, edge - 1, edge)


@pytest.mark.parametrize("encoding", sorted(ENCODINGS))
@pytest.mark.usefixtures("compiled")
def test_the_last_integers_there_are(encoding: str) -> None:
    capacity = ENCODINGS[encoding].capacity
    for size in (1, 15, 16, 17, 40):
        assert_same(SHA256, {"encoding": encoding, "difficulty": 2}, capacity - size, capacity)


def test_every_length_of_range(path: str) -> None:
    for start, size in product((1000, 1001), range(50)):
        assert_same(SHA256, {"difficulty": 1}, start, start + size)


@pytest.mark.usefixtures("compiled")
def test_the_longest_messages() -> None:
    affix = bytes(range(256)) * (AFFIX_BYTES_MAX // 256)
    assert_same(SHA256, {"prefix": affix, "suffix": affix, "difficulty": 2}, 95, 115)


# --- rules ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("match", ["leading", "bitcoin"])
@pytest.mark.parametrize("kernel", [SHA256, SHA256D])
def test_targets_are_compared_to_the_last_bit(match: str, kernel: HashKernel) -> None:
    order: Any = "big" if match == "leading" else "little"
    numbers = range(100, 400)
    digests = dict(zip(numbers, kernel.puzzle({"difficulty": 0}).digests(numbers), strict=True))
    lowest = min(digests, key=lambda n: int.from_bytes(digests[n], order))
    value = int.from_bytes(digests[lowest], order)
    for target, expected in ((value, [lowest]), (value - 1, []), (value + 1, [lowest])):
        params = {"match": match, "target": target.to_bytes(32, "big")}
        assert [hit.n for hit in search(kernel, params, 100, 400).hits] == expected


@pytest.mark.parametrize("word", range(7))
def test_every_masked_word_must_be_zero(word: int) -> None:
    # No trailing zeros beyond the last word can be met by chance, so a rule with holes stands in for them.
    rule = Rule("big", mask=(0x1F << 32 * (7 - word)) | 0x7, limit=0)
    puzzle = Puzzle(read_chain("sha256"), b"", b"", ENCODINGS["dec"], rule)
    found = HashSearch(puzzle).search(0, 2000, np.zeros(1, np.uint8), 2000)
    assert [hit.n for hit in found.hits] == [n for n in range(2000) if puzzle.check(n)]
    assert found.hits


@pytest.mark.parametrize("match", ["trailing", "leading", "bitcoin"])
def test_difficulty_0_takes_all_and_256_none(match: str) -> None:
    found = search(SHA256, {"match": match, "difficulty": 0}, 90, 140)
    assert [hit.n for hit in found.hits] == list(range(90, 140))
    assert search(SHA256, {"match": match, "difficulty": 256}, 0, 100_000) == Found(100_000, ())


# --- where a search ends -------------------------------------------------------------------------------------------


def test_empty_ranges_have_no_hits() -> None:
    for n in (0, 10, 2**64):
        assert search(SHA256, {"difficulty": 0}, n, n) == Found(n, ())


def test_stops_right_after_the_last_hit_asked_for() -> None:
    params = {"difficulty": 3}
    hits = hits_by_hashlib(SHA256, params, 0, 2000)
    for hits_max in range(1, len(hits)):
        found = search(SHA256, params, 0, 2000, hits_max)
        assert [hit.n for hit in found.hits] == hits[:hits_max]
        assert found.stopped_at == hits[hits_max - 1] + 1
    assert search(SHA256, params, 0, 2000, len(hits) + 1).stopped_at == 2000


def test_searches_resumed_where_they_stopped_miss_nothing() -> None:
    params, found_at = {"difficulty": 3, "encoding": "hex"}, [0]
    hits: list[int] = []
    while found_at[-1] < 3000:
        found = search(SHA256, params, found_at[-1], 3000, hits_max=5)
        hits += [hit.n for hit in found.hits]
        found_at.append(found.stopped_at)
    assert hits == hits_by_hashlib(SHA256, params, 0, 3000)
    assert all(a < b for a, b in pairwise(found_at))


@pytest.mark.parametrize("hits_max", [1, 31, 32, 33, 4095, 4096, 4097, 10_000])
def test_more_hits_than_one_batch(hits_max: int) -> None:
    found = search(SHA256, {"difficulty": 0}, 7, 10_000, hits_max)
    assert [hit.n for hit in found.hits] == list(range(7, min(10_000, 7 + hits_max)))
    assert found.stopped_at == min(10_000, 7 + hits_max)


def test_bad_calls_are_refused() -> None:
    for start, stop, hits_max in ((5, 4, 1), (-1, 4, 1), (0, 2**64 + 1, 1), (0, 5, 0), (0, 5, -1)):
        with pytest.raises(KernelError):
            search(SHA256, {"difficulty": 1}, start, stop, hits_max)


def test_a_flag_set_beforehand_stops_at_once() -> None:
    flag = np.ones(1, np.uint8)
    assert SHA256.prepare({"difficulty": 0}).search(5, 100, flag, 9) == Found(5, ())


@pytest.mark.parametrize("suffix_bytes", [0, AFFIX_BYTES_MAX])
def test_a_flag_set_by_another_thread_stops_within_50_ms(suffix_bytes: int) -> None:
    ready = SHA256.prepare({"difficulty": 256, "suffix": bytes(suffix_bytes)})
    found, delay_s = stop_midway(ready, range(10**18, 10**19))
    assert 10**18 < found.stopped_at < 10**19 and not found.hits
    assert delay_s < 0.05


def test_one_search_serves_many_threads() -> None:
    params = {"difficulty": 8, "encoding": "hex", "prefix": b"x" * 70}
    ready, flag, size = SHA256D.prepare(params), np.zeros(1, np.uint8), 20_000
    with ThreadPoolExecutor(8) as threads:
        parts = list(threads.map(lambda k: ready.search(k * size, (k + 1) * size, flag, 2**30), range(16)))
    assert [hit for part in parts for hit in part.hits] == list(ready.search(0, 16 * size, flag, 2**30).hits)


@pytest.mark.usefixtures("compiled")
def test_a_fault_of_the_compiled_code_cannot_become_a_hit(monkeypatch: pytest.MonkeyPatch) -> None:
    ready = HashSearch(SHA256.puzzle({"difficulty": 4}))
    ready._function = replace(ready._function, initial=(1, *ready._function.initial[1:]))
    # The proof would catch this fault first.
    monkeypatch.setattr("zlb.kernels.hashes.searching.loop_proof.find_fault", lambda *_: "")
    with pytest.raises(RuntimeError, match="hashlib does not confirm"):
        ready.search(0, 10_000, np.zeros(1, np.uint8), 1000)


@given(st.binary(max_size=200))
def test_absorbed_blocks_are_what_hashlib_would_go_on_from(prefix: bytes) -> None:
    assert_same(SHA256, {"difficulty": 1, "prefix": prefix}, 0, 20)


# --- versions of a block header ------------------------------------------------------------------------------------

HEADER = bytes(range(76))


def header_of(n: int, versions: int) -> bytes:
    """The header that `n` stands for, spelled out: four versions share a schedule, so their integers are neighbours."""
    shared = min(versions, 4)
    nonce, version = n // shared % 2**32, n // (shared * 2**32) * shared + n % shared
    field = int.from_bytes(HEADER[:4], "little") ^ version << 13
    return field.to_bytes(4, "little") + HEADER[4:] + nonce.to_bytes(4, "little")


@pytest.mark.parametrize(
    ("path", "versions"), [(BEST, 1), (BEST, 2), *((way, 2**16) for way in KINDS_OF_WAYS)], indirect=["path"]
)
def test_versions_of_a_header(path: str, versions: int) -> None:
    params = {
        "prefix": HEADER,
        "encoding": "u32le",
        "match": "bitcoin",
        "difficulty": 5,
        "versions": versions,
    }
    size = min(versions, 4) * 2**32
    for start in (0, 7, 1001, size - 150, versions * 2**32 - 201):
        stop = min(start + 201, versions * 2**32)
        expected = [
            n
            for n in range(start, stop)
            if int.from_bytes(sha256(sha256(header_of(n, versions)).digest()).digest(), "little") < 2**251
        ]
        assert hits_by_hashlib(SHA256D, params, start, stop) == expected
        assert_same(SHA256D, params, start, stop)


@pytest.mark.parametrize("path", KINDS_OF_WAYS, indirect=True)
def test_a_range_may_begin_and_end_between_the_versions_of_a_nonce(path: str) -> None:
    params = {"prefix": HEADER, "encoding": "u32le", "match": "bitcoin", "difficulty": 0, "versions": 2**16}
    found = SHA256D.prepare(params).search(5, 19, np.zeros(1, np.uint8), 100)
    assert [hit.n for hit in found.hits] == list(range(5, 19))


def test_a_search_of_versions_stops_right_after_the_last_hit_asked_for() -> None:
    params = {"prefix": HEADER, "encoding": "u32le", "match": "bitcoin", "difficulty": 6, "versions": 4}
    hits = hits_by_hashlib(SHA256D, params, 3, 3000)
    for hits_max in range(1, len(hits)):
        found = search(SHA256D, params, 3, 3000, hits_max)
        assert [hit.n for hit in found.hits] == hits[:hits_max]
        assert found.stopped_at == hits[hits_max - 1] + 1


# --- samples -------------------------------------------------------------------------------------------------------


@pytest.mark.sampled(4)
@pytest.mark.parametrize("match", ["trailing", "leading", "bitcoin"])
@pytest.mark.parametrize("count", range(1, 5))
def test_samples_are_all_integers_that_match_a_pattern(path: str, match: str, count: int) -> None:
    params = {"match": match, "difficulty": 7, "encoding": "u32le"}
    ready = SHA256.prepare(params)
    patterns = [
        Pattern(0x3F, 5),
        Pattern(0xFF0, 0x120),
        Pattern(0xFFFFFFFF, 1),
        Pattern(0x80000007, 0x80000001),
    ][:count]
    found = ready.search(65_000, 66_000, np.zeros(1, np.uint8), 2**20, patterns)
    numbers = range(65_000, 66_000)
    digests = SHA256.puzzle(params).digests(numbers)
    words = {n: ready.sampled_word(digest) for n, digest in zip(numbers, digests, strict=True)}
    for pattern, sample in zip(patterns, found.samples, strict=True):
        assert list(sample) == [n for n, word in words.items() if word & pattern.mask == pattern.value]
    assert found.samples[0]
    assert [hit.n for hit in found.hits] == hits_by_hashlib(SHA256, params, 65_000, 66_000)


def test_a_pattern_with_a_value_outside_its_mask_has_no_samples(path: str) -> None:
    ready = SHA256.prepare({"difficulty": 1, "encoding": "u32le"})
    found = ready.search(65_000, 66_000, np.zeros(1, np.uint8), 2**20, [Pattern(0xF, 0x105)])
    assert found.hits and found.samples == ((),)


def test_samples_end_where_the_search_ends() -> None:
    ready = SHA256.prepare({"difficulty": 5})
    found = ready.search(0, 1000, np.zeros(1, np.uint8), 3, [Pattern(1, 0)])
    assert found.stopped_at == found.hits[-1].n + 1
    assert found.samples[0] == tuple(
        n for n in range(found.stopped_at) if ready.sampled_word(sha256(b"%d" % n).digest()) % 2 == 0
    )


def test_too_many_patterns_are_refused() -> None:
    with pytest.raises(KernelError, match="4 patterns"):
        SHA256.prepare({"difficulty": 5}).search(0, 9, np.zeros(1, np.uint8), 3, [Pattern(1, 0)] * 5)


# --- one digest ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("path", "kernel"),
    [(BEST, SHA1), (BEST, SHA256D), *((way, SHA256) for way in KINDS_OF_WAYS)],
    indirect=["path"],
)
def test_finds_whose_digest_it_is(path: str, kernel: HashKernel) -> None:
    (digest,) = kernel.puzzle({"difficulty": 0}).digests((123_456,))
    found = search(kernel, {"digest": digest}, 100_000, 200_000)
    assert [tuple(hit) for hit in found.hits] == [(123_456, digest)]
    nearly = bytes([digest[0] ^ 1]) + digest[1:]
    assert search(kernel, {"digest": nearly}, 123_000, 124_000).hits == ()


# --- hashes of hashes, and functions with ways of their own -----------------------------------------------------------


@pytest.mark.parametrize(
    ("path", "kernel", "times"),
    [
        *((way, SHA256, 3) for way in KINDS_OF_WAYS),
        *((BEST, SHA256D, 2), (BEST, SHA1, 2), (BEST, SHA512, 5), (BEST, SHA3_256, 3)),
    ],
    ids=lambda value: getattr(value, "name", value),
    indirect=["path"],
)
@pytest.mark.usefixtures("path", "compiled")
def test_a_function_applied_several_times(kernel: HashKernel, times: int) -> None:
    assert_same(kernel, {"difficulty": 6, "match": "leading", "times": times}, 99_800, 100_300)


def test_times_are_what_they_say() -> None:
    digest = b"0"
    for _ in range(1000):
        digest = sha256(digest).digest()
    assert SHA256.checker({"difficulty": 0, "times": 1000})(0) == digest
    assert SHA256.checker({"difficulty": 0, "times": 2})(0) == SHA256D.checker({"difficulty": 0})(0)


@pytest.mark.parametrize("times", [0, 1001, True, "2", 2.0])
def test_other_times_are_refused(times: object) -> None:
    with pytest.raises(KernelError, match="times must be an integer from 1 to 1000"):
        SHA256.validate({"difficulty": 1, "times": times}, [])
    with pytest.raises(KernelError, match="times is not supported for hash160"):
        HASH160.validate({"difficulty": 1, "times": 2}, [])


@pytest.mark.parametrize("path", ["avx512", "generic"], indirect=True)
@pytest.mark.parametrize("kernel", [BLAKE2B, HASH160], ids=lambda kernel: kernel.name)
@pytest.mark.usefixtures("path", "compiled")
def test_blake2b_and_hash160_by_any_way(kernel: HashKernel) -> None:
    assert_same(kernel, {"prefix": bytes(61), "digest": "0..."}, 99_950, 100_050)


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("kernel", "prefix", "suffix"),
    [(BLAKE2B, 0, 0), (BLAKE2B, 125, 0), (BLAKE2B, 130, 200), (HASH160, 130, 200)],
    ids=lambda value: getattr(value, "name", value),
)
@pytest.mark.usefixtures("compiled")
def test_blake2b_and_hash160_between_any_bytes(kernel: HashKernel, prefix: int, suffix: int) -> None:
    params = {"prefix": bytes(prefix), "suffix": bytes(suffix), "digest": "0..." if prefix else "...0"}
    assert_same(kernel, params, 99_950, 100_050)


@pytest.mark.usefixtures("compiled")
def test_blake2b_of_a_digest() -> None:
    assert_same(BLAKE2B, {"times": 3, "digest": "0..."}, 99_950, 100_050)
