"""How fast a CPU's vector units could hash at best: operations left after folding, and operations a second.

Operations are counted on the expressions themselves, evaluated over values that only remember what they were made
from; those the tested word does not depend on do not count. What the units can do is measured by a loop of
independent additions and exclusive ors.

For any other hash, `count_instructions` reads the compiled x86 loop, and `bound_a_second` measures how fast the CPU
runs that mix of instructions if none waits for another and none touches memory.
"""

import ctypes
import re
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from llvmlite import binding, ir
from msgspec.structs import replace

from zlb.kernels.hashes.codegen import search_loop
from zlb.kernels.hashes.codegen.llvm import I32, I64, declare, loop
from zlb.kernels.hashes.codegen.partial_evaluation import Lanes, PartialEvaluator, Uniform, Word
from zlb.kernels.hashes.functions.fips180 import SHA256
from zlb.kernels.hashes.functions.hash_function import BLOCK_WORDS, compress
from zlb.kernels.targets.native import machine_for
from zlb.kernels.targets.target import Target

REGISTERS = 12
"""Independent chains: more than latency times units, fewer than the registers of the smallest CPU."""
UNROLLED = 8
TURNS = 200_000
SLOTS = {"rotr": 3, "parity": 2, "ch": 3, "maj": 3}
"""Instructions before AVX-512; of a majority the next round needs one again, which is not counted there."""
SHA_HEADER = {"add": 99, "sha256rnds2": 62, "sha256msg1": 20, "sha256msg2": 23}
"""Instructions that a block header takes where a CPU has some for SHA-256. Shuffles count as additions."""
GROUP_DEPTH = 3
"""Search loops nest as rows, batches, groups, rounds."""
MIX_LENGTH = 600
"""The instructions in the loop that imitates a search loop."""


@dataclass(eq=False)
class Operation:
    """A vector operation and what it takes."""

    name: str
    operands: tuple[Any, ...] = ()


class Counting(PartialEvaluator):
    """Emits nothing, and remembers everything."""

    def scalar(self, operation: str, *operands: Word) -> Uniform:
        """See `PartialEvaluator.scalar`: free, it is done once a row."""
        return Uniform(())

    def vector(self, operation: str, *operands: Word) -> Lanes:
        """See `PartialEvaluator.vector`."""
        made_from = tuple(part for word in operands if isinstance(word, Lanes) for part in word.parts)
        return Lanes((Operation(operation, made_from),))


def operations(word: Word) -> Counter[str]:
    """How many operations of each kind it takes to make `word`."""
    seen: set[Operation] = set()
    ahead = list(word.parts) if isinstance(word, Lanes) else []
    while ahead:
        operation = ahead.pop()
        if operation not in seen:
            seen.add(operation)
            ahead += operation.operands
    return Counter(operation.name for operation in seen)


def operations_a_hash(twice: bool, varying: int, tested: int) -> Counter[str]:
    """Vector operations for SHA-256 of one block, or of that digest again, with one varying word."""
    digit = Operation("load")
    block: list[Word] = [Uniform(()) for _ in range(BLOCK_WORDS)]
    block[varying] = Lanes((digit,))
    midstate = [Uniform(()) for _ in SHA256.initial] if twice else SHA256.initial
    state = compress(Counting(), SHA256, midstate, block)
    if twice:
        message = [*state, *SHA256.read_words(SHA256.padding(32)).tolist()]
        state = compress(Counting(), SHA256, SHA256.initial, message)
    counted = operations(state[tested])
    del counted["load"]
    return counted


def count_slots(counted: Counter[str], variant: Target) -> int:
    """Return the instructions these operations take on a CPU that has none for rotations and three operands."""
    return sum(count if variant.ternary else SLOTS.get(name, 1) * count for name, count in counted.items())


def operations_a_second(variant: Target) -> float:
    """Vectors a second through the units of one core: additions and exclusive ors that do not wait for each other."""
    rounds = [name for number in range(UNROLLED) for name in REGISTERS * (("add", "xor")[number % 2],)]
    return len(rounds) * turns_a_second(variant, rounds)


def sha_headers_a_second(variant: Target) -> float:
    """Block headers a second by SHA instructions if none of them waited for another."""
    return turns_a_second(variant, interleave(SHA_HEADER))


def interleave(counts: Mapping[str, int]) -> list[str]:
    """Return each name as often as its count, evenly spread."""
    placed = [((number + 0.5) / count, name) for name, count in counts.items() for number in range(count)]
    return [name for _, name in sorted(placed)]


