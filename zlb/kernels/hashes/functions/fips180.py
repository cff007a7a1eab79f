"""SHA-1, SHA-256 and SHA-512, written as in FIPS 180-4. Section numbers and letters are those of the standard.

Functions take the operations on words as their argument `ops` (see `words.Plain`). With those on integers they hash
one message, with those on arrays many, and with those of `partial_evaluation` they emit machine code.
"""

from collections.abc import Sequence
from typing import Any

from zlb.kernels.hashes.functions.hash_function import HashFunction, State, rotl

# §4.2.2: first 32 bits of the fractional parts of the cube roots of the first 64 primes.
SHA256_K = (
    0x428A2F98, 0x71374491, 0xB5C0FBCF, 0xE9B5DBA5, 0x3956C25B, 0x59F111F1, 0x923F82A4, 0xAB1C5ED5,
    0xD807AA98, 0x12835B01, 0x243185BE, 0x550C7DC3, 0x72BE5D74, 0x80DEB1FE, 0x9BDC06A7, 0xC19BF174,
    0xE49B69C1, 0xEFBE4786, 0x0FC19DC6, 0x240CA1CC, 0x2DE92C6F, 0x4A7484AA, 0x5CB0A9DC, 0x76F988DA,
    0x983E5152, 0xA831C66D, 0xB00327C8, 0xBF597FC7, 0xC6E00BF3, 0xD5A79147, 0x06CA6351, 0x14292967,
    0x27B70A85, 0x2E1B2138, 0x4D2C6DFC, 0x53380D13, 0x650A7354, 0x766A0ABB, 0x81C2C92E, 0x92722C85,
    0xA2BFE8A1, 0xA81A664B, 0xC24B8B70, 0xC76C51A3, 0xD192E819, 0xD6990624, 0xF40E3585, 0x106AA070,
    0x19A4C116, 0x1E376C08, 0x2748774C, 0x34B0BCB5, 0x391C0CB3, 0x4ED8AA4A, 0x5B9CCA4F, 0x682E6FF3,
    0x748F82EE, 0x78A5636F, 0x84C87814, 0x8CC70208, 0x90BEFFFA, 0xA4506CEB, 0xBEF9A3F7, 0xC67178F2,
)  # fmt: skip

# §5.3.3: first 32 bits of the fractional parts of the square roots of the first 8 primes.
SHA256_H = (
    0x6A09E667, 0xBB67AE85, 0x3C6EF372, 0xA54FF53A, 0x510E527F, 0x9B05688C, 0x1F83D9AB, 0x5BE0CD19,
)  # fmt: skip

# §4.2.3 and §5.3.5: the same, 64 bits of the first 80 and 8 primes.
SHA512_K = (
    0x428A2F98D728AE22, 0x7137449123EF65CD, 0xB5C0FBCFEC4D3B2F, 0xE9B5DBA58189DBBC,
    0x3956C25BF348B538, 0x59F111F1B605D019, 0x923F82A4AF194F9B, 0xAB1C5ED5DA6D8118,
    0xD807AA98A3030242, 0x12835B0145706FBE, 0x243185BE4EE4B28C, 0x550C7DC3D5FFB4E2,
    0x72BE5D74F27B896F, 0x80DEB1FE3B1696B1, 0x9BDC06A725C71235, 0xC19BF174CF692694,
    0xE49B69C19EF14AD2, 0xEFBE4786384F25E3, 0x0FC19DC68B8CD5B5, 0x240CA1CC77AC9C65,
    0x2DE92C6F592B0275, 0x4A7484AA6EA6E483, 0x5CB0A9DCBD41FBD4, 0x76F988DA831153B5,
    0x983E5152EE66DFAB, 0xA831C66D2DB43210, 0xB00327C898FB213F, 0xBF597FC7BEEF0EE4,
    0xC6E00BF33DA88FC2, 0xD5A79147930AA725, 0x06CA6351E003826F, 0x142929670A0E6E70,
    0x27B70A8546D22FFC, 0x2E1B21385C26C926, 0x4D2C6DFC5AC42AED, 0x53380D139D95B3DF,
    0x650A73548BAF63DE, 0x766A0ABB3C77B2A8, 0x81C2C92E47EDAEE6, 0x92722C851482353B,
    0xA2BFE8A14CF10364, 0xA81A664BBC423001, 0xC24B8B70D0F89791, 0xC76C51A30654BE30,
    0xD192E819D6EF5218, 0xD69906245565A910, 0xF40E35855771202A, 0x106AA07032BBD1B8,
    0x19A4C116B8D2D0C8, 0x1E376C085141AB53, 0x2748774CDF8EEB99, 0x34B0BCB5E19B48A8,
    0x391C0CB3C5C95A63, 0x4ED8AA4AE3418ACB, 0x5B9CCA4F7763E373, 0x682E6FF3D6B2B8A3,
    0x748F82EE5DEFB2FC, 0x78A5636F43172F60, 0x84C87814A1F0AB72, 0x8CC702081A6439EC,
    0x90BEFFFA23631E28, 0xA4506CEBDE82BDE9, 0xBEF9A3F7B2C67915, 0xC67178F2E372532B,
    0xCA273ECEEA26619C, 0xD186B8C721C0C207, 0xEADA7DD6CDE0EB1E, 0xF57D4F7FEE6ED178,
    0x06F067AA72176FBA, 0x0A637DC5A2C898A6, 0x113F9804BEF90DAE, 0x1B710B35131C471B,
    0x28DB77F523047D84, 0x32CAAB7B40C72493, 0x3C9EBE0A15C9BEBC, 0x431D67C49C100D4C,
    0x4CC5D4BECB3E42B6, 0x597F299CFC657E2A, 0x5FCB6FAB3AD6FAEC, 0x6C44198C4A475817,
)  # fmt: skip
SHA512_H = (
    0x6A09E667F3BCC908, 0xBB67AE8584CAA73B, 0x3C6EF372FE94F82B, 0xA54FF53A5F1D36F1,
    0x510E527FADE682D1, 0x9B05688C2B3E6C1F, 0x1F83D9ABFB41BD6B, 0x5BE0CD19137E2179,
)  # fmt: skip

