"""Kernels have hashlib's digests and zlib's checksums, with and without the SHA instructions."""

import hashlib

import pytest

from tests.kernels import text_kernels
from tests.kernels.text_kernels import SHA_BODIES, check_compiled, draw, play
from tests.modes.kernels import player
from zlb.kernels.functions import native_loop
from zlb.kernels.functions.compiler import module, sha_routines
from zlb.kernels.targets.native import VARIANTS

pytestmark = pytest.mark.slow
compiled = text_kernels.compiled


@pytest.mark.parametrize("body", SHA_BODIES.values(), ids=SHA_BODIES)
@pytest.mark.parametrize("vectors", ["shani", "scalar", "emulated"])
def test_sha_instructions_give_the_digests_of_hashlib(body, vectors):
    check_compiled(body, 60, vectors=vectors)


def test_scalar_code_needs_no_sha_instructions(monkeypatch):
    monkeypatch.setattr(sha_routines, "choose_instructions", lambda: None)
    check_compiled("return fold(hashlib.sha256(b'%d' % n).digest())", vectors="scalar")


@pytest.mark.skipif(not native_loop.IS_X86, reason="the instructions are x86's")
def test_only_sha256_asks_for_the_instructions_and_gets_them(monkeypatch):
    asked, texts = [], []
    monkeypatch.setattr(sha_routines, "choose_instructions", lambda: asked.append(1) or "x86")
    monkeypatch.setattr(
        native_loop.NativeLoop, "compile", lambda loop: texts.append(loop._spec.routines.define()) or 1 / 0
    )
    for name in "md5", "sha256":
        from_body = f"return hashlib.{name}(hashlib.{name}(b'%d' % n).digest()).digest()[0]"
        assert player.play(draw(from_body, vectors=""))["fault"] == ""
        assert bool(asked) == ("llvm.x86.sha256rnds2" in texts[-1]) == (name == "sha256")


@pytest.mark.parametrize(
    ("supported", "named", "chosen"),
    [
        (["avx2"], None, None),
        (["avx2", "shani"], None, "x86"),
        (["avx2", "shani"], "avx2", None),
        (["avx512", "shani"], None, None),
        (["avx512", "shani"], "shani", "x86"),
    ],
)
def test_only_avx512_has_a_trial_against_the_instructions(monkeypatch, supported, named, chosen):
    monkeypatch.setattr(
        sha_routines, "choose_for_trials", lambda sha256: [VARIANTS[one] for one in supported]
    )
    monkeypatch.setattr(sha_routines, "read_environment", lambda: named)
    monkeypatch.setattr(sha_routines, "find_fastest", lambda function: VARIANTS[supported[0]])
    assert sha_routines.choose_instructions() == chosen


def test_md5_fills_no_more_lanes_than_the_loop_has(monkeypatch, compiled):
    monkeypatch.setattr(module, "list_supported", lambda: [VARIANTS["avx512"]])
    check_compiled("return hashlib.md5(n.to_bytes(4)).digest()[0]", count=300, vectors="generic")
    assert compiled[-1] == 64


@pytest.mark.parametrize(
    ("constructor", "prefix"),
    [
        ("sha384(", 109),
        ("sha3_256(", 133),
        ("blake2b(", 126),
        ("new('ripemd160', ", 53),
    ],
)
def test_further_hashes_pad_around_the_end_of_a_block(constructor, prefix):
    call = f"hashlib.{constructor}b'p' * {prefix} + n.to_bytes(4)[: n % 5])"
    if "ripemd160" in call and "ripemd160" not in hashlib.algorithms_available:
        assert play(f"return fold({call}.digest())", count=3)["left"] == 0  # each integer raises
    else:
        check_compiled(f"return fold({call}.digest())", 250, 20, vectors="scalar")


def test_blake2b_has_several_sizes_and_keys_hmac():
    inner = "hashlib.blake2b(bytes(n % 3), digest_size=20).digest()"
    check_compiled(f"return fold(hmac.digest(KEY, {inner}, 'blake2b'))", count=9, vectors="scalar")


@pytest.mark.parametrize(
    "call",
    ["blake2b(b'%d' % n, digest_size=21)", "blake2b(b'%d' % n, key=KEY)", "new('blake2b-256', b'%d' % n)"],
)
def test_python_computes_other_forms_of_blake2b(call):
    play(f"return fold(hashlib.{call}.digest())", count=3)


@pytest.mark.parametrize(
    "call",
    [
        "zlib.crc32(b'%d' % n)",
        "zlib.crc32(b'abcde' + n.to_bytes(2) + b'xyz' * 30, -7)",
        "binascii.crc32(n.to_bytes(3), n * 2**25 - 99)",
        "zlib.crc32(KEY * 30 + b'%d' % n)",
    ],
)
def test_checksums(call):
    check_compiled(f"return {call} + 1", 950)
