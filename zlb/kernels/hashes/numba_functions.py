"""SHA-1 and SHA-256 for users' functions that numba compiles. They take and return arrays of bytes.

    @njit
    def begins_with_zero(message):
        return sha256(message)[0] == 0

Compiled code uses the SHA instructions if the CPU has them, else the rounds in `fips180`. Called from Python, these
functions use hashlib.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any

import numpy as np
import numpy.typing as npt
from llvmlite import ir
from numba import types
from numba.core import config
from numba.extending import intrinsic, overload

from zlb.kernels.hashes import cpu_variants, fips180, hash_function, sha_ni
from zlb.kernels.hashes.hash_function import BLOCK_WORDS, HashFunction
from zlb.kernels.hashes.llvm import I32, declare, load, locate_word
from zlb.kernels.hashes.partial_evaluation import Emitter, Lanes

BLOCK_BYTES = 64
Bytes = npt.NDArray[np.uint8]


def sha1(message: Bytes) -> Bytes:
    """Return the SHA-1 of a message, 20 bytes."""
    return np.frombuffer(hashlib.sha1(message.tobytes()).digest(), np.uint8)


def sha256(message: Bytes) -> Bytes:
    """Return the SHA-256 of a message, 32 bytes."""
    return np.frombuffer(hashlib.sha256(message.tobytes()).digest(), np.uint8)


def _make_overload(function: HashFunction) -> Callable[[Any], Any]:
    """Return the implementation that numba compiles in place of one of the functions above, see `overload`."""
    compress = _make_compression(function)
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
            word, at = state[number], 4 * number
            last[at], last[at + 1], last[at + 2], last[at + 3] = word >> 24, word >> 16, word >> 8, word
        return last[: 4 * len(state)]

    def implementation(message: Any) -> Any:  # numba compares its arguments with those of `digest`
        return digest

    return implementation


def _make_compression(function: HashFunction) -> Any:
    """Return an intrinsic `compress(state, message, at)`: the hash values after the block at byte `at` of a message."""
    state_type = types.UniTuple(types.uint32, len(function.initial))  # type: ignore[no-untyped-call]
    signature = state_type(state_type, types.Array(types.uint8, 1, "C"), types.int64)

    def emit(context: Any, b: ir.IRBuilder, signature: Any, arguments: Any) -> ir.Value:
        state, message, at = arguments
        array = context.make_array(signature.args[1])(context, b, message)
        return b.call(
            _emit_compression(b.module, function),
            [state, b.bitcast(b.gep(array.data, [at]), I32.as_pointer())],
        )

    return intrinsic(lambda typing, state, message, at: (signature, emit))


def _emit_compression(module: ir.Module, function: HashFunction) -> ir.Function:
    """Return the compression function of a module. It is emitted at the first call."""
    name = f"zlb.{function.name}"
    if name in module.globals:
        return module.globals[name]
    state_type = ir.ArrayType(I32, len(function.initial))
    emitted = ir.Function(module, ir.FunctionType(state_type, [state_type, I32.as_pointer()]), name)
    emitted.linkage = "internal"
    state, block = emitted.args
    b = ir.IRBuilder(emitted.append_basic_block())
    e = Emitter(b, b, lanes=1, streams=1, ternary=False)
    swap = declare(b, "llvm.bswap.i32", I32, I32)
    before = [Lanes((b.extract_value(state, at),)) for at in range(len(function.initial))]
    words = [
        Lanes((b.call(swap, [load(b, I32, locate_word(b, block, at), 1)]),)) for at in range(BLOCK_WORDS)
    ]
    if function is fips180.SHA256 and _has_sha_instructions():
        after = sha_ni.ShaCompressor(e).compress(before, words)
    else:
        after = hash_function.compress(e, function, before, words)
    result = ir.Constant(state_type, ir.Undefined)
    for at, word in enumerate(after):
        result = b.insert_value(result, e.get_vector(word, 0), at)
    b.ret(result)
    return emitted


def _has_sha_instructions() -> bool:
    """Return whether numba compiles for a CPU that has them: this machine's, unless its settings name another."""
    is_other = config.CPU_NAME or config.CPU_FEATURES  # type: ignore[attr-defined]
    return not is_other and any(path.sha for path in cpu_variants.list_supported())


overload(sha1)(_make_overload(fips180.SHA1))
overload(sha256)(_make_overload(fips180.SHA256))
