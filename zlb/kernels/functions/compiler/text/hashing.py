"""The digest of a text: its padding, and a call of a routine for each block. Constant blocks are hashed at once."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from zlb.kernels.functions.compiler import integers
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.routines import FUNCTIONS, INLINED_SIZE_MAX, SIZES, Routine
from zlb.kernels.functions.compiler.text import library, strings, words
from zlb.kernels.functions.compiler.values import ANY_BYTE, Value, make_int, make_text
from zlb.kernels.hashes.functions.hash_function import HashFunction, compress


@translates(library.compute_digest)
def compute_digest(flow: Flow, algorithm: Value, message: Value, /) -> Value:
    function = FUNCTIONS[strings.read_option(flow, algorithm, "a hash")]
    message = strings.open_text(flow, message, bytes)
    length, size = strings.measure(flow, message), function.block_bytes
    trailer = 2 * function.word_bytes  # the length in bits, of which only 32 are ever set
    marked = strings.concatenate(flow, message, make_text(b"\x80"))
    row = words.fit(strings.read_row(marked), message.text.hi + trailer + size)
    bits = words.compute(flow, "shl", words.narrow(flow, length), 3)

    def absorb(first: int, state: Sequence[str]) -> Value:
        block = [_order(flow, function, word) for word in row[first // 4 : (first + size) // 4]]
        is_last = integers.compare(flow, "lt", length, make_int(first + size - trailer))
        at = -1 if function.byteorder == "big" else -2
        block[at] = words.compute(flow, "or", block[at], words.pick(flow, is_last, bits, 0))
        if function.word_bits == 64:
            block = [_join_halves(flow, *block[at : at + 2]) for at in range(0, len(block), 2)]
        state = _compress(flow, function, state, block)
        return flow.choose(
            is_last, partial(_finish, flow, function, state), partial(absorb, first + size, state)
        )

    return absorb(0, list(map(str, function.initial)))


def _compress(flow: Flow, function: HashFunction, state: Sequence[str], block: Sequence[str]) -> list[str]:
    inputs = [*state, *block]
    if all(map(str.isdigit, inputs)):
        return list(
            map(str, compress(function.plain, function, list(map(int, state)), list(map(int, block))))
        )
    flow.require_text()
    flow.routines_size += SIZES[function.name]
    is_inlined = flow.routines_size <= INLINED_SIZE_MAX
    known = tuple(int(one) if is_inlined and one.isdigit() else None for one in inputs)
    routine = Routine(function.name, known, is_inlined)
    name = flow.routines.setdefault(routine, f"@{function.name}.{len(flow.routines)}")
    word, result = f"i{function.word_bits}", routine.format_result(1)
    arguments = ", ".join(f"{word} {one}" for one, value in zip(inputs, known, strict=True) if value is None)
    whole = flow.emit(f"call {result} {name}({arguments})")
    return [flow.emit(f"extractvalue {result} {whole}, {at}") for at in range(len(state))]


def _finish(flow: Flow, function: HashFunction, state: Sequence[str]) -> Value:
    if function.word_bits == 64:
        state = [half for word in state for half in _split_halves(flow, word)]
    row = [_order(flow, function, word) for word in state]
    return strings.build(flow, bytes, make_int(function.digest_bytes), row, ANY_BYTE)


def _order(flow: Flow, function: HashFunction, word: str) -> str:
    return words.swap(flow, word) if function.byteorder == "big" else word


def _join_halves(flow: Flow, high: str, low: str) -> str:
    if high.isdigit() and low.isdigit():
        return str(int(high) << 32 | int(low))
    upper, lower = (flow.emit(f"zext i32 {half} to i64") for half in (high, low))
    return flow.emit(f"or i64 {flow.emit(f'shl i64 {upper}, 32')}, {lower}")


def _split_halves(flow: Flow, word: str) -> list[str]:
    if word.isdigit():
        return list(map(str, divmod(int(word), 2**32)))
    return [flow.emit(f"trunc i64 {half} to i32") for half in (flow.emit(f"lshr i64 {word}, 32"), word)]
