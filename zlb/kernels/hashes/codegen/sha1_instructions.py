"""Emits rounds of SHA-1 with the SHA instructions of x86, for a schedule that is looked up.

Words arrive and leave in vectors of four lanes, one for each message. In between, a vector holds four words of one
message (a quad), the first in its highest lane. The messages take turns, because `sha1rnds4` has a long latency.

The instructions that extend a schedule are not used: looking it up takes one xor for a quad, see `message_rows`.
"""

from collections.abc import Sequence

from llvmlite import ir

from zlb.kernels.hashes.codegen.llvm import I8, I32, QUAD, declare, load, locate, pin
from zlb.kernels.hashes.codegen.partial_evaluation import Emitter, Lanes, Word
from zlb.kernels.hashes.functions.fips180 import SHA1
from zlb.kernels.hashes.functions.hash_function import State, rotl

ROUNDS = len(SHA1.constants)


def do_rounds(
    e: Emitter, state: State, schedule: Sequence[Word], varying: Sequence[int], changes: ir.Value
) -> State:
    """Return the working variables of four messages after a round for each word of `schedule`.

    That is the schedule of the row without its last digits. They change the words `varying`, by the entries of
    `Layout.schedule_quads` from the address `changes` on.
    """
    b = e.late
    # Rounds before the first varying quad are computed before the loop.
    hoisted = min(varying) // 4 * 4
    variables = state
    for t in range(hoisted):
        variables = SHA1.round(e, variables, e.add(schedule[t], SHA1.constants[t]), t)
    current = [_pack(e, variables[:4])] * e.lanes
    # The instructions keep no variable e. They derive it from the a of four rounds earlier.
    earlier = [_pack(e, [rotl(e, variables[4], 2), 0, 0, 0])] * e.lanes
    for t in range(hoisted, len(schedule), 4):
        row_quad = _pack(e, schedule[t : t + 4])
        inputs = []
        for lane in range(e.lanes):
            quad = row_quad
            if any(word in varying for word in range(t, t + 4)):
                quad = b.xor(quad, load(b, QUAD, locate(b, I32, changes, lane * ROUNDS + t), 16))
            inputs.append(_call(b, "sha1nexte", earlier[lane], quad))
        earlier = current
        # LLVM may drop the last four rounds: the last word of the digest does not depend on them.
        current = _advance(b, current, inputs, t, pinned=t < ROUNDS - 4)
    abcd = [_gather(b, current, at) for at in range(4)]
    return (*abcd, rotl(e, _gather(b, earlier, 0), 30))


def _advance(
    b: ir.IRBuilder, quads: list[ir.Value], inputs: list[ir.Value], t: int, pinned: bool
) -> list[ir.Value]:
    """Return each message's a, b, c and d after the four rounds from `t` on.

    Pins keep the round instructions of all messages together, which is a tenth faster than LLVM's order on Zen 3.
    """
    if pinned:
        quads = [pin(b, quad, "x") for quad in quads]
    quads = [_call(b, "sha1rnds4", *pair, I8(t // 20)) for pair in zip(quads, inputs, strict=True)]
    if pinned:
        quads = [pin(b, quad, "x") for quad in quads]
    return quads


def _pack(e: Emitter, words: Sequence[Word]) -> ir.Value:
    """Return a quad of words that are known before the loop."""
    quad = QUAD(ir.Undefined)
    for lane, word in enumerate(reversed(words)):
        quad = e.early.insert_element(quad, e.get_scalar(word, 0), I32(lane))
    return quad


def _gather(b: ir.IRBuilder, quads: Sequence[ir.Value], at: int) -> Lanes:
    """Return word `at` of each message's quad."""
    vector = QUAD(ir.Undefined)
    for lane, quad in enumerate(quads):
        vector = b.insert_element(vector, b.extract_element(quad, I32(3 - at)), I32(lane))
    return Lanes((vector,))


def _call(b: ir.IRBuilder, name: str, *operands: ir.Value) -> ir.Value:
    return b.call(declare(b, f"llvm.x86.{name}", QUAD, *(operand.type for operand in operands)), operands)
