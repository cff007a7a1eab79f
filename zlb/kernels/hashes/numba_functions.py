"""SHA-1 and SHA-256 for users' functions that numba compiles. They take and return arrays of bytes.

    @njit
    def begins_with_zero(message):
        return sha256(message)[0] == 0

Compiled code uses the SHA instructions if the CPU has them, else the rounds in `fips180`. Called from Python, these
functions use hashlib.
"""

import hashlib
from collections.abc import Callable
from typing import Any

import numpy as np
import numpy.typing as npt
from numba import types
from numba.core.errors import TypingError
from numba.extending import overload, register_jitable

from zlb.kernels.hashes.codegen.numba_intrinsics import compress_rows, copy_rows, make_compression
from zlb.kernels.hashes.functions import fips180
from zlb.kernels.hashes.functions.hash_function import HashFunction

__all__ = ["sha1", "sha256", "sha256_batch"]

BLOCK_BYTES, DIGEST_BYTES = 64, 32
CHUNK_ROWS = 64
"""Messages that are padded and hashed together, within the first-level cache. A multiple of every variant's lanes."""
INITIAL_STATES = np.tile(np.array(fips180.SHA256_H, ">u4").view(np.uint8), (CHUNK_ROWS, 1))
_BATCH_TYPES = "sha256_batch needs two-dimensional uint8 arrays"
Bytes = npt.NDArray[np.uint8]


def sha1(message: Bytes) -> Bytes:
    """Return the SHA-1 of a message, 20 bytes."""
    return np.frombuffer(hashlib.sha1(message.tobytes()).digest(), np.uint8)


def sha256(message: Bytes) -> Bytes:
    """Return the SHA-256 of a message, 32 bytes."""
    return np.frombuffer(hashlib.sha256(message.tobytes()).digest(), np.uint8)


def sha256_batch(messages: Bytes, digests: Bytes) -> None:
    """Write the SHA-256 of each row of `messages` to the same row of `digests`, whose shape is (len(messages), 32).

    With a few hundred rows or more, this is several times as fast as `sha256`. `sha256_batch(digests, digests)` hashes
    digests again; otherwise the arrays must not overlap.
    """
    if any(array.ndim != 2 or array.dtype != np.uint8 for array in (messages, digests)):
        raise TypeError(_BATCH_TYPES)
    _check_batch(messages, digests)
    for row, message in enumerate(messages):
        digests[row] = sha256(message)


def _make_overload(function: HashFunction) -> Callable[[Any], Any]:
    """Return the implementation that numba compiles in place of one of the functions above, see `overload`."""
    compress = make_compression(function)
    initial = tuple(map(np.uint32, function.initial))

    def digest(message: Any) -> Any:
        state, size = initial, len(message)
        whole = size - size % BLOCK_BYTES
        for at in range(0, whole, BLOCK_BYTES):
            state = compress(state, message, at)
        # The last one or two blocks: what is left of the message, and the padding. Later, the digest replaces them.
        last = np.zeros(2 * BLOCK_BYTES, np.uint8)
        for at in range(whole, size):
            last[at - whole] = message[at]
        last[size - whole] = 0x80
        end = BLOCK_BYTES if size - whole < BLOCK_BYTES - 8 else 2 * BLOCK_BYTES
        for at in range(8):
            last[end - 1 - at] = 8 * size >> 8 * at
        for at in range(0, end, BLOCK_BYTES):
            state = compress(state, last, at)
        for number in range(len(state)):
            word: Any = state[number]
            at = 4 * number
            last[at], last[at + 1], last[at + 2], last[at + 3] = word >> 24, word >> 16, word >> 8, word
        return last[: 4 * len(state)]

    def implementation(message: Any) -> Any:  # numba compares its arguments with those of `digest`
        return digest

    return implementation


@register_jitable
def _check_batch(messages: Any, digests: Any) -> None:
    if digests.shape != (len(messages), DIGEST_BYTES):
        raise ValueError("sha256_batch needs a digests array of shape (len(messages), 32)")
    messages_have_gaps = messages.shape[1] > 1 and messages.strides[1] != 1
    has_gaps = digests.strides[1] != 1 or messages_have_gaps
    if len(messages) and has_gaps:
        raise ValueError("sha256_batch needs arrays whose rows are contiguous")


def _hash_batch(messages: Any, digests: Any) -> Any:
    _check_batch(messages, digests)
    size = messages.shape[1]
    rest = size % BLOCK_BYTES
    # The last one or two blocks of each message. Their padding is the same for all, and is written once.
    end = BLOCK_BYTES if rest < BLOCK_BYTES - 8 else 2 * BLOCK_BYTES
    last = np.zeros((CHUNK_ROWS, end), np.uint8)
    for row in range(CHUNK_ROWS):
        last[row, rest] = 0x80
        for at in range(8):
            last[row, end - 1 - at] = 8 * size >> 8 * at
    for first in range(0, len(messages), CHUNK_ROWS):
        chunk, states = messages[first : first + CHUNK_ROWS], digests[first : first + CHUNK_ROWS]
        copy_rows(chunk[:, size - rest :], last)
        for at in range(0, size - rest + end, BLOCK_BYTES):
            blocks = chunk[:, at:] if at < size - rest else last[:, at - (size - rest) :]
            compress_rows(states if at else INITIAL_STATES, blocks, states)


@overload(sha256_batch)
def _overload_batch(messages: Any, digests: Any) -> Any:
    for array in (messages, digests):
        if not isinstance(array, types.Array) or (array.ndim, array.dtype) != (2, types.uint8):
            raise TypingError(_BATCH_TYPES)
    if not digests.mutable:
        raise TypingError("sha256_batch needs a writable digests array")
    return _hash_batch


overload(sha1)(_make_overload(fips180.SHA1))
overload(sha256)(_make_overload(fips180.SHA256))
