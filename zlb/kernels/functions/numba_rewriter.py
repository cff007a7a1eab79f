"""Rewrites a kernel's syntax tree, so that numba either computes what Python does or raises an exception."""

from __future__ import annotations

import ast
import math
from collections.abc import Mapping
from typing import Any

from zlb.kernels.functions.numba_prospects import look_up
from zlb.kernels.functions.references import name_random_function

LEAVE_TO_PYTHON = ast.Return(ast.Constant(-1))
OPERATORS: dict[type[ast.operator], str] = {
    ast.Add: "add",
    ast.Sub: "subtract",
    ast.Mult: "multiply",
    ast.Div: "divide",
    ast.LShift: "shift",
    ast.RShift: "shift_right",
    ast.Pow: "power",
}
FUNCTIONS = {
    (id(pow), 2): "power",
    (id(abs), 1): "take_magnitude",
    (id(sum), 1): "add_up",
    (id(sum), 2): "add_up",
}
"""By the identity of a built-in function, and the number of its arguments."""
GUARDED_FUNCTIONS = {
    (id(min), 2): "find_least",
    (id(max), 2): "find_greatest",
    (id(round), 2): "round_to_digits",
}
TEXTS = {id(str): "make_text", id(repr): "represent"}
ROUNDINGS = set(map(id, (int, round, math.floor, math.ceil, math.trunc)))
ORDERED = set(map(id, (list, tuple, iter, enumerate, zip, map, filter)))
"""Functions whose result shows the order of an iterable."""
UNORDERED = set(map(id, (all, any, len, max, min, set, sorted, sum)))


class Rewriter(ast.NodeTransformer):
    """Replaces operators with those of `numba_arithmetic`, and integers of more than 64 bits with an overflow.

    To numba those from 2^63 to 2^64 are unsigned, and what it computes with them is not what Python does. If the kernel
    seeds `random`, that module's functions become those of `numba_random`.
    """

    def __init__(self, outside: Mapping[str, object], is_seeded: bool, has_narrow: bool) -> None:
        """`has_narrow` says whether the kernel uses any of NumPy's integers of fewer than 64 bits."""
        self._has_narrow = has_narrow
        self._outside = outside
        self.is_seeded = is_seeded
        self._unordered: set[ast.AST] = set()
        """Arguments and clauses whose order cannot matter."""

    def visit(self, node: ast.AST) -> Any:
        value = look_up(node, self._outside)
        if isinstance(value, int) and not -(2**63) <= value < 2**63:
            return _call("power", ast.Constant(2), ast.Constant(63))
        if id(value) in TEXTS:
            return _guard(TEXTS[id(value)]).func
        return super().visit(node)

    def visit_FormattedValue(self, node: ast.FormattedValue) -> ast.AST:
        self.generic_visit(node)
        node.value = _guard("make_text" if node.conversion in (-1, ord("s")) else "represent", node.value)
        return node

    def visit_For(self, node: ast.For | ast.comprehension) -> ast.AST:
        self.generic_visit(node)
        if node not in self._unordered and not self._calls(node.iter, range):
            node.iter = _guard("require_order", node.iter)
        return node

    def visit_comprehension(self, node: ast.comprehension) -> ast.AST:
        return self.visit_For(node)

    def visit_BinOp(self, node: ast.BinOp) -> ast.AST:
        self.generic_visit(node)
        name = OPERATORS.get(type(node.op))
        return node if name is None else self._fit("compute_narrow", _call(name, node.left, node.right))

    def visit_UnaryOp(self, node: ast.UnaryOp) -> ast.AST:
        self.generic_visit(node)
        if isinstance(node.op, ast.Invert):
            return _guard("invert", node.operand)
        is_negation = isinstance(node.op, ast.USub) and not isinstance(node.operand, ast.Constant)
        return _call("negate", node.operand) if is_negation else node

    def visit_Call(self, node: ast.Call) -> ast.AST:
        callee = look_up(node.func, self._outside)
        if callee is isinstance:  # `str` is a class there
            node.args[:1] = map(self.visit, node.args[:1])
            return node
        if id(callee) in UNORDERED and not node.keywords:
            self._unordered.update(node.args[:1], *(getattr(one, "generators", ()) for one in node.args[:1]))
        self.generic_visit(node)
        self._guard_arguments(node, callee)
        if (guard := GUARDED_FUNCTIONS.get((id(callee), len(node.args)))) and not node.keywords:
            return _guard(guard, *node.args)
        if callee is int or isinstance(node.func, ast.Attribute) and node.func.attr == "item":
            return _guard("widen", node)
        if self.is_seeded and (drawing := name_random_function(callee)):
            replacement = ast.Attribute(ast.Name("_zlb_random", ast.Load()), drawing, ast.Load())
            return ast.Call(replacement, [ast.Name("_zlb_state", ast.Load()), *node.args], node.keywords)
        name = FUNCTIONS.get((id(callee), len(node.args)))
        return node if name is None or node.keywords else _call(name, *node.args)

    def visit_AugAssign(self, node: ast.AugAssign) -> ast.AST:
        """The rewritten statement evaluates its target twice, so that must not contain a call."""
        name, target = OPERATORS.get(type(node.op)), node.target
        has_call = any(isinstance(one, ast.Call) for one in ast.walk(target))
        self.generic_visit(node)
        if name is None or has_call:
            return node
        old = ast.parse(ast.unparse(node.target), mode="eval").body
        owner = old.value if isinstance(old, ast.Subscript) else ast.Constant(None)
        return ast.Assign(
            [node.target], self._fit("update_narrow", _call(f"update_{name}", owner, old, node.value))
        )

    def visit_ExceptHandler(self, node: ast.ExceptHandler) -> ast.AST:
        """The exception may be an overflow, which Python does not have."""
        return ast.ExceptHandler(node.type, node.name, [LEAVE_TO_PYTHON])

    def _fit(self, guard: str, operation: ast.Call) -> ast.Call:
        return _guard(guard, operation.func, *operation.args) if self._has_narrow else operation

    def _guard_arguments(self, node: ast.Call, callee: object) -> None:
        method = node.func.attr if isinstance(node.func, ast.Attribute) else ""
        if any(isinstance(one, ast.Starred) for one in node.args):
            return
        if id(callee) in ROUNDINGS and len(node.args) == 1:
            node.args = [_guard("require_word", *node.args)]
        elif id(callee) in ORDERED and node not in self._unordered or method in ("join", "extend"):
            first = 1 if callee is map or callee is filter else 0  # after the function
            node.args[first:] = [_guard("require_order", one) for one in node.args[first:]]
        elif isinstance(node.func, ast.Attribute) and method == "pop" and not node.args:
            node.func.value = _guard("require_order", node.func.value)

    def _calls(self, node: ast.expr, function: object) -> bool:
        return isinstance(node, ast.Call) and look_up(node.func, self._outside) is function


def _call(name: str, *arguments: ast.expr) -> ast.Call:
    return ast.Call(
        ast.Attribute(ast.Name("_zlb_checked", ast.Load()), name, ast.Load()), list(arguments), []
    )


def _guard(name: str, *arguments: ast.expr) -> ast.Call:
    return ast.Call(ast.Attribute(ast.Name("_zlb_guards", ast.Load()), name, ast.Load()), list(arguments), [])
