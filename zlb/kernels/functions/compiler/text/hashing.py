"""The digest of a text: its padding, and a call of a routine for each block. Constant blocks are hashed at once."""

import zlib
from collections.abc import Sequence
from functools import partial
from itertools import takewhile

from zlb.kernels.functions.compiler import integers, sha_routines
from zlb.kernels.functions.compiler.budget import BUDGET
from zlb.kernels.functions.compiler.code import Cause
from zlb.kernels.functions.compiler.flow import Flow
from zlb.kernels.functions.compiler.registry import translates
from zlb.kernels.functions.compiler.routines import (
    FUNCTIONS,
    INLINED_SIZE_MAX,
    PREPARED_SIZE,
    SHA_SIZE,
    SIZES,
    Routine,
)
from zlb.kernels.functions.compiler.text import library, strings, words
from zlb.kernels.functions.compiler.values import ANY_BYTE, NONE, Value, make_int, make_record, make_text
from zlb.kernels.hashes.functions.hash_function import HashFunction, compress

CRC_WORDS_MAX = 8
"""Each varying word of a linear CRC takes 128 instructions."""
BLOCK_OVERHEAD = 400
"""The instructions that pad a block and read its digest, at most."""


@translates(library.compute_digest)
def compute_digest(flow: Flow, algorithm: Value, message: Value, midstate: Value = NONE, /) -> Value:
    function = FUNCTIONS[strings.read_option(flow, algorithm, "a hash")]
    message = strings.open_text(flow, message, bytes)
    length, size = strings.measure(flow, message), function.block_bytes
    marker, trailer = _describe_padding(function)
    marked = strings.concatenate(flow, message, make_text(marker))
    row = words.fit(strings.read_row(marked), marked.text.hi + trailer + size)
    if function.sponge is not None:
        at, ending = -1, str(1 << 31)
    elif function.counts_bytes:
        at, ending = -1, "0"
    else:  # the length in bits, of which only 32 are ever set
        at = -1 if function.byteorder == "big" else -2
        earlier = 0 if midstate == NONE else size
        ending = words.chain(flow, words.narrow(flow, length), ("add", earlier), ("shl", 3))

    def absorb(first: int, state: Sequence[str]) -> Value:
        block = _read_block(flow, function, row[first // 4 : (first + size) // 4])
        is_last = integers.compare(flow, "le", length, make_int(first + size - trailer - len(marker)))
        block[at] = words.compute(flow, "or", block[at], words.pick(flow, is_last, ending, 0))
        state = _compress(flow, function, state, _join_words(flow, function, block))
        finish = partial(_write_state, flow, function, state, function.digest_bytes)
        return flow.choose(is_last, finish, partial(absorb, first + size, state))

    if midstate != NONE:
        return absorb(0, _read_words(flow, function, strings.read_row(midstate)))
    return absorb(0, list(map(str, function.note_length(function.initial, length.parts[0]))))


@translates(library.compute_midstate)
def compute_midstate(flow: Flow, algorithm: Value, block: Value, /) -> Value:
    function = FUNCTIONS[strings.read_option(flow, algorithm, "a hash")]
    if function.counts_bytes:
        flow.give_up("PBKDF2 with this hash")
    row = strings.read_row(strings.open_text(flow, block, bytes))
    state = _compress(flow, function, list(map(str, function.initial)), _read_words(flow, function, row))
    return _write_state(flow, function, state, len(state) * function.word_bytes)


@translates(library.count_block_bytes)
def count_block_bytes(flow: Flow, algorithm: Value, /) -> Value:
    return make_int(FUNCTIONS[strings.read_option(flow, algorithm, "a hash")].block_bytes)


@translates(library.count_digest_bytes)
def count_digest_bytes(flow: Flow, algorithm: Value, /) -> Value:
    return make_int(FUNCTIONS[strings.read_option(flow, algorithm, "a hash")].digest_bytes)


@translates(library.announce_blocks)
def announce_blocks(flow: Flow, algorithm: Value, blocks: Value, /) -> Value:
    flow.announced_blocks += blocks.bounds.hi
    if flow.budget:
        size = SIZES[FUNCTIONS[strings.read_option(flow, algorithm, "a hash")]] + BLOCK_OVERHEAD
        is_long = integers.compare(flow, "gt", blocks, make_int(BUDGET // size))
        flow.give_up_if(is_long, "so many iterations of PBKDF2", Cause.UNSUPPORTED)
    return NONE


@translates(library.compute_fixed_crc)
def compute_fixed_crc(flow: Flow, data: Value, start: Value, /) -> Value:
    """A CRC is linear: each bit that varies flips a constant. So constant bytes cost nothing, wherever they are."""
    data, first = strings.open_text(flow, data, bytes), strings.read_plain(start)
    row, size = strings.read_row(data), data.text.hi
    varying = {at: word for at, word in enumerate(row) if not word.isdigit()}
    if data.text.lo < size or first is strings.VARYING or len(varying) > CRC_WORDS_MAX:
        return NONE
    known = b"".join(int(0 if at in varying else word).to_bytes(4, "little") for at, word in enumerate(row))
    crc = str(zlib.crc32(known[:size], first & words.ONES))
    for at, word in varying.items():
        for bit in range(min(32, 8 * size - 32 * at)):
            flipped = zlib.crc32((1 << 32 * at + bit).to_bytes(size, "little")) ^ zlib.crc32(bytes(size))
            mask = flow.emit(f"ashr i32 {words.compute(flow, 'shl', word, 31 - bit)}, 31")
            crc = words.chain(flow, mask, ("and", flipped), ("xor", crc))
    return words.widen(flow, crc, 0, words.ONES)


@translates(library.split_constant_prefix)
def split_constant_prefix(flow: Flow, data: Value, /) -> Value:
    data = strings.open_text(flow, data, bytes)
    constant = list(takewhile(str.isdigit, strings.read_row(data)))
    end = make_int(min(4 * len(constant), data.text.lo) // 4 * 4)
    parts = (strings.take_slice(flow, data, *bounds, NONE) for bounds in ((NONE, end), (end, NONE)))
    return make_record(list(parts))


def _describe_padding(function: HashFunction) -> tuple[bytes, int]:
    """Return what follows the message, and how many bytes the last block needs after that."""
    if function.sponge is not None:
        return bytes([function.sponge]), 0
    if function.counts_bytes:
        return b"", 0
    return b"\x80", 2 * function.word_bytes


def _compress(flow: Flow, function: HashFunction, state: Sequence[str], block: Sequence[str]) -> list[str]:
    inputs = [*state, *block]
    if all(map(str.isdigit, inputs)):
        return list(
            map(str, compress(function.plain, function, list(map(int, state)), list(map(int, block))))
        )
    flow.require_text()
    sha = _choose_instructions(flow) if function.name in ("sha224", "sha256") else None
    is_rolled = function.repeats and not sha and not flow.findings.plan.target.unrolls_rounds
    if is_rolled and function.schedule is not None and all(map(str.isdigit, block)):
        flow.routines_size += PREPARED_SIZE
    else:
        flow.routines_size += SHA_SIZE if sha else SIZES[function]
    if flow.budget:
        flow.budget.unseen += SIZES[function]
    is_inlined = flow.routines_size <= INLINED_SIZE_MAX
    known = tuple(int(one) if is_inlined and one.isdigit() else None for one in inputs)
    routine = Routine(function.name, known, is_inlined, sha, is_rolled)
    name = flow.routines.setdefault(routine, f"@{function.name.replace('-', '_')}.{len(flow.routines)}")
    word, result = f"i{function.word_bits}", routine.format_result(1)
    arguments = ", ".join(f"{word} {one}" for one, value in zip(inputs, known, strict=True) if value is None)
    whole = flow.emit(f"call {result} {name}({arguments})")
    return [flow.emit(f"extractvalue {result} {whole}, {at}") for at in range(len(state))]


def _choose_instructions(flow: Flow) -> str | None:
    """Ask once for all passes, and only for a kernel with SHA-256, as that may begin a trial."""
    if not flow.findings.plan.target.is_native:
        return None
    tables, choose = flow.findings.tables, sha_routines.choose_instructions
    if choose not in tables:
        tables[choose] = choose()
    sha: str | None = tables[choose]
    return sha


def _read_block(flow: Flow, function: HashFunction, row: Sequence[str]) -> list[str]:
    gathered = (words.gather(flow, word) for word in row)
    return [_order(flow, function, word) for word in gathered]


def _join_words(flow: Flow, function: HashFunction, halves: list[str]) -> list[str]:
    """Return words of the hash's own size, given those of 32 bits."""
    if function.word_bits == 32:
        return halves
    pairs = zip(halves[::2], halves[1::2], strict=True)
    return [_join_halves(flow, *_order_halves(function, pair)) for pair in pairs]


def _read_words(flow: Flow, function: HashFunction, row: Sequence[str]) -> list[str]:
    return _join_words(flow, function, _read_block(flow, function, row))


def _write_state(flow: Flow, function: HashFunction, state: Sequence[str], size: int) -> Value:
    """Return the first `size` bytes of a state."""
    if function.word_bits == 64:
        state = [half for word in state for half in _order_halves(function, _split_halves(flow, word))]
    row = [_order(flow, function, word) for word in state]
    return strings.build(flow, bytes, make_int(size), row, ANY_BYTE)


def _order(flow: Flow, function: HashFunction, word: str) -> str:
    return words.swap(flow, word) if function.byteorder == "big" else word


def _order_halves(function: HashFunction, pair: Sequence[str]) -> Sequence[str]:
    """Convert between the order in memory and the order high, low."""
    return pair if function.byteorder == "big" else pair[::-1]


def _join_halves(flow: Flow, high: str, low: str) -> str:
    if high.isdigit() and low.isdigit():
        return str(int(high) << 32 | int(low))
    upper, lower = (flow.emit(f"zext i32 {half} to i64") for half in (high, low))
    return flow.emit(f"or i64 {flow.emit(f'shl i64 {upper}, 32')}, {lower}")


def _split_halves(flow: Flow, word: str) -> list[str]:
    if word.isdigit():
        return list(map(str, divmod(int(word), 2**32)))
    return [flow.emit(f"trunc i64 {half} to i32") for half in (flow.emit(f"lshr i64 {word}, 32"), word)]