# §4.2.1 and §5.3.1.
SHA1_K = (0x5A827999, 0x6ED9EBA1, 0x8F1BBCDC, 0xCA62C1D6)
SHA1_H = (0x67452301, 0xEFCDAB89, 0x98BADCFE, 0x10325476, 0xC3D2E1F0)


def sha512_schedule(ops: Any, w: Any, t: int) -> Any:
    """W_t of §6.4.2 step 1, with σ_0 and σ_1 of §4.1.3."""
    x, y = w[t - 15], w[t - 2]
    sigma0 = ops.parity(ops.rotr(x, 1), ops.rotr(x, 8), ops.shr(x, 7))
    sigma1 = ops.parity(ops.rotr(y, 19), ops.rotr(y, 61), ops.shr(y, 6))
    return ops.add(w[t - 16], w[t - 7], sigma0, sigma1)


def sigma0(ops: Any, x: Any) -> Any:
    """σ_0 of §4.1.2."""
    return ops.parity(ops.rotr(x, 7), ops.rotr(x, 18), ops.shr(x, 3))


def sigma1(ops: Any, x: Any) -> Any:
    """σ_1 of §4.1.2."""
    return ops.parity(ops.rotr(x, 17), ops.rotr(x, 19), ops.shr(x, 10))


def sha256_schedule(ops: Any, w: Any, t: int) -> Any:
    """W_t of §6.2.2 step 1."""
    return ops.add(w[t - 16], w[t - 7], sigma0(ops, w[t - 15]), sigma1(ops, w[t - 2]))


def sha256_round(ops: Any, state: State, kw: Any, _t: int) -> State:
    """§6.2.2 step 3, with the rotations of Σ_0 and Σ_1 in §4.1.2."""
    return _sha2_round(ops, state, kw, (2, 13, 22), (6, 11, 25))


def sha512_round(ops: Any, state: State, kw: Any, _t: int) -> State:
    """§6.4.2 step 3, with the rotations of Σ_0 and Σ_1 in §4.1.3."""
    return _sha2_round(ops, state, kw, (28, 34, 39), (14, 18, 41))


def _sha2_round(ops: Any, state: State, kw: Any, turns0: Sequence[int], turns1: Sequence[int]) -> State:
    """Do a round of SHA-256 or SHA-512. Terms are added in the order in which they are known.

    The new e comes first: the next round waits for it, and a CPU prefers the older of two instructions.
    """
    a, b, c, d, e, f, g, h = state
    sum1 = ops.parity(*(ops.rotr(e, n) for n in turns1))
    t1 = ops.add(h, kw, ops.ch(e, f, g), sum1)
    new_e = ops.add(d, t1)
    sum0 = ops.parity(*(ops.rotr(a, n) for n in turns0))
    t2 = ops.add(sum0, ops.maj(a, b, c))
    return ops.add(t1, t2), a, b, c, new_e, e, f, g


def sha1_schedule(ops: Any, w: Any, t: int) -> Any:
    """W_t of §6.1.2 step 1."""
    return rotl(ops, ops.parity(ops.parity(w[t - 16], w[t - 14], w[t - 8]), w[t - 3], 0), 1)


def sha1_round(ops: Any, state: State, kw: Any, t: int) -> State:
    """§6.1.2 step 3, with f_t of §4.1.1."""
    a, b, c, d, e = state
    f = (ops.ch, ops.parity, ops.maj, ops.parity)[t // 20](b, c, d)
    new_c = rotl(ops, b, 30)  # before the sum, which has to wait for the previous round
    return ops.add(e, kw, f, rotl(ops, a, 5)), a, new_c, c, d


SHA256 = HashFunction("sha256", SHA256_H, SHA256_K, sha256_schedule, sha256_round, repeats=True)
SHA512 = HashFunction("sha512", SHA512_H, SHA512_K, sha512_schedule, sha512_round, repeats=True, word_bits=64)
SHA1 = HashFunction(
    "sha1",
    SHA1_H,
    tuple(k for k in SHA1_K for _ in range(20)),
    sha1_schedule,
    sha1_round,
    repeats=False,
    has_linear_schedule=True,
)
