"""Rewrites the scalar function `test`, so that each lane of a vector runs it for one integer (SPMD, as in ISPC).

LLVM's loop vectoriser refuses inner loops, and computes both sides of every branch. Here each basic block has a mask of
the lanes that are pending there, and the blocks run one after the other. A block is skipped, with all that it
dominates, if its mask is empty. A loop repeats while any lane is left in it.

A register that has the same value in all lanes, such as a loop's counter, is *uniform*, and stays scalar. Idle lanes
hold garbage or poison, so they neither divide nor touch memory, and masks are combined with `select`.

A lane may have an integer that never ends, although the search wants only an earlier one. So the loops of a vector
have a budget. When that is spent, its unfinished lanes give up.
"""

import re
from collections.abc import Callable
from functools import partial

from zlb.kernels.functions.compiler.checksum import TRACE
from zlb.kernels.functions.compiler.vectors.graph import Graph
from zlb.kernels.functions.compiler.vectors.instructions import Function, Instruction, Operand
from zlb.kernels.functions.compiler.vectors.writer import VectorWriter

SKIPPED_MIN = 12
"""Fewer instructions cost less than the test of a mask."""
BUDGET = 1 << 28
"""The instructions that a vector may run in loops: a few tenths of a second."""
ANNOUNCED_MAX = 1 << 22
"""So many blocks of PBKDF2 come on top. They take a vector a few seconds, in which a search cannot stop."""
CALL_COST = 500
"""What a call, or an instruction for each lane, counts as."""
SCALAR_CALLS = re.compile(r"%|@divide_pair|@llvm\.(mem|[su]mul\.with)")
"""The callees that have no vector form."""
OWN_SLOTS = ("%used", TRACE)
"""The variables that the scalar function keeps in memory. Each lane has its own."""
Step = Callable[[], "list[Step] | None"]
"""Writes something, and returns what must follow it."""


