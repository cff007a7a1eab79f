"""Follows expressions, and the targets of assignments."""

import ast
from functools import partial

from zlb.kernels.state.attributes import Attributes
from zlb.kernels.state.calls import Calls
from zlb.kernels.state.flow import Flow, Frame
from zlb.kernels.state.items import Items
from zlb.kernels.state.library_effects import ENDS_PROGRAM, may_change_in_place
from zlb.kernels.state.syntax import list_bound, may_raise, name_callee
from zlb.kernels.state.values import (
    ANY_KEY,
    COMPUTED,
    NOTHING,
    Closure,
    Existing,
    Made,
    Value,
    join,
    list_objects,
)

DISPLAYS = ast.List, ast.Set, ast.Dict, ast.ListComp, ast.SetComp, ast.DictComp


class Expressions:
    """Evaluates expressions to a `Value`."""

    def __init__(self, flow: Flow, attributes: Attributes, items: Items, calls: Calls) -> None:
        self._flow = flow
        self._attributes = attributes
        self._items = items
        self._calls = calls
        self._memory = flow.memory

    def evaluate(self, node: ast.expr | None) -> Value:
        value = COMPUTED if node is None else self._evaluate_node(node)
        if may_raise(node):
            self._flow.evaluated |= value.sources
        return value

    def test(self, node: ast.expr | None) -> Value:
        return self._attributes.convert(self.evaluate(node))

    def _evaluate_node(self, node: ast.expr) -> Value:
        match node:
            case ast.Constant(constant):
                return Value.of(Existing.of(constant, ""))
            case ast.UnaryOp(ast.USub(), ast.Constant(int(number))):
                return Value.of(Existing(-number, False, -number, ""))
            case ast.Name(name):
                return self._flow.read_variable(name)
            case ast.Attribute(owner, name):
                return self._attributes.read_attribute(self.evaluate(owner), name, node)
            case ast.Subscript(owner, index):
                return self._items.read_item(self.evaluate(owner), index)
            case ast.Call(function, arguments, keywords):
                return self._evaluate_call(node, function, arguments, keywords)
            case ast.Lambda():
                return Value.of(Closure(node, self._flow.frame))
            case ast.NamedExpr(target, value):
                assigned = self.evaluate(value)
                self.assign(target, assigned)
                return assigned
            case ast.IfExp(test, first, second):
                condition = self.test(test)
                options = [
                    self._flow.maybe(condition, partial(self.evaluate, one)) for one in (first, second)
                ]
                return join(options).depending_on(condition)
            case ast.BoolOp(_, [first, *others]):
                result = self.evaluate(first)
                for other in others:
                    condition = self._memory.read_whole(result)
                    operand = self._flow.maybe(condition, partial(self.evaluate, other))
                    result = join([result, operand]).depending_on(condition)
                return result
            case ast.ListComp() | ast.SetComp() | ast.DictComp() | ast.GeneratorExp():
                return self._flow.maybe(NOTHING, partial(self._evaluate_comprehension, node))
            case ast.Starred(value):
                return self._items.iterate(self.evaluate(value), node)
            case ast.Yield(value) | ast.YieldFrom(value):
                yielded = self.evaluate(value)
                if isinstance(node, ast.YieldFrom):
                    yielded = self._items.iterate(yielded, node)
                self._flow.note("result", self._flow.make(node, yielded))
                return COMPUTED
        operands = [
            self.evaluate(child) for child in ast.iter_child_nodes(node) if isinstance(child, ast.expr)
        ]
        if isinstance(node, ast.List | ast.Tuple | ast.Set | ast.Dict):
            return self._flow.make(node, join([*operands, *self._list_unpacked(node)]))
        if isinstance(node, ast.Compare) and any(isinstance(op, ast.In | ast.NotIn) for op in node.ops):
            operands.append(self._attributes.call_special(operands[-1], "__contains__", node, operands[:1]))
        if (
            isinstance(node, ast.BinOp)
            and (result := self._attributes.call_operator(node.op, *operands)).origins
        ):
            return join([result, self._memory.read_whole(join(operands))])
        computed = self._attributes.convert(join(operands))
        if isinstance(node, ast.BinOp) and list_objects(items := self._items.list_items(join(operands))):
            return self._flow.make(node, items.depending_on(computed))  # as of two lists
        return computed

    def _list_unpacked(self, node: ast.expr) -> list[Value]:
        """Return the items that `**` puts into a dict."""
        pairs = zip(node.keys, node.values, strict=True) if isinstance(node, ast.Dict) else ()
        return [self._items.list_items(self.evaluate(value)) for key, value in pairs if key is None]

    def _evaluate_comprehension(
        self, node: ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp
    ) -> Value:
        outer = self._flow.frame
        names = (name for loop in node.generators for name in list_bound(loop.target))
        frame = self._flow.frames.setdefault((node, outer), Frame(outer.function, outer, names))
        self._flow.condition = self._flow.find_conditions()
        for loop in node.generators:
            item = self._items.iterate(self.evaluate(loop.iter), loop)
            self._flow.frame = frame
            self.assign(loop.target, item)
            self._flow.condition = self._flow.condition.depending_on(item, *map(self.test, loop.ifs))
        elements = [node.key, node.value] if isinstance(node, ast.DictComp) else [node.elt]
        made = self._flow.make(node, join(map(self.evaluate, elements)))
        self._flow.frame = outer
        return made

    def _evaluate_call(
        self, node: ast.Call, function: ast.expr, arguments: list[ast.expr], keywords: list[ast.keyword]
    ) -> Value:
        match function:
            case ast.Attribute(ast.Call(ast.Name("super")), name):
                callee = self._attributes.find_inherited(name, node)
            case _:
                callee = self.evaluate(function)
        positional: list[Value] = []
        rest: list[Value] = []
        for argument in arguments:
            (rest if rest or isinstance(argument, ast.Starred) else positional).append(
                self.evaluate(argument)
            )
        named = {keyword.arg: self.evaluate(keyword.value) for keyword in keywords if keyword.arg}
        rest += [
            self._items.list_items(self.evaluate(keyword.value)) for keyword in keywords if not keyword.arg
        ]
        if isinstance(function, ast.Name | ast.Attribute) and name_callee(function) in ENDS_PROGRAM:
            self._flow.fail(NOTHING)
        return self._calls.call(callee, node, positional, named, join(rest))

    def assign(self, target: ast.expr, value: Value) -> None:
        value = value.depending_on(self._flow.find_conditions())
        match target:
            case ast.Name(name):
                self._flow.store_variable(name, value)
            case ast.Tuple(targets) | ast.List(targets):
                item = self._items.iterate(value, target)
                for one in targets:
                    self.assign(one, item)
            case ast.Starred(one):
                self.assign(one, self._flow.make(target, value))
            case ast.Attribute(owner, name):
                self._attributes.store_attribute(self.evaluate(owner), name, value, target)
            case ast.Subscript(owner, index):
                self._items.store_item(self.evaluate(owner), index, value)

    def update(self, target: ast.expr, operator: ast.operator, operand: Value) -> None:
        """Follow `+=` and its like, which change a list, a set or an array in place."""
        former = self.evaluate(target)
        added = self._items.list_items(operand).depending_on(self._memory.read_whole(operand))
        for origin in list_objects(former):
            if may_change_in_place(origin, operand) and not self._may_be_cached_number(origin):
                self._flow.write(origin, ANY_KEY, added.depending_on(former))
        own = self._attributes.call_operator(operator, former, operand)
        self.assign(target, join([former, own, self._memory.read_whole(former).depending_on(added)]))

    def _may_be_cached_number(self, origin: Existing | Made) -> bool:
        """Any result of a library counts as an object, but `+=` must not take a cached `sum(...)` for a list."""
        return (
            isinstance(origin, Made)
            and self._memory.is_kept(origin)
            and not isinstance(origin.site, DISPLAYS)
        )
