"""Bounds the work for one integer on a GPU, whose threads cannot be interrupted.

A GPU tests millions of integers beyond the wanted hit, and one that never ends would block its launch and the desktop.
So each integer has a *budget*. Every iteration of a loop spends the estimated instructions of its body, and the code
gives up when nothing is left. What an integer spends depends only on the IR, so native code gives up at the same point.

A short loop of constant length spends nothing itself, as the check would cost as much as a small body. The loop around
it pays for all its iterations.
"""

import re
from typing import NamedTuple

from zlb.kernels.functions.compiler.code import Cause, Code

LEFT = "%budget"
"""The stack slot with what is left."""
BUDGET = 1 << 22
"""One thread of an otherwise idle GPU needs about 20 ms for so many instructions."""
ROLLED = "!2"
ROLLED_METADATA = f'{ROLLED} = distinct !{{{ROLLED}, !{{!"llvm.loop.unroll.disable"}}}}'
"""For the loops that spend. LLVM would take the budget for their length, and unroll them without gain."""
SHORT_LOOP_MAX = 1 << 16
SLOW_OPERATIONS = {"@divide_pair": 400, "@llvm.sqrt": 100, "fdiv": 100, "udiv": 64, "double": 16}
"""Their instructions, or as many as take the same time: most GPUs have few units for doubles."""
_SLOW = re.compile("|".join(map(re.escape, SLOW_OPERATIONS)))
_WIDTH = re.compile(r"\bi(\d{3,})\b")


class LoopStart(NamedTuple):
    """The sizes of the code before a loop's body."""

    blocks: int
    registers: int
    unseen: int


KERNEL_START = LoopStart(0, 0, 0)


class Budget:
    """The spending of one pass over a kernel."""

    def __init__(self, code: Code) -> None:
        self._code = code
        self.unseen = 0
        """The work that the lines of the code do not show: hashes, and the later iterations of short loops."""
        self.metered: list[range] = []
        """The numbers of the registers within each loop that spends."""
        self.is_spent = False

    def begin_loop(self) -> LoopStart:
        """Call it when the loop's head is the newest block."""
        return LoopStart(len(self._code.blocks) - 1, self._code.size, self.unseen)

    def end_loop(self, start: LoopStart, iterations_max: int | None) -> bool:
        """Call it just before the jump back to the head. Return whether the loop spends."""
        work = self.estimate(start)
        if iterations_max is not None and work * iterations_max <= SHORT_LOOP_MAX:
            self.unseen += work * max(iterations_max - 1, 0)
            return False
        self.metered.append(range(start.registers + 1, self._code.size + 1))
        self.spend(str(min(work, BUDGET)))
        return True

    def estimate(self, start: LoopStart = KERNEL_START) -> int:
        """Return the work of the code since `start`, with both sides of each branch."""
        lines = (line for block in self._code.blocks[start.blocks :] for line in block.lines)
        return 1 + sum(map(_weigh, lines)) + self.unseen - start.unseen

    def spend(self, amount: str) -> None:
        """`amount` has 32 bits, and is below 2**30."""
        code = self._code
        self.is_spent = True
        before = code.emit(f"load i32, ptr {LEFT}")
        left = code.emit(f"sub i32 {before}, {amount}")
        code.do(f"store i32 {left}, ptr {LEFT}")
        code.give_up_if(code.emit(f"icmp slt i32 {left}, 0"), "such long loops", Cause.BUDGET)


def _weigh(line: str) -> int:
    if slow := _SLOW.search(line):
        return SLOW_OPERATIONS[slow[0]]
    if wide := _WIDTH.search(line):
        words = int(wide[1]) // 32
        return words * words if "mul" in line else words
    return 1
