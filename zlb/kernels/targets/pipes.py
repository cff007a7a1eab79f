"""Decides which operations of a loop run on the multiply-add pipe of an NVIDIA GPU.

Since Volta, a multiprocessor starts 128 instructions a cycle, but only 64 on the *integer pipe*, which has logic,
shifts and additions. A hash consists of nothing else, so it uses half of the chip. The *multiply pipe* takes 64 more,
and can do some of the same work, given a factor `one` that the compiler cannot know:

    operation        integer pipe     multiply pipe
    x + y            1                1     x * one + y
    x + y + z        1                2
    x >> n           1                2     the high word of x * (one << 32 - n), which takes two slots
    rotate(x, n)     1                3     that high word, plus the low word
    rotate(x, n) + y 1                      it always stays

A loop takes as long as its busier pipe. Moving everything would only make the other pipe the busier one, and the right
share differs between hashes. So `balance` counts the instructions that NVIDIA's assembler will make, and moves the
operations that cost the multiply pipe least, until both pipes have equal loads.

It needs only a graph of named operations, so it serves any generator, whether that writes C or LLVM IR.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Hashable, Iterable, Iterator, Sequence
from typing import NamedTuple

SUMS = "add", "subtract"
LOGIC = "xor", "and", "parity", "ch", "maj"
INPUTS_MAX = 3
"""`LOP3` computes any bitwise function of so many words."""
SHIFT_SLOTS = 2
ROTATION_SLOTS = 3


class Operation(NamedTuple):
    """One operation of a loop. An `int` among its operands is a constant; the others name words."""

    result: Hashable
    name: str
    """One of `SUMS` or `LOGIC`, `shr` or `rotr`. Any other counts as one instruction of the integer pipe."""
    operands: tuple[Hashable, ...]
    bits: int = 32


class Load(NamedTuple):
    """Slots on each pipe."""

    integer: int
    multiply: int


class _Instruction(NamedTuple):
    """The operations that the assembler would merge, and what they take on either pipe."""

    results: tuple[Hashable, ...]
    integer: int
    multiply: int | None
    """None if they cannot move."""
    beside: int = 0
    """The slots that they take on the multiply pipe if they stay."""


class Balance(NamedTuple):
    """The results of the operations that move to the multiply pipe, and the load with that."""

    moved: frozenset[Hashable]
    load: Load


def balance(operations: Sequence[Operation], outputs: Collection[Hashable]) -> Balance:
    """Balance straight code. `operations` are in the order of their execution, and later code reads `outputs`."""
    instructions = list(_Assembler(operations, outputs).list_instructions())
    integer = sum(instruction.integer for instruction in instructions)
    multiply = sum(instruction.beside for instruction in instructions)
    by_cost: dict[Load, list[_Instruction]] = defaultdict(list)
    for instruction in instructions:
        if instruction.multiply is not None:
            by_cost[Load(instruction.integer, instruction.multiply)].append(instruction)
    moved: set[Hashable] = set()
    for cost in sorted(by_cost, key=lambda cost: cost.multiply / cost.integer):
        until_equal = (integer - multiply) // (cost.integer + cost.multiply)
        chosen = _spread(by_cost[cost], max(until_equal, 0))
        for instruction in chosen:
            moved.update(instruction.results)
        integer -= len(chosen) * cost.integer
        multiply += len(chosen) * cost.multiply
    return Balance(frozenset(moved), Load(integer, multiply))


def _spread(instructions: Sequence[_Instruction], count: int) -> list[_Instruction]:
    """Return up to `count` of them at even distances, so that each part of the loop uses both pipes."""
    count = min(count, len(instructions))
    return [instructions[at * len(instructions) // count] for at in range(count)]


class _Assembler:
    """Models how `ptxas` merges operations into instructions. It merges an operation only into its sole user."""

    def __init__(self, operations: Sequence[Operation], outputs: Collection[Hashable]) -> None:
        self._operations = {operation.result: operation for operation in operations}
        self._uses = Counter(operand for operation in operations for operand in operation.operands)
        self._uses.update(outputs)
        self._merged: set[Hashable] = set()

    def list_instructions(self) -> Iterator[_Instruction]:
        """Yield them from the last to the first, because a user takes its operands."""
        for operation in reversed(self._operations.values()):
            if operation.result in self._merged:
                continue
            if operation.name in SUMS:
                yield self._assemble_sum(operation)
            elif operation.name in LOGIC:
                yield self._assemble_logic(operation)
            else:
                yield self._assemble_shift(operation)

    def _assemble_sum(self, operation: Operation) -> _Instruction:
        results = (operation.result,)
        if operation.bits == 64:
            if self._take(operation.operands, SUMS):
                return _Instruction(results, 2, None)
            return _Instruction(
                results, 1, None, beside=1
            )  # the high halves and the carry are a multiply-add
        if operation.name == "add" and self._take(operation.operands, ("rotr",)):
            return _Instruction(results, 1, None)
        if inner := self._take(filter(self._is_plain_sum, operation.operands), SUMS):
            return _Instruction((operation.result, inner.result), 1, 2)
        return _Instruction(results, 1, 1)

    def _is_plain_sum(self, word: Hashable) -> bool:
        """Return False for an addition that merges with a rotation instead."""
        operation = self._operations.get(word)
        if operation is None or operation.name != "add":
            return True
        return not any(self._is_free(operand, ("rotr",)) for operand in operation.operands)

    def _assemble_logic(self, operation: Operation) -> _Instruction:
        inputs = _list_inputs(operation)
        for word in list(inputs):
            if self._is_free(word, LOGIC):
                merged = inputs - {word} | _list_inputs(self._operations[word])
                if len(merged) <= INPUTS_MAX:
                    self._merged.add(word)
                    inputs = merged
        return _Instruction((operation.result,), operation.bits // 32, None)

    def _assemble_shift(self, operation: Operation) -> _Instruction:
        results = (operation.result,)
        halves = operation.bits // 32
        if operation.name not in ("rotr", "shr"):
            return _Instruction(results, 1, None)
        if operation.operands[1] == 32:  # it only renames registers
            return _Instruction(results, 0, None)
        if operation.name == "rotr":
            return _Instruction(results, halves, halves * ROTATION_SLOTS)
        return _Instruction(results, halves, SHIFT_SLOTS if halves == 1 else None)

    def _take(self, operands: Iterable[Hashable], names: Collection[str]) -> Operation | None:
        """Merge the first operand that is such an operation, and that nothing else uses. Return it."""
        for word in operands:
            if self._is_free(word, names):
                self._merged.add(word)
                return self._operations[word]
        return None

    def _is_free(self, word: Hashable, names: Collection[str]) -> bool:
        operation = self._operations.get(word)
        return operation is not None and operation.name in names and self._uses[word] == 1


def _list_inputs(operation: Operation) -> set[Hashable]:
    """Return the operands of a bitwise operation without words of equal bits, which its truth table absorbs."""
    return set(operation.operands) - {0, 2**operation.bits - 1}
