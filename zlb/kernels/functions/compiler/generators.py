"""Translates the body of a kept generator from where it stopped to its next `yield`. See `iterators.py`.

Its variables are fields of its `Instance`. So is the number of the `yield` at which it stopped: 0 before it has begun,
and one more than the last once it has ended. Each request for an item branches on that number, which is often a
constant, and translates what follows that `yield`:

    while True:                     after the yield:    rest()
        first()                                         first(); yield item
        yield item
        rest()

A loop's first whole iteration is translated before the loop itself, so a body that always yields needs no loop.
"""

import ast
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from zlb.kernels.functions.compiler import fields, integers, iterators, library
from zlb.kernels.functions.compiler.code import PathEnded
from zlb.kernels.functions.compiler.expressions import Call
from zlb.kernels.functions.compiler.flow import Label, locate_field
from zlb.kernels.functions.compiler.scopes import Scope
from zlb.kernels.functions.compiler.statements import Statements
from zlb.kernels.functions.compiler.values import (
    NONE,
    KeptGenerator,
    LocalGenerator,
    Value,
    make_int,
    require_data,
)

STOPPED_AT = "stopped at"
"""The name of that field, which no attribute of the user's can have."""

Point = tuple[ast.stmt, ...]
"""The statements around a `yield`, from the outermost, and then its own."""


def keep(call: Call, scope: Scope, body: Sequence[ast.stmt], arguments: dict[str, Value]) -> Value:
    """Return a generator that has not begun."""
    flow, site = scope.flow, scope.flow.site
    scope = replace(scope, is_kept=True)
    arguments = {name: iterators.keep(flow, value) for name, value in arguments.items()}
    flow.site = scope.frame
    generator = fields.create(flow, KeptGenerator if scope.parent is None else LocalGenerator)
    flow.site = site
    for name, value in arguments.items():
        scope.store(name, value)
    flow.variables[locate_field(scope.frame, STOPPED_AT)] = make_int(0)
    flow.resumers[scope.frame] = partial(_advance, call, scope, body)
    return generator


def _advance(call: Call, scope: Scope, body: Sequence[ast.stmt], generator: Value, exhausted: Label) -> Value:
    flow = scope.flow
    if scope.frame in flow.frames:
        flow.give_up("a generator that asks itself for an item")
    stopped_at = fields.require_present(flow, fields.read(flow, generator, STOPPED_AT))
    points = _list_points(body, ())
    yielded, ended = flow.add_label(), flow.add_label()
    step = _Step(replace(scope, end=ended, consume=None, loops=[]), call, points, yielded)
    with flow.entering(scope.frame), flow.leading_to(ended):
        for number, point in enumerate([(), *points]):
            is_there = integers.compare(flow, "eq", stopped_at, make_int(number))
            flow.leave_if(is_there, ended, partial(step.resume, body, point))
    with suppress(PathEnded):
        flow.arrive(ended)
        flow.variables[locate_field(scope.frame, STOPPED_AT)] = make_int(len(points) + 1)
        flow.jump(exhausted)
    return flow.arrive(yielded)


def _list_points(statements: Sequence[ast.stmt], around: Point) -> list[Point]:
    """A `yield` in any other place, as within `try`, gives up when it is reached."""
    points: list[Point] = []
    for node in statements:
        match node:
            case ast.Expr(ast.Yield()):
                points.append((*around, node))
            case ast.If() | ast.While() | ast.For():
                points += _list_points([*node.body, *node.orelse], (*around, node))
    return points


class _Step(Statements):
    """Translates a generator for one request. Each `yield` jumps to `yielded`."""

    def __init__(self, scope: Scope, call: Call, points: list[Point], yielded: Label) -> None:
        super().__init__(scope, call)
        self._numbers = {point[-1]: number for number, point in enumerate(points, 1)}
        self._around = {node for point in points for node in point[:-1]}
        self._yielded = yielded

    def resume(self, statements: Sequence[ast.stmt], point: Point) -> Value:
        """Translate what follows a point within these statements; all of them for an empty point."""
        if not point:
            return self.run(statements)
        node, inner = point[0], point[1:]
        if isinstance(node, ast.While | ast.For) and inner[0] in node.body:
            self._run_loop(node, partial(self.resume, node.body, inner))
        elif isinstance(node, ast.If | ast.While | ast.For):
            self.resume(node.body if inner[0] in node.body else node.orelse, inner)
        return self.run(statements[statements.index(node) + 1 :])

    def _run_one(self, node: ast.stmt) -> None:
        flow, scope = self.flow, self.scope
        match node:
            case ast.Expr(ast.Yield(item)) if node in self._numbers:
                value = NONE if item is None else require_data(self.evaluate(item))
                flow.variables[locate_field(scope.frame, STOPPED_AT)] = make_int(self._numbers[node])
                flow.jump(self._yielded, value)
            case ast.For() if node in self._around:
                iterable = self.evaluate_iterable(node.iter)
                scope.enter(node)
                scope.store_own(node, flow.inline(library.make_iterator, iterable))
                self._run_loop(node, None)
            case ast.While() if node in self._around:
                self._run_loop(node, None)
            case _:
                super()._run_one(node)

    def _run_loop(self, node: ast.While | ast.For, run_rest: Callable[[], Value] | None) -> None:
        """`run_rest` finishes the iteration in which the generator has stopped."""
        flow = self.flow
        exhausted, end = flow.add_label(), flow.add_label()

        def run_iteration(count: str = "") -> None:
            if isinstance(node, ast.While):
                flow.leave_if(flow.negate(self.test(node.test)), exhausted)
            else:
                iterator = self.scope.load_own(node)
                self.assign(node.target, flow.dispatch(partial(iterators.advance, flow, exhausted), iterator))
            self._run_loop_body(partial(self.run, node.body), end)

        with suppress(PathEnded):
            if run_rest is not None:
                self._run_loop_body(run_rest, end)
            run_iteration()
            self.scope.enter(node)
            flow.repeat(run_iteration)
        self._finish_loop(node, exhausted, end)
