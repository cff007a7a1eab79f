"""Generated compression functions as numba intrinsics, for `numba_functions`.

The code becomes part of the user's compiled function, so `cache=True` works.
"""

from typing import Any

from llvmlite import ir
from numba import types
from numba.core import config
from numba.extending import intrinsic

from zlb.kernels.hashes.codegen.llvm import (
    I8,
    I32,
    I64,
    POINTER,
    QUAD,
    declare,
    load,
    locate,
    loop,
)
from zlb.kernels.hashes.codegen.partial_evaluation import Emitter, Lanes
from zlb.kernels.hashes.codegen.search_loop import make_compressor
from zlb.kernels.hashes.functions.fips180 import SHA256
from zlb.kernels.hashes.functions.hash_function import BLOCK_WORDS, HashFunction, State, compress
from zlb.kernels.targets import native
from zlb.kernels.targets.native import VARIANTS
from zlb.kernels.targets.target import Target


def choose_variant() -> Target:
    """Return a variant for the CPU that numba compiles for.

    SHA instructions come first: unlike wide vectors, they take messages without transposing them.
    """
    settings: Any = config
    if settings.CPU_NAME or settings.CPU_FEATURES is not None:
        return VARIANTS["generic"]
    variant = VARIANTS.get(native.read_environment() or "") or native.choose_for_trials(sha256=True)[-1]
    return VARIANTS["generic"] if variant.ternary and not settings.ENABLE_AVX else variant


def make_compression(function: HashFunction) -> Any:
    """Return an intrinsic `compress(state, message, at)`: the hash values after the block at byte `at` of a message."""
    state_type = types.UniTuple(types.uint32, len(function.initial))  # type: ignore[no-untyped-call]
    signature = state_type(state_type, types.Array(types.uint8, 1, "C"), types.int64)

    def emit(context: Any, b: ir.IRBuilder, signature: Any, arguments: Any) -> ir.Value:
        state, message, at = arguments
        array = context.make_array(signature.args[1])(context, b, message)
        return b.call(
            _emit_compression(b.module, function),
            [state, locate(b, I8, array.data, at)],
        )

    return intrinsic(lambda typing, state, message, at: (signature, emit))


def _emit_compression(module: ir.Module, function: HashFunction) -> ir.Function:
    """Return the compression function of a module. It is emitted at the first call."""
    name = f"zlb.{function.name}"
    if name in module.globals:
        return module.globals[name]
    state_type = ir.ArrayType(I32, len(function.initial))
    emitted = ir.Function(module, ir.FunctionType(state_type, [state_type, POINTER]), name)
    emitted.linkage = "internal"
    state, block = emitted.args
    b = ir.IRBuilder(emitted.append_basic_block())
    e = Emitter(b, b, lanes=1, streams=1, ternary=False)
    swap = declare(b, "llvm.bswap.i32", I32, I32)
    before = [Lanes((b.extract_value(state, at),)) for at in range(len(function.initial))]
    words = [
        Lanes((b.call(swap, [load(b, I32, locate(b, I32, block, at), 1)]),)) for at in range(BLOCK_WORDS)
    ]
    if function is SHA256 and (variant := choose_variant()).sha:
        after = make_compressor(e, function, variant).compress(before, words, whole=True)
    else:
        after = compress(e, function, before, words)
    result = ir.Constant(state_type, ir.Undefined)
    for at, word in enumerate(after):
        result = b.insert_value(result, e.get_vector(word, 0), at)
    b.ret(result)
    return emitted


def _copy_rows(typing: Any, source: Any, target: Any) -> Any:
    def emit(context: Any, b: ir.IRBuilder, signature: Any, values: Any) -> ir.Value:
        arrays = _open_arrays(context, b, signature, values)
        count, size = (b.extract_value(arrays[0].shape, axis) for axis in (0, 1))
        for piece in (32, 16, 8, 4, 2, 1):  # one pass for each bit of the size
            with (
                b.if_then(b.icmp_unsigned("!=", b.and_(size, I64(piece)), I64(0))),
                loop(b, I64(0), count, 1) as row,
            ):
                done = b.and_(size, I64(-2 * piece))
                source, target = (
                    locate(
                        b, I8, array.data, b.add(b.mul(row.index, b.extract_value(array.strides, 0)), done)
                    )
                    for array in arrays
                )
                b.store(load(b, ir.VectorType(I8, piece), source, 1), target, 1)
        return context.get_dummy_value()

    return types.void(source, target), emit


