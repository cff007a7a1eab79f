"""The description of a hash function, from which both Python and the code generator compute it.

Section numbers and letters are those of FIPS 180-4.
"""

import sys
from array import array
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from msgspec import Struct

from zlb.kernels.hashes.functions.words import PLAIN, PLAIN64, ByteOrder, Plain

BLOCK_WORDS = 16

State = tuple[Any, ...]
"""The working variables a, b, c … or the hash values H_0, H_1 …"""


class HashFunction(Struct, frozen=True):
    """The constants and operations of a hash function, for `compress` and for emitters of machine code."""

    name: str
    initial: tuple[int, ...]
    """H^(0)."""
    constants: tuple[int, ...]
    """K_t of each round. There are as many rounds."""
    schedule: Callable[[Any, Any, int], Any] | None
    """`schedule(ops, w, t)` returns W_t for t >= 16, from the earlier words `w[t - 16]` to `w[t - 2]`. None for a
    sponge and with `compress_block`."""
    round: Callable[[Any, State, Any, int], State]
    """`round(ops, state, kw, t)` returns the working variables after round t, given K_t + W_t."""
    repeats: bool
    """Whether all rounds are the same, except for their constant."""
    byteorder: ByteOrder = "big"
    """The byte order of words in a block and in the digest."""
    streams: int | None = None
    """How many vectors to hash at the same time, if not `Target.streams`."""
    word_bits: int = 32
    block_words: int = BLOCK_WORDS
    output_bytes: int | None = None
    """The length of a digest, if that is only the beginning of the state."""
    sponge: int | None = None
    """For a sponge function, the first byte of its padding; None for others."""
    has_linear_schedule: bool = False
    """Whether the schedule of the xor of two blocks is the xor of their schedules. See `message_rows`."""

    compress_block: Callable[[Any, State, Sequence[Any]], State] | None = None
    """`compress_block(ops, state, block)` returns the state after one more block, if `round` alone does not."""
    counts_bytes: bool = False
    """Whether the state ends with two counters, as BLAKE2b's does: the bytes hashed so far, and those of the message.
    The padding is then only zeros."""

    def __repr__(self) -> str:
        """Return all fields that are not functions. It is the same in every process: files are named by its hash."""
        values = [getattr(self, name) for name in self.__struct_fields__]
        return f"HashFunction{[value for value in values if not callable(value)]}"

    @property
    def digest_bytes(self) -> int:
        return self.output_bytes or len(self.initial) * self.word_bytes

    @property
    def digest_words(self) -> int:
        """The number of words that hold the digest. It may end within the last."""
        return -(-self.digest_bytes // self.word_bytes)

    def note_length(self, state: State, message_bytes: Any) -> State:
        """Return the initial state for a message of that length, which only BLAKE2b's depends on."""
        return (*state[:-1], message_bytes) if self.counts_bytes else state

    @property
    def word_bytes(self) -> int:
        """The number of bytes in a word."""
        return self.word_bits // 8

    @property
    def block_bytes(self) -> int:
        """The number of bytes in a block."""
        return self.block_words * self.word_bytes

    @property
    def plain(self) -> Plain:
        """The operations on integers and arrays."""
        return PLAIN if self.word_bits == 32 else PLAIN64

    @property
    def typecode(self) -> str:
        """The type of a word, for `array` and for numpy."""
        return "I" if self.word_bits == 32 else "Q"

    def read_words(self, data: bytes | bytearray) -> array[int]:
        """Convert bytes to words (§3.1)."""
        words = array(self.typecode, data)
        if self.byteorder != sys.byteorder:
            words.byteswap()
        return words

    def write_words(self, words: Iterable[int]) -> bytes:
        """Convert words to bytes."""
        return self.read_words(array(self.typecode, words).tobytes()).tobytes()

    def read_blocks(self, data: bytes) -> list[list[int]]:
        """Convert bytes to blocks of words (§5.2)."""
        words = self.read_words(data).tolist()
        return [words[at : at + self.block_words] for at in range(0, len(words), self.block_words)]

    def padding(self, message_bytes: int) -> bytes:
        """Return what §5.1 appends to a message: a one bit, zeros, and the length in bits, in two words."""
        if self.counts_bytes:
            return bytes(-message_bytes % self.block_bytes if message_bytes else self.block_bytes)
        if self.sponge is not None:  # FIPS 202, §B.2
            size = self.block_bytes - message_bytes % self.block_bytes
            return (self.sponge | 0x80 << 8 * (size - 1)).to_bytes(size, "little")
        length_bytes = 2 * self.word_bytes
        zeros = -(message_bytes + 1 + length_bytes) % self.block_bytes
        return b"\x80" + bytes(zeros) + (8 * message_bytes).to_bytes(length_bytes, self.byteorder)

    def digest(self, message: bytes) -> bytes:
        """Return the digest of a message. This is slow, and for functions that hashlib lacks."""
        state = self.note_length(self.initial, len(message))
        for block in self.read_blocks(message + self.padding(len(message))):
            state = compress(self.plain, self, state, block)
        return self.write_words(state)[: self.digest_bytes]


def rotl(ops: Any, x: Any, n: int) -> Any:
    """ROTL^n(x) of §3.2."""
    return ops.rotr(x, ops.bits - n)


def compress(ops: Any, function: HashFunction, state: Sequence[Any], block: Sequence[Any]) -> State:
    """Return the hash values after one more block (§6.1.2, §6.2.2)."""
    if function.compress_block is not None:
        return function.compress_block(ops, tuple(state), block)
    if function.schedule is None:
        variables = absorb_block(ops, state, block)
        for t, k in enumerate(function.constants):
            variables = function.round(ops, variables, k, t)
        return variables
    w, variables = list(block), tuple(state)
    for t, k in enumerate(function.constants):
        if t >= BLOCK_WORDS:
            w.append(function.schedule(ops, w, t))
        variables = function.round(ops, variables, ops.add(w[t], k), t)
    return tuple(ops.add(h, variable) for h, variable in zip(state, variables, strict=True))


def expand_block(ops: Any, function: HashFunction, block: Sequence[Any]) -> list[Any]:
    """Return the schedule of a block: W_t for each round."""
    assert function.schedule is not None
    w = list(block)
    for t in range(BLOCK_WORDS, len(function.constants)):
        w.append(function.schedule(ops, w, t))
    return w


def absorb_block(ops: Any, state: Sequence[Any], block: Sequence[Any]) -> State:
    """Add a block to a sponge's state, without permuting it."""
    mixed = [ops.parity(word, more, 0) for word, more in zip(state, block, strict=False)]
    return (*mixed, *state[len(block) :])
