"""Tells whether a program can have changed its own modules before `import zlb`, where zlb could not see that.

Volunteers get only the changes that zlb has seen, because any other value may be a secret. Suppose a worker then has
another value than the program. If the program has only imported its modules before zlb, the difference comes from the
import, such as a device, and is meant. So it does for a number, text or path that no code assigns later. Otherwise it
may be a lost setting, and the calls fail. In doubt the answer is yes, which matters only where values differ.
"""

import ast
import sys
from collections.abc import Container, Iterable, Iterator
from pathlib import Path, PurePath
from typing import NamedTuple

from zlb.calls.program.common.import_records import import_records
from zlb.calls.program.common.value_encoder import SCALARS

_DEFINITIONS = ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef
_INDIRECT_ACCESS = frozenset({"modules", "import_module", "__import__", "exec", "eval", "globals", "vars"})
_INDIRECT_ASSIGNMENT = _INDIRECT_ACCESS | {"setattr", "__setattr__", "__dict__", "__globals__", "patch"}


class EarlySettings(NamedTuple):
    """What a program can have done to its modules before `import zlb`."""

    has_used_modules: bool
    assigned: Container[str] | None = None
    """The names that its code can assign in a module after its import. None stands for any name."""
    stored: Container[str] = ()
    """The attributes that it visibly assigns in code which workers do not run."""

    def may_include(self, name: str, value: object) -> bool:
        if not self.has_used_modules:
            return False
        is_constant = type(value) in SCALARS or issubclass(type(value), PurePath)
        return not is_constant or self.assigned is None or name in self.assigned


def find_early_settings(watched: Container[str]) -> EarlySettings:
    """Workers run the code of the `watched` modules themselves, so what those set at their import is not lost."""
    earlier = import_records.earlier_modules
    if not earlier:
        return EarlySettings(False)
    try:
        script = _parse("__main__")
        trees = {name: _parse(name) for name in earlier if _has_source(name)}
    except KeyError, OSError, SyntaxError, ValueError:  # the script has no source, as in a notebook
        return EarlySettings(True)
    script.body = [statement for statement in script.body if statement.lineno <= import_records.script_line]
    packages = {name.partition(".")[0] for name in earlier}
    unrepeated = [script, *(tree for name, tree in trees.items() if name not in watched)]
    has_used_modules = any(uses_packages(tree, packages) for tree in unrepeated)
    attributes = (node for tree in unrepeated for node in ast.walk(tree) if isinstance(node, ast.Attribute))
    stored = {node.attr for node in attributes if isinstance(node.ctx, ast.Store)}
    return EarlySettings(has_used_modules, list_assignable([script, *trees.values()], packages), stored)


def _has_source(module: str) -> bool:
    return module in sys.modules and str(vars(sys.modules[module]).get("__file__")).endswith(".py")


def _parse(module: str) -> ast.Module:
    return ast.parse(Path(vars(sys.modules[module])["__file__"]).read_bytes())


def list_assignable(modules: Iterable[ast.Module], packages: Container[str]) -> set[str] | None:
    """See `EarlySettings.assigned`. Code that passes a module on, as to `parse_args`, can assign any name."""
    names: set[str] = set()
    for module in modules:
        imported = set(_list_imported_names(module, packages))
        for node in ast.walk(module):
            match node:
                case ast.Name(id=word) | ast.Attribute(attr=word) if word in _INDIRECT_ASSIGNMENT:
                    return None
                case ast.Attribute(ctx=ast.Store() | ast.Del()):
                    names.add(node.attr)
                case ast.Global():
                    names.update(node.names)
                case ast.Call():
                    arguments = *node.args, *(keyword.value for keyword in node.keywords)
                    if any(isinstance(value, ast.Name) and value.id in imported for value in arguments):
                        return None
    return names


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
