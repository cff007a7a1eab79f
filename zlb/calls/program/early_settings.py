"""Tells whether a program can have changed its own modules before `import zlb`, where zlb could not see that.

Volunteers get only the changes that zlb has seen, because any other value may be a secret. Suppose a worker then has
another value than the program. If the program has only imported its modules before zlb, the difference comes from the
import, such as a device, and is meant. Otherwise it may be a lost setting, and the calls fail. In doubt the answer is
yes, which matters only where values really differ.
"""

from __future__ import annotations

import ast
import sys
from collections.abc import Container, Iterable, Iterator
from pathlib import Path

from zlb.calls.worker.import_records import import_records

_DEFINITIONS = ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef
_INDIRECT_ACCESS = frozenset({"modules", "import_module", "__import__", "exec", "eval", "globals", "vars"})


def may_have_early_settings(watched: Container[str]) -> bool:
    """Workers run the code of the `watched` modules themselves, so what those set is not lost."""
    earlier = import_records.earlier_modules
    if not earlier:
        return False
    packages = {name.partition(".")[0] for name in earlier}
    last_lines = {name: sys.maxsize for name in earlier if name not in watched}
    last_lines["__main__"] = import_records.script_line
    for name, last_line in last_lines.items():
        try:
            tree = ast.parse(Path(vars(sys.modules[name])["__file__"]).read_bytes())
        except (KeyError, OSError, SyntaxError, ValueError):  # it has no source, as in a notebook
            return True
        tree.body = [statement for statement in tree.body if statement.lineno <= last_line]
        if uses_packages(tree, packages):
            return True
    return False


def uses_packages(module: ast.Module, packages: Container[str]) -> bool:
    """Return whether a module's top-level code may do more with these packages than import them."""
    used = set(_list_used_names(module.body))
    imported = set(_list_imported_names(module, packages))
    if "*" in imported:
        return bool(used)
    defined = {node.name for node in ast.walk(module) if isinstance(node, _DEFINITIONS)}
    return not used.isdisjoint(imported | defined | _INDIRECT_ACCESS)


def _list_imported_names(module: ast.Module, packages: Container[str]) -> Iterator[str]:
    for node in ast.walk(module):
        if isinstance(node, ast.Import):
            for alias in node.names:
                package = alias.name.partition(".")[0]
                if package in packages:
                    yield alias.asname or package
        elif isinstance(node, ast.ImportFrom):
            package = (node.module or "").partition(".")[0]
            if node.level or package in packages:
                yield from (alias.asname or alias.name for alias in node.names)


def _list_used_names(nodes: Iterable[ast.AST]) -> Iterator[str]:
    """The bodies of functions are left out: they run only if the function's own name is used."""
    for node in nodes:
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield from _list_used_names([*node.decorator_list, *node.args.defaults])
            continue
        if isinstance(node, ast.Name):
            yield node.id
        elif isinstance(node, ast.Attribute):
            yield node.attr
        yield from _list_used_names(ast.iter_child_nodes(node))
