"""Finds where a kernel may depend on the order of a set, which for text differs between processes.

It follows sets through variables, attributes, parameters and results, by their names. Each use of one counts, unless
it is known to ignore the order, as `len`, `in` and `sorted` do. A set that is written as one of integers is left out.
"""

import ast
import dis
from collections.abc import Collection, Sequence
from functools import lru_cache
from types import CodeType, FunctionType

from zlb.kernels.functions.references import list_code
from zlb.kernels.functions.sources import Definition, find_definition
from zlb.kernels.functions.user_function import name_place

CODES_MAX = 4096
MAKERS = frozenset({"set", "frozenset"})
COMBINERS = frozenset({"union", "intersection", "difference", "symmetric_difference"})
OPERATORS = ast.BitOr | ast.BitAnd | ast.BitXor | ast.Sub
UNORDERED = MAKERS | {"len", "sorted", "min", "max", "sum", "any", "all", "bool", "isinstance"}
"""Without a `key`, these functions have the same result for any order."""
UNORDERED_METHODS = COMBINERS | {
    "issubset",
    "issuperset",
    "isdisjoint",
    "intersection_update",
    "difference_update",
}
RELAYS = frozenset({"list", "tuple", "map", "filter"})
"""These pass the order on, so their own use decides."""
Name = tuple[Definition | None, str]
"""A local variable of a function. With None: an attribute, or a function's result."""


def find_ordered_use(functions: Sequence[FunctionType], global_sets: Collection[str], is_copied: bool) -> str:
    """Return the place of such a use; empty if there is none. In a copy, global sets keep their own order."""
    if not global_sets and not any(_may_make_set(function.__code__) for function in functions):
        return ""
    definitions = {}
    for function in functions:
        if definition := find_definition(function):
            definitions[definition] = function.__code__.co_filename
        elif _makes_set(function.__code__):
            return f"in {function.__name__}, whose source is missing"
    return _SetFlow(definitions, global_sets, is_copied).find_use()


@lru_cache(CODES_MAX)
def _makes_set(code: CodeType) -> bool:
    steps = (step for block in list_code(code) for step in dis.get_instructions(block))
    return any(
        step.opname == "BUILD_SET" or (step.opname == "LOAD_GLOBAL" and step.argval in MAKERS)
        for step in steps
    )


def _may_make_set(code: CodeType) -> bool:
    blocks = list(list_code(code))
    has_literal = any(type(constant) is frozenset for block in blocks for constant in block.co_consts)
    has_method = any(
        name in COMBINERS or name in ("keys", "items") for block in blocks for name in block.co_names
    )
    return has_literal or has_method or _makes_set(code)


