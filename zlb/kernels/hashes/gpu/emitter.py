"""The back end of the partial evaluator that writes OpenCL C.

A `Uniform` word is a variable that each work item computes before its loop, and `Lanes` is a variable in the loop. The
only part of either is its name. Operations are recorded first and written on demand, so that the steps which an early
test does not need end up behind its branch. Only then is it known which of them share a loop, and so which pipe each
should run on (`targets/pipes.py`).
"""

from collections.abc import Callable, Iterable, Sequence

from zlb.kernels.hashes.codegen.fused_rotations import FusedRotations
from zlb.kernels.hashes.codegen.partial_evaluation import Lanes, PartialEvaluator, Step, Uniform, Word
from zlb.kernels.hashes.functions.hash_function import HashFunction, State
from zlb.kernels.targets import pipes
from zlb.kernels.targets.target import Target

EXPRESSIONS = {
    "add": "{0} + {1}",
    "subtract": "{0} - {1}",
    "xor": "{0} ^ {1}",
    "and": "{0} & {1}",
    "parity": "{0} ^ {1} ^ {2}",
    "ch": "{2} ^ ({0} & ({1} ^ {2}))",
    "maj": "({0} & {1}) | ({2} & ({0} | {1}))",
    "shr": "{0} >> {1}",
    "rotr": "ROTR{bits}({0}, {1})",
}
TYPES = {32: "uint", 64: "ulong"}


