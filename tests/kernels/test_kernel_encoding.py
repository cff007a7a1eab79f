"""Encodings against Python's own conversions, and where numbers grow by a digit."""

import hashlib
from collections.abc import Callable
from itertools import product

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from zlb.kernels import load_kernel
from zlb.kernels.hashes.puzzles.encoding import ENCODINGS, Encoding, read_encoding
from zlb.kernels.interface import KernelError

OWN_WORDS: dict[str, Callable[[int], bytes]] = {
    "dec": lambda n: str(n).encode(),
    "hex": lambda n: f"{n:x}".encode(),
    "u32le": lambda n: n.to_bytes(4, "little"),
    "u32be": lambda n: n.to_bytes(4, "big"),
    "u64le": lambda n: n.to_bytes(8, "little"),
    "u64be": lambda n: n.to_bytes(8, "big"),
}

EDGES = sorted(
    {0, 1, 2**64 - 1, 2**32 - 1, 2**32}
    | {10**k + d for k in range(1, 20) for d in (-1, 0, 1)}
    | {16**k + d for k in range(1, 16) for d in (-1, 0, 1)}
)


@pytest.fixture(params=sorted(ENCODINGS))
def encoding(request: pytest.FixtureRequest) -> Encoding:
    return ENCODINGS[request.param]


def test_there_are_six() -> None:
    assert set(ENCODINGS) == set(OWN_WORDS)


def test_encodes_edges_like_python(encoding: Encoding) -> None:
    for n in EDGES:
        if n < encoding.capacity:
            assert encoding.encode(n) == OWN_WORDS[encoding.name](n), n


@pytest.mark.slow
@given(name=st.sampled_from(sorted(ENCODINGS)), n=st.integers(0, 2**64 - 1))
def test_encodes_like_python(name: str, n: int) -> None:
    n %= ENCODINGS[name].capacity
    assert ENCODINGS[name].encode(n) == OWN_WORDS[name](n)


@given(n=st.integers(0, 2**64 - 1), width=st.integers(1, 64))
def test_padded_numbers_have_zeros_in_front(n: int, width: int) -> None:
    for name, text in (("dec", f"{n:0{width}}"), ("hex", f"{n:0{width}x}")):
        encoding = read_encoding(f"{name}:{width}")
        assert encoding.capacity == min(2**64, {"dec": 10, "hex": 16}[name] ** width)
        assert encoding.capacity <= n or encoding.encode(n) == text.encode()


@pytest.mark.parametrize(
    ("name", "alphabet"),
    [("[abc]:3", "abc"), ("[a-c]:3", "abc"), ("[-+]:3", "-+"), ("[b-d0-1_]:3", "bcd01_")],
)
def test_words_come_in_the_order_of_their_alphabet(name: str, alphabet: str) -> None:
    encoding, words = read_encoding(name), ["".join(word) for word in product(alphabet, repeat=3)]
    assert [encoding.encode(n).decode() for n in range(encoding.capacity)] == words


@pytest.mark.parametrize(
    ("name", "why"),
    [
        ("u16le", "encoding must be one of dec,"),
        (None, "encoding must be one of dec,"),
        ("dec:", "encoding must be one of dec,"),
        ("u32le:4", "encoding must be one of dec,"),
        ("[a-z]", "encoding must be one of dec,"),
        ("dec:0", "must be 1 to 64"),
        ("hex:65", "must be 1 to 64"),
        ("[a]:4", "at least two characters"),
        ("[aa]:4", "at least two characters"),
        ("[z-a]:4", "z-a is reversed"),
        ("[äö]:4", "ASCII"),
    ],
)
def test_other_encodings_are_refused(name: object, why: str) -> None:
    with pytest.raises(KernelError, match=why):
        read_encoding(name)


@pytest.mark.parametrize(
    ("name", "start", "stop", "pieces"),
    [
        ("dec", 0, 10, [(0, 10)]),
        ("dec", 0, 11, [(0, 10), (10, 11)]),
        ("dec", 9, 1001, [(9, 10), (10, 100), (100, 1000), (1000, 1001)]),
        ("dec", 10**19 - 1, 2**64, [(10**19 - 1, 10**19), (10**19, 2**64)]),
        ("hex", 0, 17, [(0, 16), (16, 17)]),
        ("hex", 16**15 - 2, 2**64, [(16**15 - 2, 16**15), (16**15, 2**64)]),
        ("u32le", 5, 2**32, [(5, 2**32)]),
        ("u64be", 0, 2**64, [(0, 2**64)]),
        ("dec", 7, 7, []),
        ("u32be", 7, 7, []),
        ("dec", 2**64, 2**64, []),
    ],
)
def test_segments_are_cut_where_numbers_grow(
    name: str, start: int, stop: int, pieces: list[tuple[int, int]]
) -> None:
    assert list(ENCODINGS[name].segments(start, stop)) == pieces


def test_a_length_range_has_each_word_once_and_the_shortest_first() -> None:
    encoding = read_encoding("[a-c]:2-4")
    words = [bytes(word) for length in (2, 3, 4) for word in product(b"abc", repeat=length)]
    assert [encoding.encode(n) for n in range(encoding.capacity)] == words
    assert list(encoding.segments(5, 100)) == [(5, 9), (9, 36), (36, 100)]


@pytest.mark.parametrize(
    ("text", "why"), [("dec:4-1", "write 1-4"), ("dec:0-4", "not 0"), ("dec:1-65", "not 65")]
)
def test_a_wrong_length_range_is_refused(text: str, why: str) -> None:
    with pytest.raises(KernelError, match=why):
        read_encoding(text)


@pytest.mark.parametrize(("text", "start"), [("[a-z]:1-4", 0), ("[a-z]:1-20", 2**64 - 20_000)])
@pytest.mark.slow
def test_compiled_loops_search_a_length_range(text: str, start: int, monkeypatch: pytest.MonkeyPatch) -> None:
    search = load_kernel("md5").prepare({"encoding": text, "difficulty": 4})
    monkeypatch.setattr(search, "_few", 0)
    integers, encode = range(start, start + 20_000), read_encoding(text).encode
    found = search.search(integers.start, integers.stop, np.zeros(1, np.uint8), 4_000)
    assert [hit.n for hit in found.hits] == [
        n for n in integers if hashlib.md5(encode(n)).digest()[-1] % 16 == 0
    ]
