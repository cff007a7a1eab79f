"""Chooses the code of a user's function for another processor than this CPU: a browser or a GPU."""

from dataclasses import replace
from functools import partial
from typing import Any

from zlb.kernels.functions.compiler.code import Reason
from zlb.kernels.functions.compiler.plans import ALL_INTEGERS, Plan
from zlb.kernels.functions.compiler.program import Program
from zlb.kernels.functions.loop_choice import LoopChoice
from zlb.kernels.functions.loops import Loop
from zlb.kernels.functions.text_loops import TextLoops, find_decade
from zlb.kernels.functions.user_function import UserFunction
from zlb.kernels.targets.target import Target


class TargetChoice(LoopChoice):
    """A choice that waits for the compiler, and whose owner decides when to improve the code. It is not thread-safe."""

    def __init__(self, kernel: UserFunction, values: tuple[Any, ...], target: Target) -> None:
        self._target = target
        self.obstacle: Reason | None = None
        """Why the target is of no use."""
        super().__init__(kernel, values, is_prompt=False)

    def find_loop(self, n: int) -> tuple[Loop, range]:
        """Return the loop for an integer, and all its integers."""
        loop, integers = self.loop, ALL_INTEGERS
        if isinstance(loop, TextLoops):
            integers = find_decade(n) if self._counts_digits else ALL_INTEGERS
            loop = loop.advance(integers)
        return loop, range(integers.lo, integers.hi + 1)

    def improve(self, reason: Reason, is_essential: bool) -> bool:
        """Make new code that gives up less for this reason. Return whether there is any."""
        before = self.loop
        self._take_step(partial(self._remedy_or_settle, reason, is_essential))
        return self.loop is not before

    def _remedy_or_settle(self, reason: Reason, is_essential: bool) -> None:
        obstacle = self._remedy(reason)
        if obstacle is not None and is_essential:
            self._settle_for_python(obstacle)

    def _translate(self, plan: Plan) -> Program | Reason:
        return super()._translate(replace(plan, target=self._target))

    def _settle_for_python(self, reason: Reason) -> None:
        self.obstacle = reason
