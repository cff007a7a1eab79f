"""SHA3-256 and Keccak-256, written as in FIPS 202 (sections 3.2 and 4).

Keccak is a sponge function: each block is added to the first words of the state, which is then permuted. The digest is
the first words of the last state. Ethereum uses Keccak-256, which differs from the later standard in one byte of the
padding.
"""

from typing import Any

from zlb.kernels.hashes.functions.hash_function import HashFunction, State, rotl

RATE_WORDS = 17
"""The number of words in a block: 1088 bits."""
# §3.2.5, algorithm 5.
ROUND_CONSTANTS = (
    0x0000000000000001, 0x0000000000008082, 0x800000000000808A, 0x8000000080008000,
    0x000000000000808B, 0x0000000080000001, 0x8000000080008081, 0x8000000000008009,
    0x000000000000008A, 0x0000000000000088, 0x0000000080008009, 0x000000008000000A,
    0x000000008000808B, 0x800000000000008B, 0x8000000000008089, 0x8000000000008003,
    0x8000000000008002, 0x8000000000000080, 0x000000000000800A, 0x800000008000000A,
    0x8000000080008081, 0x8000000000008080, 0x0000000080000001, 0x8000000080008008,
)  # fmt: skip
# §3.2.2, table 2: how far the word at x + 5 y is rotated.
OFFSETS = (0, 1, 62, 28, 27, 36, 44, 6, 55, 20, 3, 10, 43, 25, 39, 41, 45, 15, 21, 8, 18, 2, 61, 56, 14)


def keccak_round(ops: Any, state: State, constant: Any, _t: int) -> State:
    """Return the state after one round of §3.3. The word at x, y is `state[x + 5 * y]`."""
    return finish_round(ops, state, theta_effect(ops, column_parities(ops, state)), constant)


def column_parities(ops: Any, state: State) -> State:
    """Return C of §3.2.1."""
    return tuple(
        ops.parity(ops.parity(state[x], state[x + 5], state[x + 10]), state[x + 15], state[x + 20])
        for x in range(5)
    )


def theta_effect(ops: Any, parities: State) -> State:
    """Return D of §3.2.1: what θ adds to each of the five columns."""
    return tuple(ops.parity(parities[x - 1], rotl(ops, parities[(x + 1) % 5], 1), 0) for x in range(5))


def finish_round(ops: Any, state: State, change: State, constant: Any) -> State:
    """Return the state after one round, given the `theta_effect` of the state before it."""

    def xor(x: Any, y: Any) -> Any:
        return ops.parity(x, y, 0)

    # One plane of the result at a time: a CPU with 16 registers then stores each word only once per round.
    mixed = []
    for y in range(5):
        # ρ and π
        plane = []
        for x in range(5):
            at = (x + 3 * y) % 5 + 5 * x
            word = xor(state[at], change[at % 5])
            plane.append(rotl(ops, word, OFFSETS[at]) if OFFSETS[at] else word)
        # χ: not y and z is a choice by y between nothing and z
        mixed += [xor(plane[x], ops.ch(plane[(x + 1) % 5], 0, plane[(x + 2) % 5])) for x in range(5)]
        if y == 0:  # ι
            mixed[0] = xor(mixed[0], constant)
    return tuple(mixed)


def _sponge(name: str, padding: int) -> HashFunction:
    return HashFunction(
        name,
        initial=(0,) * 25,
        constants=ROUND_CONSTANTS,
        schedule=None,
        round=keccak_round,
        repeats=True,
        byteorder="little",
        streams=1,  # its 25 words fill the registers, and have enough independent operations
        word_bits=64,
        block_words=RATE_WORDS,
        output_bytes=32,
        sponge=padding,
    )


SHA3_256, KECCAK256 = _sponge("sha3_256", 0x06), _sponge("keccak256", 0x01)
