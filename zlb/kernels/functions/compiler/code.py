"""Collects the blocks and instructions of one LLVM function as text, and the reasons for which it gives up.

llvmlite's builder takes several times as long, and a kernel is translated about ten times before it is compiled.
"""

import re
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple, NoReturn

from zlb.kernels.functions.compiler.values import Site, Untranslatable

TRUE, FALSE = "true", "false"
INSTRUCTIONS_MAX = 60_000
"""LLVM needs more than ten seconds for a longer function."""
DIVISION_COST = 30
FLATTENED_MAX = 16
SPECULATED = re.compile(
    r"%\w+ = ((add|sub|mul|and|or|xor|shl|[al]shr|[sz]ext|trunc) i(1|64) |icmp|select|extractvalue|.*overflow\.i64)"
)
"""Instructions that are cheap and cannot fail."""
UNLIKELY = '!prof !{!"branch_weights", i32 1, i32 2000}, !unpredictable !{}'


class Cause(Enum):
    """Why compiled code leaves an integer to Python."""

    OVERFLOW = auto()
    """It needs all bits of a value that is cut."""
    LENGTH = auto()
    """A text has outgrown its registers."""
    TEXT = auto()
    """It has reached text, a hash or a seed, which the first code leaves out because they take long to compile."""
    BUDGET = auto()
    """Its vector, or its thread on a GPU, has looped for so long that an integer may never end."""
    MEMORY = auto()
    """Its lists and arrays exceed the arena."""
    UNSUPPORTED = auto()
    """It has reached a construct that is not translated."""
    UNUSUAL = auto()
    """Python raises an exception here, or has a special rule for these operands."""


class Place(NamedTuple):
    """A line of the user's code."""

    file: str
    line: int
    callee: str = ""
    """The function of an installed package that this line calls, while that function is translated."""


class Reason(NamedTuple):
    """A point at which compiled code gives up."""

    cause: Cause
    what: str
    """What compiled code cannot handle, as a noun phrase."""
    place: Place
    origins: frozenset[Site] = frozenset()


class PathEnded(Exception):
    """Raised when the code that is being translated has left its block for good, so that nothing follows."""


@dataclass
class Block:
    """A basic block. A merge adds conversions and the final branch after it has seen all its predecessors."""

    label: str
    lines: list[str] = field(default_factory=list)


class Code:
    """The function `test`, while it is written. It returns a kernel's result, or -1 - the number of a reason."""

    def __init__(self, place: Place) -> None:
        self.place = place
        self.site: Site = ()
        self.reasons: dict[Reason, int] = {}
        self.iterations = 1.0
        """How often the current instruction runs for one integer, at most."""
        self.cost = 0.0
        """The instructions that may run for one integer; infinite after a loop whose length is not constant."""
        self.cost_at_branch: float | None = None
        """`cost` at the first branch that depends on the integer. A vector would have to run both sides."""
        self.blocks: list[Block] = []
        self.speculated: set[str] = set()
        """The instructions that `flatten` has moved before their branch. Their operands may be invalid there."""
        self.size = 0
        """The number of SSA registers."""
        self.block = self.add_block()

    def add_block(self) -> Block:
        self.blocks.append(Block(f"b{len(self.blocks)}"))
        return self.blocks[-1]

    def name_register(self) -> str:
        self.size += 1
        if self.size > INSTRUCTIONS_MAX:
            raise Untranslatable("so much code")
        return f"%v{self.size}"

    def emit(self, instruction: str) -> str:
        """Append an instruction, and return the register of its result."""
        register = self.name_register()
        self.cost += self.iterations * (DIVISION_COST if instruction.startswith(("udiv", "fdiv")) else 1)
        self.block.lines.append(f"{register} = {instruction}")
        return register

    def do(self, instruction: str) -> None:
        """Append an instruction that has no result."""
        self.block.lines.append(instruction)

    def call(self, name: str, result: str, *arguments: tuple[str, str]) -> str:
        """Call one of LLVM's intrinsic functions. Each argument is a type and a register."""
        instruction = f"call {result} @{name}({', '.join(map(' '.join, arguments))})"
        if result != "void":
            return self.emit(instruction)
        self.do(instruction)
        return ""

    def any(self, *conditions: str) -> str:
        result = FALSE
        for condition in conditions:
            if TRUE in (result, condition):
                result = TRUE
            elif condition != FALSE:
                result = condition if result == FALSE else self.emit(f"or i1 {result}, {condition}")
        return result

    def both(self, first: str, second: str) -> str:
        return self.negate(self.any(self.negate(first), self.negate(second)))

    def negate(self, condition: str) -> str:
        return {TRUE: FALSE, FALSE: TRUE}.get(condition) or self.emit(f"xor i1 {condition}, true")

    def select(self, condition: str, kind: str, when_true: str, when_false: str) -> str:
        if condition in (TRUE, FALSE):
            return when_true if condition == TRUE else when_false
        return self.emit(f"select i1 {condition}, {kind} {when_true}, {kind} {when_false}")

    def give_up_if(
        self, condition: str, what: str, cause: Cause = Cause.UNUSUAL, origins: frozenset[Site] = frozenset()
    ) -> None:
        if condition == TRUE:
            self.give_up(what, cause, origins)
        if condition != FALSE:
            rare, usual = self.add_block(), self.add_block()
            self.do(f"br i1 {condition}, label %{rare.label}, label %{usual.label}, {UNLIKELY}")
            rare.lines.append(self._format_return(Reason(cause, what, self.place, origins)))
            self.block = usual

    def give_up(
        self, what: str, cause: Cause = Cause.UNSUPPORTED, origins: frozenset[Site] = frozenset()
    ) -> NoReturn:
        self.do(self._format_return(Reason(cause, what, self.place, origins)))
        raise PathEnded

    def flatten(self, fork: Block, condition: str, arms: list[Block]) -> bool:
        """Return whether the arms of the branch that has just merged are short and only compute.

        If both do, run them before the branch, so that LLVM selects between their results. It would not do so itself
        with checks for overflow in them, and a branch on the parity of a number is mispredicted half of the time.
        """
        steps = [line for arm in arms for line in arm.lines[:-1]]
        is_direct = fork.lines[-1] == f"br i1 {condition}, label %{arms[0].label}, label %{arms[1].label}"
        if not is_direct or len(steps) > FLATTENED_MAX or not all(map(SPECULATED.match, steps)):
            return False
        if all(len(arm.lines) > 1 for arm in arms):
            fork.lines[-1:-1] = steps
            self.speculated.update(steps)
            for arm in arms:
                del arm.lines[:-1]
        return True

    def format_body(self) -> str:
        return "\n".join("\n  ".join([f"{block.label}:", *block.lines]) for block in self.blocks)

    def encode(self, reason: Reason) -> int:
        """Return the result that stands for a reason."""
        return -1 - self.reasons.setdefault(reason, len(self.reasons))

    def _format_return(self, reason: Reason) -> str:
        return f"ret i64 {self.encode(reason)}"
