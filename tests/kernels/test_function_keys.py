"""Kernels have PyCryptodome's and hashlib's Keccak-256, and the keys of PBKDF2."""

import hashlib

import pytest

from tests.kernels import text_kernels
from tests.kernels.text_kernels import check_compiled, play
from zlb.kernels.functions.compiler.vectors import lanes
from zlb.kernels.hashes.functions.libraries import find_in_hashlib

pytestmark = pytest.mark.slow
compiled = text_kernels.compiled
IMPORT = "from Cryptodome.Hash import keccak"
NIGHTLY = pytest.mark.nightly


@pytest.fixture
def keccak():
    return pytest.importorskip("Cryptodome.Hash.keccak")


@pytest.mark.skipif(find_in_hashlib("keccak256") is None, reason="needs OpenSSL 3.2")
@pytest.mark.parametrize("vectors", ["avx2", pytest.param("avx512", marks=NIGHTLY)])
def test_keccak_of_hashlib_in_vectors(vectors):
    check_compiled("return fold(hashlib.new('KECCAK-256', n.to_bytes(4)).digest())", vectors=vectors)


@NIGHTLY
def test_each_block_of_a_sponge_on_bit_slices_has_its_own_tables():
    check_compiled("return fold(hashlib.sha3_256(n.to_bytes(4) + KEY * 7).digest())", vectors="avx2")


def test_keccak_of_pycryptodome_is_updated_as_there(keccak):
    body = """
    made = keccak.new(digest_bytes=32, update_after_digest=n % 2).update(b'p' * 132)
    made.update(n.to_bytes(5)[: n % 6])
    text = made.hexdigest()
    if n % 3 == 0:
        made.update(b'late')
    return fold(text.encode())
    """
    check_compiled(body, count=12, vectors="scalar", outside=IMPORT)


@pytest.mark.parametrize(
    "size", ["digest_bits=512", "digest_bytes=256", "digest_bits=256, digest_bytes=32", "digest_bits=256.0"]
)
def test_python_computes_other_sizes_of_keccak(keccak, size):
    play(f"return fold(keccak.new(data=b'%d' % n, {size}).digest())", count=2, outside=IMPORT)


def test_a_replaced_method_of_keccak_is_not_taken_for_the_original(keccak, monkeypatch):
    monkeypatch.setattr(keccak.Keccak_Hash, "digest", lambda _: hashlib.md5().digest())
    play("return fold(keccak.new(data=b'%d' % n, digest_bits=256).digest())", count=2, outside=IMPORT)


def test_a_module_of_the_user_is_not_taken_for_pycryptodome():
    outside = "__name__ = 'Crypto.Hash.keccak'\ndef new(*, digest_bits):\n    return hashlib.md5()"
    play("return fold(new(digest_bits=256).digest())", count=2, outside=outside)


@pytest.mark.parametrize(
    ("arguments", "vectors"),
    [
        ("'sha256', b'%d' % n, KEY, n % 4, dklen=40", "scalar"),
        pytest.param("'SHA1', b'k' * 62 + b'%d' % n, bytearray(b'salt'), 3, n % 45", "avx2", marks=NIGHTLY),
        pytest.param("'sha384', b'%d' % n, b's' * 106 + b'%d' % n, 2", "avx512", marks=NIGHTLY),
        pytest.param("'sha3-256', b'%d' % n, b'', 2, 33", "scalar", marks=NIGHTLY),
    ],
)
def test_pbkdf2_has_the_keys_of_hashlib(arguments, vectors):
    check_compiled(f"return fold(hashlib.pbkdf2_hmac({arguments}))", 60, vectors=vectors)


@NIGHTLY
def test_the_iterations_of_pbkdf2_do_not_spend_the_budget_of_lanes(monkeypatch, compiled):
    monkeypatch.setattr(lanes, "BUDGET", 1000)
    check_compiled("return hashlib.pbkdf2_hmac('md5', b'%d' % n, KEY, 99)[0]")
    assert compiled[-1] > 1


@pytest.mark.parametrize(
    "arguments",
    ["'blake2b', KEY, b'', 1", "'md5', 'text', b'', 1", "'md5', KEY, b'', 1, 0", "hashlib.md5, KEY, b'', 1"],
)
def test_python_decides_about_other_arguments_of_pbkdf2(arguments):
    play(f"return fold(hashlib.pbkdf2_hmac({arguments})) + 1", count=2)
