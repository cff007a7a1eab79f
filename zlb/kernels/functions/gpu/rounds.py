"""Writes the rounds of a hash for a GPU as LLVM IR, with the fused rotations and the pipes of the built-in loops."""

from collections.abc import Collection, Sequence

from zlb.kernels.hashes.codegen.fused_rotations import FusedRotations
from zlb.kernels.hashes.codegen.partial_evaluation import (
    TERNARY,
    Lanes,
    PartialEvaluator,
    Step,
    Uniform,
    Word,
)
from zlb.kernels.hashes.functions.hash_function import HashFunction
from zlb.kernels.targets import pipes
from zlb.kernels.targets.target import Target

_POWERS = ", ".join(f"i32 {1 << exponent}" for exponent in range(32))
FACTORS = f"@factors = addrspace(4) externally_initialized global [32 x i32] [{_POWERS}]"
"""The powers of two in constant memory, for `pipes.py`. The host could change them, so no compiler knows them."""


class RoundWriter(PartialEvaluator):
    """Records the operations of one routine, and then writes them as LLVM IR. The only part of a word is its name."""

    def __init__(self, function: HashFunction, target: Target) -> None:
        super().__init__(function.plain)
        self._target = target
        self._word = f"i{self.bits}"
        self._results: dict[tuple[str, tuple[Word, ...]], Uniform | Lanes] = {}
        """By operation and operands, in the order of their execution."""
        self._lines: list[str] = []

    def scalar(self, operation: str, *operands: Word) -> Uniform:
        result = self._results.setdefault((operation, operands), Uniform((f"%u{len(self._results)}",)))
        assert isinstance(result, Uniform)
        return result

    def vector(self, operation: str, *operands: Word) -> Lanes:
        result = self._results.setdefault((operation, operands), Lanes((f"%v{len(self._results)}",)))
        assert isinstance(result, Lanes)
        self.steps[result] = Step(result, operation, operands)
        return result

    def list_boundary(self, outputs: Sequence[Word]) -> list[Word]:
        """Return the uniform words that the varying steps read, or that are among the `outputs`."""
        read = [operand for step in self._list_needed(outputs, Lanes) for operand in step.operands]
        return [word for word in dict.fromkeys([*read, *outputs]) if isinstance(word, Uniform)]

    def write(self, outputs: Sequence[Word], kind: type[Uniform | Lanes]) -> tuple[list[str], list[str]]:
        """Return the instructions for the words of one kind that `outputs` need, and an operand for each output."""
        self._lines = []
        steps = self._list_needed(outputs, kind)
        moved: Collection[object] = ()
        if kind is Lanes and self._target.has_multiply_pipe:
            moved = pipes.balance(steps, outputs).moved
        names: dict[object, str] = {}
        for step in steps:
            write = self._write_product if step.result in moved else self._write_plain
            names[step.result] = write(step.name, *(names.get(one) or spell(one) for one in step.operands))
        return self._lines, [names.get(one) or spell(one) for one in outputs]

    def _list_needed(self, outputs: Sequence[Word], kind: type[Uniform | Lanes]) -> list[pipes.Operation]:
        needed = set(outputs)
        steps = []
        for (operation, operands), result in reversed(self._results.items()):
            if result in needed and isinstance(result, kind):
                needed.update(operands)
                steps.append(pipes.Operation(result, operation, operands, self.bits))
        return steps[::-1]

    def _write_plain(self, operation: str, x: str, y: str, z: str = "") -> str:
        apply = self._apply
        match operation:
            case "add" | "xor":
                return apply(operation, x, y)
            case "subtract":
                return apply("sub", x, y)
            case "shr":
                return apply("lshr", x, y)
            case "rotr":
                word = self._word
                return self._emit(f"call {word} @llvm.fshr.{word}({word} {x}, {word} {x}, {word} {y})")
            case "parity":
                return apply("xor", apply("xor", x, y), z)
            case "ch":
                return apply("xor", z, apply("and", x, apply("xor", y, z)))
            case "maj" if self.bits == 32:  # LLVM's form takes two instructions
                return self._assemble("lop3.b32", x, y, z, str(TERNARY["maj"]))
            case "maj":
                return apply("or", apply("and", x, y), apply("and", z, apply("or", x, y)))
        raise AssertionError(operation)

    def _write_product(self, operation: str, x: str, y: str) -> str:
        """Like `_write_plain`, on the multiply pipe."""
        match operation, self.bits:
            case "add", 32:
                return self._assemble("mad.lo.u32", x, self._load_power(0), y)
            case "subtract", 32:
                return self._assemble("mad.lo.u32", y, self._apply("sub", "0", self._load_power(0)), x)
            case "shr", 32:
                return self._assemble("mul.hi.u32", x, self._load_power(32 - int(y)))
            case "rotr", 32:
                return self._funnel(x, x, int(y))
            case "rotr", 64:
                halves = [
                    self._emit(f"trunc i64 {half} to i32") for half in (x, self._apply("lshr", x, "32"))
                ]
                low, high = halves if int(y) < 32 else reversed(halves)
                parts = self._funnel(high, low, int(y) % 32), self._funnel(low, high, int(y) % 32)
                lower, upper = (self._emit(f"zext i32 {part} to i64") for part in parts)
                return self._apply("or disjoint", self._apply("shl", upper, "32"), lower)
        raise AssertionError(operation)

    def _funnel(self, high: str, low: str, count: int) -> str:
        """Return the low word of `high:low`, shifted right."""
        factor = self._load_power(32 - count)
        return self._assemble("mad.lo.u32", high, factor, self._assemble("mul.hi.u32", low, factor))

    def _load_power(self, exponent: int) -> str:
        place = f"getelementptr (i32, ptr addrspace(4) @factors, i64 {exponent})"
        return self._emit(f"load i32, ptr addrspace(4) {place}, !invariant.load !{{}}")

    def _assemble(self, opcode: str, *operands: str) -> str:
        """Write one instruction as assembly, or LLVM would pull the factor out of a sum."""
        places = ", ".join(f"${at}" for at in range(1 + len(operands)))
        constraints = ",".join("n" if one.isdigit() else "r" for one in operands)
        arguments = ", ".join(f"i32 {one}" for one in operands)
        call = f'call i32 asm "{opcode} {places};", "=r,{constraints}"({arguments})'
        return self._emit(f"{call} nounwind willreturn memory(none)")

    def _apply(self, opcode: str, x: str, y: str) -> str:
        return self._emit(f"{opcode} {self._word} {x}, {y}")

    def _emit(self, instruction: str) -> str:
        register = f"%r{len(self._lines)}"
        self._lines.append(f"{register} = {instruction}")
        return register


class FusingWriter(FusedRotations, RoundWriter):
    """A `RoundWriter` for a target that `fuses_rotations`."""

    def hide_constant(self, constant: int) -> Word:
        return constant


def make_writer(function: HashFunction, target: Target) -> RoundWriter:
    may_fuse = target.fuses_rotations and function.word_bits == 32
    return (FusingWriter if may_fuse else RoundWriter)(function, target)


def spell(word: object) -> str:
    """Return a word as an operand."""
    return str(word.parts[0] if isinstance(word, Uniform | Lanes) else word)
