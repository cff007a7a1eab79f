"""Hashes that hashlib may lack come from the best source that is installed, and all sources agree."""

import hashlib
import sys
from unittest.mock import Mock

import pytest

from zlb.kernels.hashes.functions import libraries
from zlb.kernels.hashes.functions.hash_function import HashFunction
from zlb.kernels.hashes.puzzles.chain import LONG_PREFIX_BYTES, read_chain

OF_NOTHING = {
    "keccak256": "c5d2460186f7233c927e7db2dcc703c0",
    "ripemd160": "9c1185a5c5e9fc54612808977ee8f548",
}


@pytest.fixture(autouse=True)
def forget_libraries():
    def forget():
        libraries.find_in_hashlib.cache_clear()
        libraries.find_in_cryptodome.cache_clear()

    forget()
    yield
    forget()


@pytest.fixture
def old_openssl(monkeypatch):
    monkeypatch.setattr(hashlib, "new", Mock(side_effect=ValueError("unsupported hash type")))


def assert_library_agrees(chain, monkeypatch):
    rests = [b"r" * size for size in (0, 55, 56, 135, 136, 137)]
    own = chain.stages[0].function.digest
    monkeypatch.setattr(HashFunction, "digest", Mock(side_effect=AssertionError("hashed in Python")))
    for prefix in b"", b"p" * LONG_PREFIX_BYTES, b"q" * LONG_PREFIX_BYTES:
        assert chain.digests(prefix, rests) == [own(prefix + rest) for rest in rests]


def test_keccak_comes_from_hashlib_if_that_has_it(monkeypatch, caplog):
    try:
        hashlib.new("keccak-256")
    except ValueError:
        pytest.skip("not applicable: this Python has an OpenSSL before 3.2")
    monkeypatch.setitem(sys.modules, "Cryptodome.Hash", None)
    assert_library_agrees(read_chain("keccak256"), monkeypatch)
    assert read_chain("keccak256").is_in_hashlib
    assert not caplog.text


@pytest.mark.parametrize("name", OF_NOTHING)
def test_pycryptodome_stands_in_but_does_not_count_as_hashlib(name, old_openssl, monkeypatch):
    pytest.importorskip("Cryptodome", reason="not applicable: zlb does not require pycryptodomex here")
    assert_library_agrees(read_chain(name), monkeypatch)
    assert not read_chain(name).is_in_hashlib


@pytest.mark.parametrize("name", OF_NOTHING)
@pytest.mark.parametrize("is_damaged", [False, True])
def test_without_a_library_python_hashes_and_says_so_once(name, is_damaged, old_openssl, monkeypatch, caplog):
    class Damaged:
        keccak = RIPEMD160 = property(Mock(side_effect=OSError("Cannot load native module")))

    monkeypatch.setitem(sys.modules, "Cryptodome.Hash", Damaged() if is_damaged else None)
    for _ in range(2):
        assert read_chain(name).digests(b"", [b""])[0].hex().startswith(OF_NOTHING[name])
    assert caplog.text.count("install pycryptodomex") == 1