def trace_group(spec: search_loop.LoopSpec, machine: binding.TargetMachine) -> list[str]:
    """Return the instructions that run for one group of integers without a hit, with inner loops written out."""
    module = search_loop.build(spec)
    module.triple = machine.triple
    machine.set_asm_verbosity(True)
    assembly = machine.emit_assembly(binding.parse_assembly(str(module)))
    blocks = {block.name: block for block in module.get_global("search").blocks}
    trace = []
    for text in re.split(r"(?m)^(?=\.LBB|(?://|#) %bb)", assembly):
        depth = re.search(r"(?:in Loop: Header=\w+|Loop Header:) Depth=(\d)", text)
        name = text.partition("\n")[0].rpartition("%")[2]
        if depth and int(depth[1]) >= GROUP_DEPTH and not re.search(r"\.if\b", name):
            iterations = count_iterations(blocks[name]) if int(depth[1]) > GROUP_DEPTH else 1
            trace += re.findall(r"(?m)^\t[a-z].*", text) * iterations
    return trace


def count_iterations(body: ir.Block) -> int:
    """Return how often a loop of `llvm.loop` runs. It must be one block, with constant bounds."""
    following, end = body.terminator.operands[0].operands
    index, step = following.operands
    return len(range(index.incomings[0][0].constant, end.constant, step.constant))


def count_instructions(spec: search_loop.LoopSpec) -> Counter[str]:
    """Count the x86 vector instructions for one group, without moves, loads and stores, by what `emit` calls them."""
    counted: Counter[str] = Counter()
    for line in trace_group(spec, machine_for(spec.variant)):
        name = line.split()[0].removeprefix("v")
        if name.startswith("sha256"):
            counted[name] += 1
        elif name.startswith(("psll", "psrl", "pror", "prol", "pshuf", "palign")):
            counted["lshr"] += 1  # these have fewer execution ports than the others
        elif "mm" in line and not name.startswith(("mov", "pbroadcast", "broadcast")):
            counted["add"] += 1
    return counted


def bound_a_second(variant: Target, counted: Counter[str]) -> float:
    """How often a second one core could run these instructions at best."""
    mix = interleave({name: round(count * MIX_LENGTH / counted.total()) for name, count in counted.items()})
    if variant.sha:
        variant = replace(variant, lanes=4)
    return turns_a_second(variant, mix, opaque=True) * len(mix) / counted.total()


def turns_a_second(variant: Target, names: Sequence[str], opaque: bool = False) -> float:
    """How often a second one core performs these instructions, in a loop whose independent chains take turns.

    With `opaque`, for x86 only, LLVM cannot merge two instructions of a chain.
    """
    module = ir.Module("bound")
    kind = ir.VectorType(I32, variant.lanes)
    function = ir.Function(module, ir.FunctionType(I64, [I64]), "chains")
    b = ir.IRBuilder(function.append_basic_block())
    # Operands that LLVM cannot know: it would make one operation of eight.
    first = b.insert_element(ir.Constant(kind, ir.Undefined), b.trunc(function.args[0], I32), I32(0))
    operand = b.shuffle_vector(first, ir.Constant(kind, ir.Undefined), ir.Constant(kind, [0] * variant.lanes))
    start = [ir.Constant(kind, [number] * variant.lanes) for number in range(REGISTERS)]
    with loop(b, I64(0), function.args[0], 1, start) as iteration:
        for number, name in enumerate(names):
            value = iteration.carried[number % REGISTERS]
            value = emit(b, name, value, value.type(1) if name == "lshr" else operand)
            if opaque:
                value = b.asm(ir.FunctionType(kind, [kind]), "", "=v,0", [value], True)
            iteration.carried[number % REGISTERS] = value
    total = iteration.carried[0]
    for value in iteration.carried[1:]:
        total = b.xor(total, value)
    b.ret(b.zext(b.extract_element(total, I32(0)), I64))
    engine = binding.create_mcjit_compiler(binding.parse_assembly(str(module)), machine_for(variant))
    engine.finalize_object()
    call = ctypes.CFUNCTYPE(ctypes.c_uint64, ctypes.c_uint64)(engine.get_function_address("chains"))
    call(TURNS)
    started = time.thread_time()
    call(TURNS)
    return TURNS / (time.thread_time() - started)


def emit(b: ir.IRBuilder, name: str, value: ir.Value, operand: ir.Value) -> ir.Value:
    """Emit an addition, an exclusive or, a shift, or a SHA instruction."""
    if not name.startswith("sha"):
        return getattr(b, name)(value, operand)
    operands = [value, operand, operand][: 3 if name == "sha256rnds2" else 2]
    return b.call(declare(b, f"llvm.x86.{name}", value.type, *(value.type for _ in operands)), operands)
