"""Rewrites a kernel's syntax tree, so that numba either computes what Python does or raises an exception."""

from __future__ import annotations

import ast
import math
from collections.abc import Mapping
from types import FunctionType
from typing import Any

from zlb.kernels.functions.numba_prospects import is_seeded, list_narrow_integers, look_up, uses_numpy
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


class Rewriter(ast.NodeTransformer):
    """Replaces operators with those of `numba_arithmetic`, and integers of more than 64 bits with an overflow.

    To numba those from 2^63 to 2^64 are unsigned, and what it computes with them is not what Python does. If the kernel
    seeds `random`, that module's functions become those of `numba_random`.
    """

    def __init__(self, function: FunctionType, outside: Mapping[str, object]) -> None:
        self._has_narrow = bool(list_narrow_integers(function))
        self._has_numpy = uses_numpy(function)
        self._outside = outside
        self.is_seeded = is_seeded(function)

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

    def visit_BinOp(self, node: ast.BinOp) -> ast.AST:
        self.generic_visit(node)
        name = OPERATORS.get(type(node.op))
        return node if name is None else self._wrap("compute_narrow", _call(name, node.left, node.right))

    def visit_UnaryOp(self, node: ast.UnaryOp) -> ast.AST:
        self.generic_visit(node)
        if isinstance(node.op, ast.Invert) and not self._has_numpy:
            return _guard("invert", node.operand)
        is_negation = isinstance(node.op, ast.USub) and not isinstance(node.operand, ast.Constant)
        return _call("negate", node.operand) if is_negation else node

    def visit_Call(self, node: ast.Call) -> ast.AST:
        callee = look_up(node.func, self._outside)
        if callee is isinstance:  # `str` is a class there
            node.args[:1] = map(self.visit, node.args[:1])
            return node
        self.generic_visit(node)
        if id(callee) in ROUNDINGS and len(node.args) == 1 and not isinstance(node.args[0], ast.Starred):
            node.args = [_guard("require_word", *node.args)]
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
            [node.target], self._wrap("update_narrow", _call(f"update_{name}", owner, old, node.value))
        )

    def visit_ExceptHandler(self, node: ast.ExceptHandler) -> ast.AST:
        """The exception may be an overflow, which Python does not have."""
        return ast.ExceptHandler(node.type, node.name, [LEAVE_TO_PYTHON])

    def _wrap(self, guard: str, operation: ast.Call) -> ast.Call:
        if not self._has_narrow:
            return operation
        has_constant = any(type(look_up(one, self._outside)) is int for one in operation.args[-2:])
        return _guard(guard, ast.Constant(has_constant), operation.func, *operation.args)


def _call(name: str, *arguments: ast.expr) -> ast.Call:
    return ast.Call(
        ast.Attribute(ast.Name("_zlb_checked", ast.Load()), name, ast.Load()), list(arguments), []
    )


def _guard(name: str, *arguments: ast.expr) -> ast.Call:
    return ast.Call(ast.Attribute(ast.Name("_zlb_guards", ast.Load()), name, ast.Load()), list(arguments), [])
