"""Translates a function that calls itself, as a loop with a stack in the arena.

Inlining would multiply the code with each level, and a call cannot be resumed in the middle of an expression. So the
loop makes *attempts*. Each runs the body from its start, and a recursive call takes the next of the results that are
known for these arguments. If there is none, the attempt ends, and the loop attempts that call first:

    f(2): needs f(1)     f(1): needs f(0)     f(0) = 1     f(1) = 1 * 1     f(2) = 2 * 1

That is exact only if an attempt has no effect. So it gives up if it changes a variable, an object or a list that it has
not made itself. `library.Recursion` has the stack.
"""

import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field

from zlb.kernels.functions.compiler import fields, library, memory, operators
from zlb.kernels.functions.compiler.code import PathEnded
from zlb.kernels.functions.compiler.flow import HEAP, SERIAL, Flow, Label, Variable
from zlb.kernels.functions.compiler.values import (
    UNBOUND,
    Array,
    Instance,
    List,
    Record,
    Site,
    Type,
    Union,
    Value,
    make_int,
    make_record,
    split_record,
)

DEPTH_MAX = 1000
"""Python's default limit. With a higher one, calls through C functions may still exhaust its stack."""
RESERVED_FRAMES = 200
"""For the search that calls the kernel, and for the helpers. Compiled code must not outlast a `RecursionError`."""


@dataclass
class Attempt:
    """The body of a recursive function, while it is translated."""

    flow: Flow
    frame: Site
    stack: Value
    """A `library.Recursion`."""
    again: Label
    """The end of the loop's iteration."""
    arguments: Value
    outer_variables: dict[Variable, Value] = field(init=False)
    outer_frames: int = field(init=False)

    def __post_init__(self) -> None:
        self.outer_variables = dict(self.flow.variables)
        self.outer_frames = len(self.flow.frames)

    def call(self, values: dict[str, Value], is_tail: bool) -> Value:
        """Translate a recursive call. A tail call takes the place of its caller, which needs no further attempt."""
        flow, site = self.flow, self.flow.site
        frames = make_int(len(flow.frames) - self.outer_frames)

        def descend() -> Value:
            arguments = self.require_portable(make_record(list(values.values())))
            self.require_no_effect()
            return self.step(
                library.Recursion.replace if is_tail else library.Recursion.descend, arguments, frames
            )

        if is_tail:
            flow.jump(self.again, descend())
        is_known = operators.test(flow, self.step(library.Recursion.has_result))
        flow.leave_if(flow.negate(is_known), self.again, descend)
        flow.site = site
        return self.step(library.Recursion.take_result)

    def step(self, method: Callable[..., object], *arguments: Value) -> Value:
        """Translate a method of the stack, whose own lists may change."""
        flow, made = self.flow, self.flow.changeable
        flow.changeable = None
        try:
            return flow.inline(method, self.stack, *arguments)
        finally:
            flow.changeable = made

    def require_no_effect(self) -> None:
        for key, value in self.flow.variables.items():
            is_outer = key[0] in self.again.frames
            if is_outer and not self._is_own(key) and value != self.outer_variables.get(key, UNBOUND):
                self.flow.give_up(memory.RECURSIVE_EFFECT)

    def require_portable(self, value: Value) -> Value:
        """Return arguments or a result. The next attempt would overwrite an object of this one."""
        for part in _list_parts(fields.require_lasting(self.flow, value).type):
            if isinstance(part, Instance) and self._is_within(part.site):
                self.flow.give_up(f"a {part.kind.__name__} that a recursive function passes on")
        return value

    def _is_own(self, variable: Variable) -> bool:
        """Return whether it is a field of the stack or of one of this attempt's objects, or their serial number."""
        frame, name = variable
        if frame != HEAP or not isinstance(name, tuple):
            return variable == SERIAL
        return name[0] == self.stack.expect(Instance).site or self._is_within(name[0])

    def _is_within(self, site: Site) -> bool:
        return site[: len(self.frame)] == self.frame


def run(
    flow: Flow,
    frame: Site,
    values: dict[str, Value],
    outer: Attempt | None,
    run_body: Callable[[Attempt, dict[str, Value]], Value],
) -> Value:
    """Translate the outermost call. `outer` is the innermost attempt of another function that leads to it."""
    site, end = flow.site, flow.add_label()
    room = make_int(min(sys.getrecursionlimit(), DEPTH_MAX) - RESERVED_FRAMES)
    if outer is not None:
        room = outer.step(library.Recursion.count_room, make_int(len(flow.frames) - outer.outer_frames))
    first = fields.require_lasting(flow, make_record(list(values.values())))
    flow.site = (*site, "stack")
    stack = fields.create(flow, library.Recursion)
    flow.inline(library.Recursion.__init__, stack, first, room)

    def attempt_call(count: str) -> None:
        again, made = flow.add_label(), flow.changeable
        arguments = flow.inline(library.Recursion.begin, stack)
        attempt = Attempt(flow, frame, stack, again, arguments)
        with flow.leading_to(again):
            flow.changeable = set()
            try:
                result = run_body(attempt, dict(zip(values, split_record(arguments), strict=True)))
            finally:
                flow.changeable = made
            flow.site = site
            _finish(attempt, result, end)
        flow.arrive(again)

    flow.site = site
    with suppress(PathEnded):
        flow.repeat(attempt_call)
    return flow.arrive(end)


def _finish(attempt: Attempt, result: Value, end: Label) -> None:
    """A list in a result might be one of the caller's, of which the caller's next attempt makes a new one."""
    flow = attempt.flow
    attempt.require_no_effect()
    flow.leave_if(operators.test(flow, attempt.step(library.Recursion.is_outermost)), end, lambda: result)
    if _has_memory(result) and _has_memory(attempt.arguments):
        flow.give_up("a recursive function that both takes and returns a list")
    attempt.step(library.Recursion.ascend, attempt.require_portable(result))


def _has_memory(value: Value) -> bool:
    parts = _list_parts(value.type)
    return any(isinstance(one, List) or (isinstance(one, Array) and one.is_writable) for one in parts)


def _list_parts(whole: Type) -> Iterator[Type]:
    """Return a type and all those within it. A list may contain itself."""
    found = [whole]
    for one in found:
        yield one
        match one:
            case Record(items=inner) | Union(options=inner):
                found += inner
            case List(item=item) if item is not None and item not in found:
                found.append(item)