class Lanes:
    """The vector form of one function."""

    def __init__(
        self, function: Function, writer: VectorWriter, unfinished: int, announced_blocks: int
    ) -> None:
        """`unfinished` is the result of a lane that has exceeded the budget. See also `Flow.announced_blocks`."""
        self._budget = BUDGET + min(announced_blocks, ANNOUNCED_MAX) * 2 * CALL_COST
        self._graph = Graph(function)
        self._function = {label: function[label] for label in self._graph.order}
        self._writer, self._unfinished = writer, unfinished
        self._homes = {one.name: label for label, block in self._function.items() for one in block}
        self._escaping = self._find_escaping()
        """The registers that are used after their loop, which the lanes leave at different times."""
        self._uniform = self._find_uniform()
        self._costs: dict[str, int] = {}
        """Of each block, with those that it dominates."""
        for label in reversed(self._graph.order):
            below = *self._graph.children[label], *self._graph.exits[label]
            self._costs[label] = self._measure(label) + sum(map(self._costs.__getitem__, below))
        self._label, self._active = "", ""
        """The block that is being rewritten, and its mask."""

    @property
    def has_loops(self) -> bool:
        return bool(self._graph.loops)

    def write(self) -> None:
        writer, order = self._writer, self._graph.order
        for label in order:
            writer.store(
                f"%pending.{label}", writer.mask, "%active" if label == order[0] else "zeroinitializer"
            )
        for slot in "%result", "%used":
            writer.store(slot, writer.widen("i64"), "zeroinitializer")
        if self.has_loops:
            writer.store("%budget", "i64", str(self._budget))
            writer.blend("%result", "i64", writer.splat("i64", str(self._unfinished)), "%active")
        waiting: list[Step] = [partial(self._write_tree, order[0], True)]
        while waiting:  # the tree may be deeper than Python's stack
            waiting += reversed(waiting.pop()() or [])
        writer.begin("finish")
        writer.do(f"ret {writer.widen('i64')} {writer.load('%result', writer.widen('i64'))}")

    def _write_tree(self, label: str, is_likely: bool) -> list[Step]:
        """Write a block. Return the steps that write those which it dominates."""
        writer, graph, block = self._writer, self._graph, self._function[label]
        is_costly = self._costs[label] >= SKIPPED_MIN or label in graph.loops
        is_skipped = any(map(self._needs_lane, block)) or (is_costly and not is_likely)
        if is_skipped:
            self._branch_if_pending(label, f"run.{label}", f"past.{label}")
            writer.do(f"run.{label}:")
        if label in graph.loops:
            writer.begin(f"head.{label}")
        self._label, self._active = label, writer.load(f"%pending.{label}", writer.mask)
        writer.store(f"%pending.{label}", writer.mask, "zeroinitializer")
        for instruction in block:
            self._write(instruction)
        last = block[-1]
        usual = last.labels[-1] if len(last.labels) == 1 or last.detail == "unlikely" else None
        steps: list[Step] = [partial(self._write_tree, one, one == usual) for one in graph.children[label]]
        if label in graph.loops:
            steps.append(partial(self._end_loop, label))
            steps += [partial(self._write_tree, one, False) for one in graph.exits[label]]
        if is_skipped:
            steps.append(partial(writer.begin, f"past.{label}"))
        return steps

    def _end_loop(self, head: str) -> None:
        writer = self._writer
        self._branch_if_pending(head, f"again.{head}", f"left.{head}")
        writer.do(f"again.{head}:")
        cost = sum(map(self._measure, self._graph.loops[head]))
        budget = writer.emit(f"sub i64 {writer.load('%budget', 'i64')}, {cost}")
        writer.store("%budget", "i64", budget)
        is_spent = writer.emit(f"icmp slt i64 {budget}, 0")
        writer.do(f"br i1 {is_spent}, label %finish, label %head.{head}, !llvm.loop {writer.ROLLED}")
        writer.do(f"left.{head}:")

    def _branch_if_pending(self, label: str, taken: str, other: str) -> None:
        writer = self._writer
        bits = writer.pack(writer.load(f"%pending.{label}", writer.mask))
        writer.do(
            f"br i1 {writer.emit(f'icmp ne i{writer.lanes} {bits}, 0')}, label %{taken}, label %{other}"
        )

    def _write(self, one: Instruction) -> None:
        writer = self._writer
        if one.opcode == "br":
            self._write_branch(one)
        elif one.opcode == "ret":
            writer.blend("%result", "i64", self._read(one.operands[0]), self._active)
        elif one.opcode == "store" and one.operands[1].token in OWN_SLOTS:
            writer.blend(one.operands[1].token, "i64", self._read(one.operands[0]), self._active)
        elif one.opcode == "phi":
            kind = one.kind if one.name in self._uniform else writer.widen(one.kind)
            writer.do(f"{one.name} = load {kind}, ptr {one.name}.in")
        elif one.name in self._uniform:
            writer.copy(one)
        else:
            result = self._write_varying(one)
            if one.name:
                writer.do(f"{one.name} = {result}")
        if one.name in self._escaping:
            writer.blend(f"{one.name}.left", one.kind, self._read(Operand(one.kind, one.name)), self._active)

    def _write_varying(self, one: Instruction) -> str:
        """Return what follows the `=` of an instruction's vector form."""
        writer = self._writer
        if one.opcode == "load" and one.operands[0].token in OWN_SLOTS:
            return f"load {writer.widen('i64')}, ptr {one.operands[0].token}"
        vectors = list(map(self._read, one.operands))
        if self._is_scalar_only(one):
            return writer.run_each(one, vectors, self._active)
        return writer.run_all(one, vectors, self._active)

    def _write_branch(self, branch: Instruction) -> None:
        writer, masks = self._writer, [self._active]
        if branch.operands:
            condition = self._read(branch.operands[0])
            opposite = writer.emit(f"xor {writer.mask} {condition}, splat (i1 true)")
            masks = [
                writer.select(self._active, "i1", one, "zeroinitializer") for one in (condition, opposite)
            ]
        for target, mask in zip(branch.labels, masks, strict=True):
            for phi in self._function[target]:
                if phi.opcode == "phi":
                    self._pass_on(phi, target, mask)
            pending = writer.load(f"%pending.{target}", writer.mask)
            writer.store(
                f"%pending.{target}", writer.mask, writer.emit(f"or {writer.mask} {pending}, {mask}")
            )

    def _pass_on(self, phi: Instruction, target: str, mask: str) -> None:
        """Only a jump that may follow another to the same block must keep the other lanes.

        No jump to a phi leaves a loop, since each way out of one begins with a block of its own.
        """
        writer, slot = self._writer, f"{phi.name}.in"
        operand = phi.operands[phi.labels.index(self._label)]
        if phi.name in self._uniform:
            writer.store(slot, phi.kind, operand.token)
        elif slot not in writer.slots or target in self._graph.loops:
            writer.store(slot, writer.widen(phi.kind), self._read(operand))
        else:
            writer.blend(slot, phi.kind, self._read(operand), mask)

    def _read(self, operand: Operand) -> str:
        """Return an operand as a vector."""
        kind, token = operand
        if token in self._escaping and self._escapes(token, self._label):
            return self._writer.load(f"{token}.left", self._writer.widen(kind))
        return (
            self._writer.splat(kind, token) if token in self._uniform or not token.startswith("%") else token
        )

    def _escapes(self, register: str, user: str) -> bool:
        return register in self._homes and bool(self._graph.list_left(self._homes[register], user))

    def _list_uses(self, one: Instruction, label: str) -> list[tuple[str, str]]:
        """Return the registers that an instruction reads, each with the block in which it does."""
        if one.opcode != "phi":
            return [(register, label) for register in one.registers]
        pairs = zip((operand.token for operand in one.operands), one.labels, strict=True)
        return [pair for pair in pairs if pair[0].startswith("%")]

    def _find_escaping(self) -> set[str]:
        blocks = self._function.items() if self.has_loops else ()
        uses = (use for label, block in blocks for one in block for use in self._list_uses(one, label))
        return {register for register, user in uses if self._escapes(register, user)}

    def _find_uniform(self) -> set[str]:
        """The lanes in a loop are all in the same iteration. So a phi at its head is uniform if its operands are."""
        candidates = {}
        for label, block in self._function.items():
            for one in block:
                is_merged = one.opcode == "phi" and label not in self._graph.loops
                uses = self._list_uses(one, label)
                has_left = any(
                    register in self._escaping and self._escapes(register, user) for register, user in uses
                )
                may_differ = is_merged or _is_routine(one) or has_left
                if one.name and not may_differ:
                    candidates[one.name] = [register for register, _ in uses]
        uniform = {"%addresses", "%arena_bytes", *candidates}
        while True:
            count = len(uniform)
            for name, registers in candidates.items():
                if not uniform.issuperset(registers):
                    uniform.discard(name)
            if len(uniform) == count:
                return uniform

    def _is_scalar_only(self, one: Instruction) -> bool:
        match one.opcode:
            case "udiv" | "urem":
                return one.operands[1].token.startswith("%")
            case "load" | "store":
                return not self._writer.can_address(one)
        return one.opcode == "call" and SCALAR_CALLS.match(one.detail) is not None

    def _needs_lane(self, one: Instruction) -> bool:
        """Return whether a scalar instruction may fail if no lane has reached it."""
        return one.name in self._uniform and (one.opcode == "load" or self._is_scalar_only(one))

    def _measure(self, label: str) -> int:
        block = self._function[label]
        varying = [one for one in block if one.name not in self._uniform and TRACE not in one.registers]
        costly = [one for one in varying if _is_routine(one) or self._is_scalar_only(one)]
        return len(block) + CALL_COST * len(costly)


def _is_routine(one: Instruction) -> bool:
    """Return whether an instruction calls a function that the module defines for vectors."""
    return one.opcode == "call" and not SCALAR_CALLS.match(one.detail) and not one.detail.startswith("@llvm.")
