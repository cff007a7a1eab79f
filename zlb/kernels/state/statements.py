"""Follows statements. Where branches meet, a place counts as stored only if each has stored it."""

import ast
import sys
from collections.abc import Sequence
from functools import partial

from zlb.kernels.state.attributes import Attributes
from zlb.kernels.state.expressions import Expressions
from zlb.kernels.state.first_use import FirstUses
from zlb.kernels.state.flow import Flow
from zlb.kernels.state.items import Items
from zlb.kernels.state.syntax import may_leave, may_suppress, returns_hit
from zlb.kernels.state.values import COMPUTED, NOTHING, Closure, Existing, Value, join


class Statements:
    """Runs blocks of statements."""

    def __init__(
        self,
        flow: Flow,
        attributes: Attributes,
        items: Items,
        expressions: Expressions,
        first_uses: FirstUses,
    ) -> None:
        self._flow = flow
        self._attributes = attributes
        self._items = items
        self._expressions = expressions
        self._first_uses = first_uses
        self._memory = flow.memory

    def run(self, statements: Sequence[ast.stmt]) -> bool:
        """Return whether their end can be reached."""
        return all(map(self._run_statement, statements))

    def _run_statement(self, node: ast.stmt) -> bool:
        frame = self._flow.frame
        match node:
            case ast.Assign(targets, value):
                assigned = self._expressions.evaluate(value)
                for target in targets:
                    self._expressions.assign(target, assigned)
            case ast.AnnAssign(target, value=value) if value is not None:
                self._expressions.assign(target, self._expressions.evaluate(value))
            case ast.AugAssign(target, operator, value):
                self._expressions.update(target, operator, self._expressions.evaluate(value))
            case ast.Delete(targets):
                for target in targets:
                    self._expressions.assign(target, COMPUTED)
            case ast.FunctionDef(name):
                self._expressions.assign(ast.Name(name), Value.of(Closure(node, frame)))
            case ast.Import() | ast.ImportFrom():
                self._run_import(node)
            case ast.Return(value):
                result = self._expressions.evaluate(value)
                if frame.is_kernel:  # the search reads it now, whatever other returns have left unstored
                    result = self._memory.read_whole(result)
                self._flow.note("result", result)
                self._flow.note("conditions", NOTHING)
                frame.exits.append(self._memory.stored)
                return False
            case ast.Break() | ast.Continue():
                self._flow.note("conditions", NOTHING)
                return False
            case ast.Raise(exception):
                self._expressions.evaluate(exception)
                self._flow.fail(NOTHING)
                return False
            case ast.Assert(test):
                self._flow.fail(self._expressions.test(test))
            case ast.If(test, body, otherwise) if not self._first_uses.run(node):
                return self._branch(self._expressions.test(test), [body, otherwise])
            case ast.While(test, body, otherwise):
                condition = self._expressions.test(test)
                self._branch(condition, [[*body, ast.Assign([], test)], []])
                self._branch(condition, [otherwise, []])
            case ast.For(target, iterable, body, otherwise):
                item = self._items.iterate(self._expressions.evaluate(iterable), node)
                self._flow.maybe(item, partial(self._expressions.assign, target, item))
                self._branch(item, [body, []])
                self._branch(item, [otherwise, []])
            case ast.Match(subject, cases):
                self._run_match(self._expressions.evaluate(subject), cases)
            case ast.Try() | ast.TryStar():
                return self._run_try(node)
            case ast.With(items, body):
                return self._run_with(items, body)
            case ast.Expr(value):
                self._flow.discarded.add(value)
                self._expressions.evaluate(value)
        return True

    def _run_import(self, node: ast.Import | ast.ImportFrom) -> None:
        """Nothing is known of a module that the program has not imported yet."""
        for alias in node.names:
            variable = alias.asname or alias.name.partition(".")[0]
            if isinstance(node, ast.Import):
                imported = _find_module(alias.name if alias.asname else variable)
            else:
                module = COMPUTED if node.level else _find_module(node.module or "")
                imported = self._attributes.read_attribute(module, alias.name, alias)
            self._flow.store_variable(variable, imported)

    def _branch(self, condition: Value, branches: Sequence[Sequence[ast.stmt]]) -> bool:
        before, outer = self._memory.stored, self._flow.condition
        self._flow.condition = outer.depending_on(condition)
        ends = []
        was_last = self._flow.is_last
        may_end = self._flow.ends_at_hit and self._flow.frame.is_kernel
        for branch in branches:
            self._memory.stored = before
            self._flow.is_last = was_last or (may_end and returns_hit(branch))
            if self.run(branch):
                ends.append(self._memory.stored)
        self._flow.is_last = was_last
        self._flow.condition = outer
        self._memory.stored = frozenset.intersection(*ends) if ends else before
        return bool(ends)

    def _run_match(self, subject: Value, cases: Sequence[ast.match_case]) -> None:
        condition = self._memory.read_whole(subject)
        captured = join([subject, self._items.list_items(subject), condition])
        for case in cases:
            for pattern in ast.walk(case.pattern):
                if name := getattr(pattern, "name", None) or getattr(pattern, "rest", None):
                    self._expressions.assign(ast.Name(name), captured)
                if isinstance(pattern, ast.MatchValue):
                    condition = condition.depending_on(self._expressions.test(pattern.value))
            condition = condition.depending_on(
                self._flow.maybe(condition, partial(self._expressions.test, case.guard))
            )
            self._branch(condition, [case.body, []])

    def _run_with(self, items: list[ast.withitem], body: list[ast.stmt]) -> bool:
        for item in items:
            manager = self._expressions.evaluate(item.context_expr)
            entered = self._attributes.call_special(manager, "__enter__", item, [])
            self._flow.maybe(NOTHING, partial(self._attributes.call_special, manager, "__exit__", item, []))
            if item.optional_vars is not None:
                self._expressions.assign(item.optional_vars, join([manager, entered]))
        handlers = [ast.ExceptHandler(body=[]) for item in items if may_suppress(item)]
        return self._run_try(ast.Try(body, handlers, [], []))

    def _run_try(self, node: ast.Try | ast.TryStar) -> bool:
        """Any expression of the body may raise, which decides what follows."""
        memory = self._memory
        before, outer = memory.stored, self._flow.evaluated
        self._flow.evaluated = set()
        ends = [memory.stored] if self.run([*node.body, *node.orelse]) else []
        raised = Value(sources=frozenset(self._flow.evaluated))
        self._flow.evaluated |= outer
        if node.handlers:
            self._flow.note("conditions", raised, only_if=any(may_leave(one) for one in node.body))
        for handler in node.handlers:
            memory.stored = before
            if self._branch(raised, [handler.body]):
                ends.append(memory.stored)
        memory.stored = frozenset.intersection(*ends) if ends else before
        return self.run(node.finalbody) and bool(ends)


def _find_module(name: str) -> Value:
    return Value.of(Existing.of(sys.modules[name], name)) if name in sys.modules else COMPUTED