class _SetFlow:
    """The sets in some functions, each of which comes with its file."""

    def __init__(
        self, definitions: dict[Definition, str], global_sets: Collection[str], is_copied: bool
    ) -> None:
        self._definitions, self._global_sets, self._is_copied = definitions, global_sets, is_copied
        self._names: set[Name] = set()
        self._parents = {
            child: node
            for root in definitions
            for node in ast.walk(root)
            for child in ast.iter_child_nodes(node)
        }

    def find_use(self) -> str:
        known = -1
        while known < len(self._names):
            known = len(self._names)
            for root, file in self._definitions.items():
                for node in ast.walk(root):
                    if (
                        isinstance(node, ast.expr)
                        and self._is_set(root, node)
                        and not self._follow(root, node)
                    ):
                        return name_place(file, node.lineno)
        return ""

    def _is_set(self, root: Definition, node: ast.expr) -> bool:
        match node:
            case ast.Set(items):
                return not all(map(_is_integer, items))
            case ast.SetComp(item):
                return not _is_integer(item)
            case ast.Call(ast.Name(name), arguments) if name in MAKERS:
                return not (arguments and _has_integers(arguments[0]))
            case ast.Call(ast.Attribute(owner, "copy")):
                return self._is_operand(root, owner)
            case ast.Call(ast.Attribute(_, name) | ast.Name(name)):
                return name in COMBINERS or (None, f"{name}()") in self._names
            case ast.BinOp(left, operator, right) if isinstance(operator, OPERATORS):
                return self._is_operand(root, left) or self._is_operand(root, right)
            case ast.Name(name, ast.Load()):
                return (root, name) in self._names or (name in self._global_sets and not self._is_copied)
            case ast.Attribute(_, name, ast.Load()):
                return (None, name) in self._names
        return False

    def _is_operand(self, root: Definition, node: ast.expr) -> bool:
        """Return whether an operator makes a new set of it."""
        match node:
            case ast.Name(name) if name in self._global_sets:
                return True
            case ast.Call(ast.Attribute(_, "keys" | "items")):
                return True
        return self._is_set(root, node)

    def _follow(self, root: Definition, node: ast.expr) -> bool:
        """Note the name that a set gets. Return False if its use may depend on its order."""
        parent = self._parents[node]
        match parent:
            case ast.Compare() | ast.Expr() | ast.If() | ast.While() | ast.Assert() | ast.UnaryOp(ast.Not()):
                return True
            case ast.BinOp(_, operator):
                return isinstance(operator, OPERATORS)
            case ast.Attribute(_, method):
                return method != "pop" and not method.startswith("__")
            case ast.BoolOp() | ast.IfExp():
                return getattr(parent, "test", None) is node or self._follow(root, parent)
            case ast.Assign(targets):
                return all(self._assign(root, target) for target in targets)
            case ast.Tuple():
                target = self._find_target(parent, node)
                return target is not None and self._assign(root, target)
            case ast.AnnAssign(target) | ast.AugAssign(target):
                return self._assign(root, target)
            case ast.NamedExpr(target):
                return self._assign(root, target) and self._follow(root, parent)
            case ast.Return() | ast.Lambda():
                return self._return(parent)
            case ast.Call(ast.Attribute(owner, "update")):
                return self._is_operand(root, owner)
            case ast.Call() if self._pass(parent, node):
                return True
        return self._is_unordered(node)

    def _find_target(self, values: ast.Tuple, value: ast.expr) -> ast.expr | None:
        """Return what gets one value of an assignment such as `seen, total = set(), 0`."""
        match self._parents[values]:
            case ast.Assign([ast.Tuple(targets)]) if len(targets) == len(values.elts):
                if not any(isinstance(one, ast.Starred) for one in (*targets, *values.elts)):
                    return targets[values.elts.index(value)]
        return None

    def _assign(self, root: Definition, target: ast.expr) -> bool:
        shared = {
            name
            for node in ast.walk(root)
            if isinstance(node, ast.Global | ast.Nonlocal)
            for name in node.names
        }
        if isinstance(target, ast.Name) and target.id not in shared:
            self._names.add((root, target.id))
        elif isinstance(target, ast.Attribute):
            self._names.add((None, target.attr))
        else:
            return False
        return True

    def _return(self, node: ast.AST) -> bool:
        while not isinstance(node, Definition):
            node = self._parents[node]
        if isinstance(node, ast.Lambda):
            return False
        self._names |= {(None, f"{node.name}()"), (None, node.name)}  # the second for a property
        return True

    def _pass(self, call: ast.Call, argument: ast.expr) -> bool:
        """Return whether it is a call of one of the functions, whose parameter then holds the set."""
        name = getattr(call.func, "id", None)
        callee = next((one for one in self._definitions if name and getattr(one, "name", "") == name), None)
        if callee is None or argument not in call.args[: len(callee.args.args)]:
            return False
        self._names.add((callee, callee.args.args[call.args.index(argument)].arg))
        return True

    def _is_unordered(self, items: ast.AST) -> bool:
        """Return whether what consumes these items ignores their order."""
        parent = self._parents[items]
        match parent:
            case ast.comprehension():
                whole = self._parents[parent]
                return isinstance(whole, ast.SetComp) or self._is_unordered(whole)
            case ast.Call(ast.Name(name), _, keywords):
                if name in RELAYS:
                    return self._is_unordered(parent)
                return name in UNORDERED and all(keyword.arg != "key" for keyword in keywords)
            case ast.Call(ast.Attribute(_, name)):
                return name in UNORDERED_METHODS
        return False


def _is_integer(node: ast.expr) -> bool:
    match node:
        case ast.Constant(int()) | ast.Call(ast.Name("int" | "len" | "ord")):
            return True
        case ast.BinOp(ast.Constant(str() | bytes())):
            return False
        case ast.BinOp(
            _, ast.Mod() | ast.FloorDiv() | ast.BitAnd() | ast.RShift() | ast.Add() | ast.Sub(), right
        ):
            return _is_integer(right)
    return False


def _has_integers(node: ast.expr) -> bool:
    match node:
        case ast.Call(ast.Name("range")) | ast.Call(ast.Name("map"), [ast.Name("int"), _]):
            return True
        case ast.GeneratorExp(item) | ast.ListComp(item):
            return _is_integer(item)
    return False