class SourceEmitter(PartialEvaluator):
    """Collects the statements before a work item's loop in `prologue`, and those of the loop in `body`."""

    def __init__(self, function: HashFunction, target: Target) -> None:
        super().__init__(function.plain)
        self._target = target
        self.prologue: list[str] = []
        self.body: list[str] = []
        self.constants: list[int] = []
        """The values of the kernel's arguments `constant0`, `constant1` and so on."""
        self._uniforms: dict[str, Uniform] = {}
        self._lanes: dict[str, Lanes] = {}
        """Both by expression, so that equal expressions are one word."""
        self._sizes: dict[Word, int] = {}
        """The bits of each word of the loop."""
        self._inputs: dict[Word, int] = {}
        """For each word of the loop, a bit mask of itself and the words that it needs, in the order of `_lanes`."""
        self._written = 0
        self._subtractions = 0
        """The same masks for the words that are in `body`, and for differences."""

    def scalar(self, operation: str, *operands: Word) -> Uniform:
        return self.define_uniform(self._format(operation, operands))

    def vector(self, operation: str, *operands: Word) -> Lanes:
        result = self.define_lanes(self._format(operation, operands), operands)
        self.steps[result] = Step(result, operation, operands)
        if operation == "subtract":
            self._subtractions |= 1 << self._inputs[result].bit_length() - 1
        return result

    def resize(self, word: Word) -> Lanes:
        return self.define_lanes(f"({TYPES[self.bits]}){self.name(word)}", [word])

    def define_uniform(self, expression: str) -> Uniform:
        """Return the word that a C expression has before the loop."""
        if expression not in self._uniforms:
            name = f"u{len(self._uniforms)}"
            self._uniforms[expression] = Uniform((name,))
            self.prologue.append(f"{TYPES[self.bits]} {name} = {expression};")
        return self._uniforms[expression]

    def define_lanes(self, expression: str, operands: Iterable[Word] = ()) -> Lanes:
        """Return the word that a C expression has in the loop. `operands` are the words that it names."""
        if expression not in self._lanes:
            number = len(self._lanes)
            word = self._lanes[expression] = Lanes((f"v{number}",))
            self._sizes[word] = self.bits
            self._inputs[word] = 1 << number | self._find_inputs(operands)
        return self._lanes[expression]

    def name(self, word: Word, bits: int | None = None) -> str:
        """Return a word as an operand in C. A constant has the current size, unless `bits` is given."""
        if isinstance(word, int):
            return f"{word:#x}u" if (bits or self.bits) == 32 else f"{word:#x}ul"
        return str(word.parts[0])

    def count_steps(self, words: Iterable[Word]) -> int:
        """Return how many operations `body` would have after `write`.

        A subtraction counts twice, because GPUs merge most additions with another operation.
        """
        needed = self._written | self._find_inputs(words)
        return needed.bit_count() + (needed & self._subtractions).bit_count()

    def write(self, words: Sequence[Word]) -> None:
        """Append the statements that these words still need to `body`."""
        missing = self._find_inputs(words) & ~self._written
        self._written |= missing
        expressions = {
            word: expression
            for number, (expression, word) in enumerate(self._lanes.items())
            if missing >> number & 1
        }
        if self._target.has_multiply_pipe:
            expressions |= self._move_to_multiply_pipe(expressions, words)
        for word, expression in expressions.items():
            self.body.append(f"{TYPES[self._sizes[word]]} {self.name(word)} = {expression};")

    def repeat(self, count: str, state: Sequence[Word], step: Callable[[State], State]) -> State:
        """Write an inner loop that applies `step` to the state `count` times. Its index is called `turn`."""
        names = [f"carried{len(self.body)}_{at}" for at in range(len(state))]
        self.write(state)
        self.body += [
            f"{TYPES[self.bits]} {name} = {self.name(word)};" for name, word in zip(names, state, strict=True)
        ]
        self.body += ["#pragma unroll 1", f"for (uint turn = 0; turn < {count}; turn++) {{"]
        after = step(tuple(self.define_lanes(name) for name in names))
        self.write(after)
        self.body += [f"{name} = {self.name(word)};" for name, word in zip(names, after, strict=True)]
        self.body.append("}")
        # The parentheses make these other words than those at the top of the inner loop.
        return tuple(self.define_lanes(f"({name})") for name in names)

    def _move_to_multiply_pipe(self, words: Iterable[Lanes], outputs: Sequence[Word]) -> dict[Lanes, str]:
        """Return new expressions for as many of `words` as balance the pipes."""
        steps = [self.steps[word] for word in words if word in self.steps]
        operations = [
            pipes.Operation(step.result, step.operation, step.operands, self._sizes[step.result])
            for step in steps
        ]
        moved = pipes.balance(operations, outputs).moved
        return {step.result: self._format_product(step) for step in steps if step.result in moved}

    def _format_product(self, step: Step) -> str:
        """Return an operation as calls of `MULTIPLY_FUNCTIONS`. `one` is an argument of the kernel."""
        bits = self._sizes[step.result]
        x, y = (self.name(operand, bits) for operand in step.operands)
        match step.operation, step.operands:
            case "add", _:  # the evaluator puts a constant last, where the instruction can hold it
                return f"mad_low({x}, one, {y})"
            case "subtract", _:
                return f"mad_low({y}, -one, {x})"
            case "shr", (_, int(count)):
                return f"mul_high({x}, one << {32 - count})"
            case "rotr", (_, int(count)) if bits == 32:
                return f"mul_funnel({x}, {x}, one << {32 - count})"
            case "rotr", (_, int(count)):
                low, high = f"(uint){x}", f"(uint)({x} >> 32)"
                if count < 32:
                    return f"mul_funnel64({low}, {high}, {low}, one << {32 - count})"
                return f"mul_funnel64({high}, {low}, {high}, one << {64 - count})"
        raise AssertionError(step.operation)

    def _find_inputs(self, words: Iterable[Word]) -> int:
        mask = 0
        for word in words:
            mask |= self._inputs.get(word, 0)
        return mask

    def _format(self, operation: str, operands: Sequence[Word]) -> str:
        return EXPRESSIONS[operation].format(*map(self.name, operands), bits=self.bits)


class FusingEmitter(FusedRotations, SourceEmitter):
    """A `SourceEmitter` for a target that `fuses_rotations`. The hidden constants are arguments of the kernel."""

    def hide_constant(self, constant: int) -> Word:
        if constant not in self.constants:
            self.constants.append(constant)
        return self.define_uniform(f"constant{self.constants.index(constant)}")
