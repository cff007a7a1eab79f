"""A block of SHA-256 with the CPU's SHA instructions, which take four words of one message (a *quad*) in a vector.

A routine's vectors have one word of many messages instead. So it transposes them into quads on the stack, and calls a
*core*, in which several lanes take turns. The core is never inlined: x86's SHA instructions have no VEX form, and may
stall unless LLVM has cleared the vectors' upper halves, as it does before a call.
"""

from collections.abc import Sequence
from functools import lru_cache
from typing import Protocol

from llvmlite import ir

from zlb.kernels.hashes.codegen.llvm import I32, I64, POINTER, QUAD, load, locate, loop
from zlb.kernels.hashes.codegen.partial_evaluation import Emitter, Lanes, Word
from zlb.kernels.hashes.codegen.sha_instructions import COMPRESSORS
from zlb.kernels.hashes.functions.fips180 import SHA256
from zlb.kernels.hashes.searching.variant_trials import find_fastest
from zlb.kernels.targets.native import VARIANTS, choose_for_trials, read_environment

STREAMS = 4
"""The lanes that take turns. Two reach only three quarters of the rate."""
STATE_WORDS, INPUT_WORDS = 8, 24


class Writer(Protocol):
    """The body of a routine, while it is written."""

    lines: list[str]

    def emit(self, instruction: str) -> str: ...


def choose_instructions() -> str | None:
    """Return a value of `Target.sha`. Only AVX-512 may be faster, and there the built-in search's trial decides."""
    if named := VARIANTS.get(read_environment() or ""):
        return named.sha
    vectors, *with_sha = choose_for_trials(sha256=True)
    if not with_sha:
        return None
    return find_fastest(SHA256).sha if vectors.ternary else with_sha[0].sha


def call_core(writer: Writer, name: str, sha: str, inputs: Sequence[int | str], lanes: int) -> list[str]:
    """Write a routine's body, and return the words of the new state. The core knows the inputs that are integers."""
    quads, vector = _list_quads(sha), f"<{max(lanes, 4)} x i32>"
    memory = writer.emit(f"alloca [{INPUT_WORDS * lanes} x i32], align 64")

    def locate_row(quad: int, row: int) -> str:
        return writer.emit(f"getelementptr i32, ptr {memory}, i64 {(4 * quad + row) * lanes}")

    for number, places in enumerate(quads):
        words = [str(inputs[at]) if isinstance(inputs[at], str) else "poison" for at in places]
        if set(words) != {"poison"}:
            rows = [_gather(writer, words)] if lanes == 1 else _transpose(writer, words, lanes)
            for at, row in enumerate(rows):
                address = locate_row(number, at)
                writer.lines.append(f"store {vector} {row}, ptr {address}, align 16")
    writer.lines.append(f"call void {name}.core(ptr {memory})")
    state: dict[int, str] = {}
    word = "i32" if lanes == 1 else vector
    for number, places in enumerate(quads[:2]):
        rows = [writer.emit(f"load {word}, ptr {locate_row(number, at)}, align 4") for at in range(4)]
        state |= zip(places, rows if lanes == 1 else _transpose(writer, rows, lanes), strict=True)
    return [state[at] for at in range(STATE_WORDS)]


@lru_cache(64)
def define_core(name: str, sha: str, inputs: tuple[int | None, ...], lanes: int) -> str:
    """Its argument points to the first quad of each lane, then the second of each, and so on."""
    module, quads, streams = ir.Module(), _list_quads(sha), min(lanes, STREAMS)
    function = ir.Function(module, ir.FunctionType(ir.VoidType(), [POINTER]), f"{name[1:]}.core")
    function.attributes.add("noinline")
    function.attributes.add("nounwind")
    early, late = (ir.IRBuilder(function.append_basic_block()) for _ in range(2))
    first = late.block
    compressor = COMPRESSORS[sha](Emitter(early, late, 1, streams, False))
    with loop(late, I64(0), I64(lanes), streams) as iteration:
        group = locate(late, QUAD, function.args[0], iteration.index)

        def locate_quads(number: int) -> list[ir.Value]:
            return [locate(late, QUAD, group, number * lanes + stream) for stream in range(streams)]

        words: dict[int, Word] = {at: word for at, word in enumerate(inputs) if word is not None}
        for number, places in enumerate(quads):
            loaded = [load(late, QUAD, address, 16) for address in locate_quads(number)]
            for within, at in enumerate(places):
                if at not in words:
                    words[at] = Lanes(tuple(late.extract_element(quad, I32(within)) for quad in loaded))
        ordered = [words[at] for at in range(INPUT_WORDS)]
        state = compressor.compress(ordered[:STATE_WORDS], ordered[STATE_WORDS:])
        for number, places in enumerate(quads[:2]):
            for stream, address in enumerate(locate_quads(number)):
                quad = QUAD(ir.Undefined)
                for within, at in enumerate(places):
                    quad = late.insert_element(quad, state[at].parts[stream], I32(within))
                late.store(quad, address, 16)
    late.ret_void()
    early.branch(first)
    return format_definitions(module, name)


def format_definitions(module: ir.Module, name: str) -> str:
    """Return a module's function and tables. The names of the tables begin with the routine's, to be unique."""
    kept = (line for line in str(module).splitlines() if not line.startswith(("target ", "declare ", ";")))
    text = "\n".join(kept)
    for table in module.global_values:
        if isinstance(table, ir.GlobalVariable):
            text = text.replace(table.get_reference(), f"{name}.{table.name}")
    return text


def _list_quads(sha: str) -> list[tuple[int, ...]]:
    """Return the places of the inputs in each quad. The first two quads are the state, which the core overwrites."""
    block = (tuple(range(at, at + 4)) for at in range(STATE_WORDS, INPUT_WORDS, 4))
    return [*COMPRESSORS[sha].halves, *block]


def _gather(writer: Writer, words: Sequence[str]) -> str:
    """Return one quad. A load would have to wait if its bytes came from four stores."""
    quad = "poison"
    for at, word in enumerate(words):
        quad = writer.emit(f"insertelement <4 x i32> {quad}, i32 {word}, i32 {at}")
    return quad


def _transpose(writer: Writer, rows: Sequence[str], lanes: int) -> list[str]:
    """Transpose each 128 bits of four vectors on their own. That permutes the lanes, and a second call undoes it."""
    vector = f"<{lanes} x i32>"

    def mix(a: str, b: str, order: Sequence[int]) -> str:
        places = (f"i32 {first + at % 4 + at // 4 * lanes}" for first in range(0, lanes, 4) for at in order)
        return writer.emit(f"shufflevector {vector} {a}, {vector} {b}, {vector} <{', '.join(places)}>")

    a, b, c, d = rows
    halves = [(mix(a, b, order), mix(c, d, order)) for order in ((0, 4, 1, 5), (2, 6, 3, 7))]
    return [mix(*pair, order) for pair in halves for order in ((0, 1, 4, 5), (2, 3, 6, 7))]
