"""What the analysis asks about a syntax tree alone."""

import ast
from collections.abc import Iterable, Sequence

from zlb.kernels.functions.sources import Definition

OPERATORS: dict[type, str] = {
    ast.Add: "add",
    ast.Sub: "sub",
    ast.Mult: "mul",
    ast.MatMult: "matmul",
    ast.Pow: "pow",
    ast.Mod: "mod",
    ast.Div: "truediv",
    ast.FloorDiv: "floordiv",
    ast.LShift: "lshift",
    ast.RShift: "rshift",
    ast.BitOr: "or",
    ast.BitXor: "xor",
    ast.BitAnd: "and",
}
"""The word in the names of their special methods."""
CONVERSIONS = (
    *(
        "__bool__",
        "__bytes__",
        "__eq__",
        "__float__",
        "__format__",
        "__ge__",
        "__gt__",
        "__hash__",
        "__index__",
    ),
    *("__int__", "__le__", "__len__", "__lt__", "__ne__", "__neg__", "__repr__", "__str__"),
)
"""The special methods that a test, a comparison or a library may call."""


def name_callee(function: ast.Name | ast.Attribute) -> str:
    return function.id if isinstance(function, ast.Name) else function.attr


def _walk_scope(node: ast.AST) -> Iterable[ast.AST]:
    """Yield the nodes below `node`, without those in local functions and the variables of comprehensions."""
    for child in ast.iter_child_nodes(node):
        if isinstance(node, ast.comprehension) and child is node.target:
            continue
        yield child
        if not isinstance(child, ast.FunctionDef | ast.Lambda | ast.ClassDef):
            yield from _walk_scope(child)


def list_bound(target: ast.AST) -> list[str]:
    return [node.id for node in ast.walk(target) if isinstance(node, ast.Name)]


def list_own_names(definition: Definition) -> set[str]:
    own, foreign = set(), set()
    for node in _walk_scope(definition):
        match node:
            case ast.Name(name, ast.Store() | ast.Del()) | ast.arg(name) | ast.MatchMapping(rest=str(name)):
                own.add(name)
            case ast.alias(name, alias):
                own.add((alias or name).partition(".")[0])
            case ast.Global(names) | ast.Nonlocal(names):
                foreign.update(names)
            case _ if defined := getattr(node, "name", None):  # a definition, a handler or a pattern
                own.add(defined)
    return own - foreign


def is_generator(definition: Definition) -> bool:
    return any(isinstance(node, ast.Yield | ast.YieldFrom) for node in _walk_scope(definition))


def may_raise(node: ast.expr | None) -> bool:
    """Return whether stored data commonly decides that: in a lookup, a division, or a call other than `print`."""
    match node:
        case ast.Subscript(slice=index):
            return not isinstance(index, ast.Constant)
        case ast.Call(function):
            return not (isinstance(function, ast.Name) and function.id == "print")
    return isinstance(node, ast.BinOp) and isinstance(node.op, ast.Div | ast.FloorDiv)


def may_leave(statement: ast.stmt) -> bool:
    """Return whether an exception could keep a statement from leaving its block, or from assigning a variable."""
    kinds = ast.Return, ast.Break, ast.Continue, ast.Assign, ast.AugAssign, ast.AnnAssign, ast.NamedExpr
    return any(isinstance(node, kinds) for node in ast.walk(statement))


def may_suppress(item: ast.withitem) -> bool:
    match item.context_expr:
        case ast.Call(ast.Name() | ast.Attribute() as function):
            return name_callee(function) == "suppress"
    return False


def returns_hit(statements: Sequence[ast.stmt]) -> bool:
    """Return whether the only way out of a block is the `return True` at its end."""
    match statements:
        case [*others, ast.Return(ast.Constant(result))] if result:
            nodes = (node for statement in others for node in ast.walk(statement))
            return not any(isinstance(node, ast.Return | ast.Break | ast.Continue) for node in nodes)
    return False


def find_guarded(node: ast.If) -> ast.expr | None:
    """Return the `x` of `if x is None:` or `if not x:`, if that is a variable or an attribute, without an `else`."""
    match node:
        case ast.If(
            ast.Compare(guarded, [ast.Is()], [ast.Constant(None)]) | ast.UnaryOp(ast.Not(), guarded), _, []
        ):
            root = guarded
            while isinstance(root, ast.Attribute):
                root = root.value
            return guarded if isinstance(root, ast.Name) else None
    return None


def has_jump(statement: ast.stmt) -> bool:
    """Return whether it may be left before its end, or binds a name other than by assignment."""
    kinds = ast.Return, ast.Raise, ast.Yield, ast.YieldFrom, ast.FunctionDef, ast.ClassDef, ast.Match
    return _breaks(statement) or any(isinstance(node, kinds) for node in ast.walk(statement))


def _breaks(node: ast.AST) -> bool:
    """Return whether it ends a round of a loop that is around it."""
    if isinstance(node, ast.For | ast.While):
        return any(map(_breaks, node.orelse))
    return isinstance(node, ast.Break | ast.Continue) or any(map(_breaks, ast.iter_child_nodes(node)))


def list_variables(node: ast.AST, without: ast.AST | None = None) -> list[str]:
    """Return each mention of a variable or a parameter, except for the own variables of comprehensions."""
    if node is without:
        return []
    if isinstance(node, ast.Name):
        return [node.id]
    if isinstance(node, ast.arg):
        return [node.arg]
    names = [name for child in ast.iter_child_nodes(node) for name in list_variables(child, without)]
    if not isinstance(node, ast.ListComp | ast.SetComp | ast.DictComp | ast.GeneratorExp):
        return names
    own = {name for loop in node.generators for name in list_bound(loop.target)}
    return [*list_variables(node.generators[0].iter), *(name for name in names if name not in own)]