copy_rows: Any = intrinsic(_copy_rows)
"""`copy_rows(source, target)` copies at least one row of under 64 bytes. A byte loop would cost as much as the hash."""


def _open_arrays(context: Any, b: ir.IRBuilder, signature: Any, values: Any) -> list[Any]:
    return [
        context.make_array(kind)(context, b, value)
        for kind, value in zip(signature.args, values, strict=True)
    ]


def _compress_rows(typing: Any, before: Any, blocks: Any, after: Any) -> Any:
    def emit(context: Any, b: ir.IRBuilder, signature: Any, values: Any) -> ir.Value:
        arrays = _open_arrays(context, b, signature, values)
        matrices = [part for array in arrays for part in (array.data, b.extract_value(array.strides, 0))]
        b.call(_emit_row_compression(b.module), [b.extract_value(arrays[-1].shape, 0), *matrices])
        return context.get_dummy_value()

    return types.void(before, blocks, after), emit


compress_rows: Any = intrinsic(_compress_rows)
"""`compress_rows(before, blocks, after)` sets `after[i]` to the SHA-256 state `before[i]` advanced by `blocks[i, :64]`.

All three are byte matrices with contiguous rows, at least one. States are written as digests; `after` may be `before`.
"""


def _emit_row_compression(module: ir.Module) -> ir.Function:
    name = "zlb.sha256.rows"
    if name in module.globals:
        return module.globals[name]
    emitted = ir.Function(module, ir.FunctionType(ir.VoidType(), [I64, *3 * (POINTER, I64)]), name)
    emitted.linkage = "internal"
    # SHA instructions stall for hundreds of cycles after 256-bit ones, unless a call lies between them.
    emitted.attributes.add("noinline")
    count, *matrices = emitted.args
    b, variant = ir.IRBuilder(emitted.append_basic_block()), choose_variant()
    e = Emitter(b, b, variant.lanes, variant.streams, variant.ternary)
    compressor = make_compressor(e, SHA256, variant)
    with loop(b, I64(0), count, e.lanes * e.streams) as group:
        numbers = [b.add(group.index, I64(at)) for at in range(e.lanes * e.streams)]
        # Surplus lanes of the last group repeat its first row.
        numbers = [b.select(b.icmp_unsigned("<", number, count), number, group.index) for number in numbers]
        before, blocks, after = (
            [locate(b, I8, data, b.mul(number, stride)) for number in numbers]
            for data, stride in zip(matrices[::2], matrices[1::2], strict=True)
        )
        state, block = _load_words(e, before, len(SHA256.initial)), _load_words(e, blocks, BLOCK_WORDS)
        _store_words(e, after, compressor.compress(state, block, whole=True))
    b.ret_void()
    return emitted


def _load_words(e: Emitter, rows: list[ir.Value], count: int) -> State:
    """Load `count` big-endian words from each row, into one lane per row."""
    b, parts = e.late, []
    for at in range(0, 4 * count, 16):
        quads = [_swap_bytes(b, load(b, QUAD, locate(b, I8, row, at), 1)) for row in rows]
        for word in range(4):
            words = [b.extract_element(quad, I32(word)) for quad in quads]
            parts += [_join(b, words[first : first + e.lanes]) for first in range(0, len(rows), e.lanes)]
    return e.unflatten(parts)


def _store_words(e: Emitter, rows: list[ir.Value], state: State) -> None:
    b = e.late
    for number, row in enumerate(rows):
        stream, lane = divmod(number, e.lanes)
        words = [e.get_vector(word, stream) for word in state]
        if e.lanes > 1:
            words = [b.extract_element(vector, I32(lane)) for vector in words]
        for at in range(0, len(words), 4):
            b.store(_swap_bytes(b, _join(b, words[at : at + 4])), locate(b, I32, row, at), 1)


def _join(b: ir.IRBuilder, words: list[ir.Value]) -> ir.Value:
    if len(words) == 1:
        return words[0]
    vector = ir.VectorType(I32, len(words))(ir.Undefined)
    for lane, word in enumerate(words):
        vector = b.insert_element(vector, word, I32(lane))
    return vector


def _swap_bytes(b: ir.IRBuilder, quad: ir.Value) -> ir.Value:
    return b.call(declare(b, "llvm.bswap.v4i32", QUAD, QUAD), [quad])
