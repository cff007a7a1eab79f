"""Reads in a module's source what the variables of its import are made from, without running anything.

The answers only choose between two values of a variable that differ. Where they miss one, a warning names it.
"""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Iterable, Iterator
from typing import NamedTuple

DRAWN = frozenset({"random", "urandom", "secrets", "uuid1", "uuid4", "mkdtemp", "getpid"})
DRAWN |= {"time", "time_ns", "strftime", "now", "utcnow", "today"}
"""A value that is made from one of these differs in every process."""
ENVIRONMENT = frozenset({"environ", "getenv"})
UNSEEDED = "an unseeded generator"
_GENERATORS = ("Random", "RandomState", "default_rng")
_INDIRECT = frozenset({"globals", "locals", "vars", "setattr", "exec", "modules", "*"})
"""With one of these, code can assign a variable without naming it."""
_BLOCKS = (ast.If, ast.Try, ast.ExceptHandler, ast.With, ast.For, ast.While, ast.ClassDef)


class Statement(NamedTuple):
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


def list_assigned(module: ast.Module) -> dict[str, str]:
    """Return the variables that every import leaves behind, each with the source of its last value."""
    assigned: dict[str, str] = {}
    for node in module.body:
        if isinstance(node, ast.Assign | ast.AnnAssign) and node.value:
            names = node.targets if isinstance(node, ast.Assign) else [node.target]
            assigned |= {name.id: ast.unparse(node.value) for name in names if isinstance(name, ast.Name)}
        elif not isinstance(node, ast.FunctionDef | ast.ClassDef):  # it may delete or fill them
            assigned = {name: value for name, value in assigned.items() if name not in _list_words(node)}
    return assigned


def list_literals(module: ast.Module) -> set[str]:
    """Return the variables whose values after the import are written in the source, so that they hold no secret."""
    mentions: Counter[str] = Counter()
    assignments: Counter[str] = Counter()
    for node in _walk_executed(module):
        if isinstance(node, ast.Name):
            mentions[node.id] += 1
            assignments[node.id] += isinstance(node.ctx, ast.Store)
        elif isinstance(node, ast.alias):
            mentions[node.asname or node.name] += 1
            assignments[node.asname or node.name] += 1
        elif isinstance(node, ast.Attribute) and node.attr in _INDIRECT:
            mentions[node.attr] += 1
    if not _INDIRECT.isdisjoint(mentions):
        return set()
    literals = set()
    for node in module.body:
        match node:
            case ast.Assign([ast.Name(name)], value) | ast.AnnAssign(ast.Name(name), _, ast.expr() as value):
                is_immutable = isinstance(value, ast.Constant | ast.UnaryOp)
                uses = assignments if is_immutable else mentions
                if uses[name] == 1 and _is_literal(value):
                    literals.add(name)
    return literals


def _walk_executed(module: ast.Module) -> Iterator[ast.AST]:
    """Yield the nodes that the import may run: all but those of functions that it neither names nor decorates."""
    waiting: dict[str, list[ast.stmt]] = {}
    pending = []
    for node in module.body:
        if isinstance(node, ast.FunctionDef) and not node.decorator_list:
            waiting.setdefault(node.name, []).append(node)
        else:
            pending.append(node)
    while pending:
        for part in ast.walk(pending.pop()):
            yield part
            if isinstance(part, ast.Name):
                pending += waiting.pop(part.id, [])


def _is_literal(node: ast.expr) -> bool:
    return not any(isinstance(part, ast.Name) for part in ast.walk(node))
