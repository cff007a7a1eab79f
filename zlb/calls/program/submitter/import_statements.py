"""Reads in a module's source what the variables of its import are made from, without running anything.

The answers only choose between two values of a variable that differ. Where they miss one, a warning names it. They
never decide what a volunteer gets.
"""

import ast
from collections.abc import Iterable, Iterator
from typing import NamedTuple

DRAWN = frozenset({"random", "urandom", "secrets", "uuid1", "uuid4", "mkdtemp", "getpid"})
DRAWN |= {"time", "time_ns", "strftime", "now", "utcnow", "today"}
"""A value that is made from one of these differs in every process."""
ENVIRONMENT = frozenset({"environ", "getenv"})
UNSEEDED = "an unseeded generator"
_GENERATORS = ("Random", "RandomState", "default_rng")
_BLOCKS = (ast.If, ast.Try, ast.ExceptHandler, ast.With, ast.For, ast.While, ast.ClassDef)


class Statement(NamedTuple):
    """The names in one statement of a module."""

    bound: set[str]
    """The variables and class attributes that it assigns."""
    words: set[str]
    """The other names and the strings in it, and in the conditions around it."""


def list_statements(nodes: Iterable[ast.AST], around: frozenset[str] = frozenset()) -> Iterator[Statement]:
    for node in nodes:
        if isinstance(node, _BLOCKS):
            children = list(ast.iter_child_nodes(node))
            body = [child for child in children if isinstance(child, ast.stmt | ast.ExceptHandler)]
            header = [_list_words(child) for child in children if child not in body]
            if isinstance(node, ast.ClassDef):
                yield Statement({node.name}, _list_words(node) & {UNSEEDED})
            yield from list_statements(body, around.union(*header))
        elif isinstance(node, ast.ImportFrom):
            yield from (Statement({alias.asname or alias.name}, {alias.name}) for alias in node.names)
        else:
            bound = {node.name} if isinstance(node, ast.FunctionDef) else _list_targets(node)
            yield Statement(bound, (_list_words(node) | around) - bound)


def _list_targets(node: ast.AST) -> set[str]:
    targets = (part for part in ast.walk(node) if isinstance(getattr(part, "ctx", None), ast.Store))
    return {name.id for target in targets for name in ast.walk(target) if isinstance(name, ast.Name)}


def _list_words(node: ast.AST) -> set[str]:
    words = set()
    for part in ast.walk(node):
        match part:
            case ast.Name(id=word) | ast.Attribute(attr=word) | ast.Constant(value=str(word)):
                words.add(word)
            case ast.Call(args=[], keywords=[]) if ast.unparse(part.func).endswith(_GENERATORS):
                words.add(UNSEEDED)
    return words


def find_derived(statements: list[Statement], words: Iterable[str]) -> set[str]:
    """Return the names that the statements make from any of the words, directly or not."""
    found: set[str] = set()
    latest = set(words)
    while latest:
        users = (statement.bound for statement in statements if not latest.isdisjoint(statement.words))
        latest = set().union(*users) - found
        found |= latest
    return found


def list_assigned(nodes: Iterable[ast.AST]) -> Iterator[tuple[str, bool]]:
    """Yield the variables that are assigned unconditionally, each with whether the value is None."""
    for node in nodes:
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value:
            targets = node.targets if isinstance(node, ast.Assign) else [node.target]
            is_none = isinstance(node.value, ast.Constant) and node.value.value is None
            yield from ((target.id, is_none) for target in targets if isinstance(target, ast.Name))
