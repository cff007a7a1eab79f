"""Works out from a module's source what it was like right after its import, which may have been long ago.

A worker imports the module afresh, so it must be told what the program has changed since. Sending every variable would
break those that describe the machine, such as `HERE = Path(__file__).parent`. So a variable counts as changed only if
the source gives it a value that is the same everywhere, and it has another one now.
"""

from __future__ import annotations

import ast
import builtins
import collections
import marshal
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import CodeType, FunctionType, SimpleNamespace
from typing import Any

from zlb.calls.packing.pickled_calls import warn_once
from zlb.calls.worker.imports import is_installed
from zlb.calls.worker.snapshots import UNDEFINED

_PURE_NAMES = (
    "abs bool bytearray bytes dict float frozenset int len list max min range round set sorted str sum tuple"
)
_PURE = (
    *(getattr(builtins, name) for name in _PURE_NAMES.split()),
    *(
        collections.Counter,
        collections.OrderedDict,
        collections.defaultdict,
        collections.deque,
        SimpleNamespace,
    ),
)
_SCOPES = (ast.FunctionDef, ast.AsyncFunctionDef, ast.ClassDef, ast.Lambda)
_PYC_HEADER_BYTES = 16


def read_imported(spec: ModuleSpec, variables: Mapping[str, Any]) -> tuple[bytes, bytes | CodeType | None]:
    """Return the present source of a module, and what a worker must run: that source, or the code before an edit."""
    if spec.origin is None or not spec.origin.endswith(".py"):
        return b"", None
    try:
        source = Path(spec.origin).read_bytes()
    except OSError:  # it is in a ZIP file, or was deleted
        return b"", None
    if type(spec.loader) is not SourceFileLoader:  # pytest, for one, rewrites the code
        return source, None
    live = [code for code in _list_live_code(variables) if code.co_filename == spec.origin]
    with suppress(SyntaxError, ValueError):
        if not live or _matches(compile(source, spec.origin, "exec", dont_inherit=True), live):
            return source, source
    with suppress(OSError, EOFError, ValueError):
        cached = marshal.loads(Path(spec.cached or "").read_bytes()[_PYC_HEADER_BYTES:])
        if _matches(cached, live):
            return source, cached
    text = f"{spec.origin} was edited after it was imported, and calls run the new code. Reload the module."
    warn_once(spec.origin, text)
    return source, None


def _list_live_code(variables: Mapping[str, Any]) -> Iterator[CodeType]:
    for value in list(variables.values()):
        for member in vars(value).values() if issubclass(type(value), type) else [value]:
            if type(member) is FunctionType:
                yield member.__code__


def _matches(module: CodeType, live: list[CodeType]) -> bool:
    """A reload leaves behind the functions that were removed, so those do not count."""
    found = [module]
    for code in found:
        found += (constant for constant in code.co_consts if isinstance(constant, CodeType))
    names, codes = {code.co_qualname for code in found}, set(found)
    return all(code in codes or code.co_qualname not in names for code in live)


class Definitions:
    """The assignments in the body of a module or class. `module` has the present variables of the module."""

    def __init__(
        self, body: list[ast.stmt], module: Mapping[str, Any], outer: Definitions | None = None
    ) -> None:
        self._module = module
        self._counts = collections.Counter(
            name for statement in body for name in _list_bound_names(statement)
        )
        self._expressions: dict[str, ast.expr] = {}
        self._constants: dict[str, object] = dict(outer._constants) if outer else {}
        self.classes = {node.name: node for node in body if isinstance(node, ast.ClassDef)}
        self._functions = {
            node.name for node in body if isinstance(node, ast.FunctionDef) and not node.decorator_list
        }
        self._is_class = outer is not None
        for node in body:
            if isinstance(node, ast.Assign | ast.AnnAssign) and node.value is not None:
                for target in node.targets if isinstance(node, ast.Assign) else [node.target]:
                    self._add(target, node.value)

    def _add(self, target: ast.expr, expression: ast.expr) -> None:
        if isinstance(target, ast.Tuple) and isinstance(expression, ast.Tuple):
            for pair in zip(target.elts, expression.elts, strict=False):
                self._add(*pair)
        elif isinstance(target, ast.Name) and self._counts[target.id] == 1:
            self._expressions[target.id] = expression
            if (value := self._evaluate(expression)) is not UNDEFINED:
                self._constants[target.id] = value
            else:
                self._constants.pop(target.id, None)  # the module's, if this is a class

    def _evaluate(self, expression: ast.expr) -> object:
        """Return `UNDEFINED` unless it only combines literals, such constants and a few builtins, without loops."""
        scope: dict[str, object] = {"__builtins__": {}}
        for node in ast.walk(expression):
            if isinstance(node, ast.Name):
                value = self._module.get(node.id, getattr(builtins, node.id, None))
                if node.id not in self._constants and not any(value is pure for pure in _PURE):
                    return UNDEFINED
                scope[node.id] = self._constants.get(node.id, value)
            elif isinstance(node, ast.Attribute | ast.comprehension | ast.Lambda):
                return UNDEFINED
        try:
            return eval(compile(ast.Expression(expression), "<constant>", "eval"), scope)
        except Exception:  # noqa: BLE001 - the file was edited
            return UNDEFINED

    def list_constants(self) -> set[str]:
        return self._expressions.keys() & self._constants.keys()

    def may_be_changed(self, name: str, value: object) -> bool:
        """Return whether the variable must be sent. Workers ignore a value that equals their own."""
        if name not in self._counts:
            # decorators add descriptors to a class, and a reload leaves old functions
            is_added = not (self._is_class and (hasattr(type(value), "__get__") or name.startswith("_")))
            is_leftover = callable(value) and getattr(value, "__module__", "") == self._module.get("__name__")
            return is_added and not is_leftover and "*" not in self._counts
        if name in self._functions and self._counts[name] == 1:
            place = getattr(value, "__module__", None), getattr(value, "__name__", None)
            return place != (self._module.get("__name__"), name)
        if name in self._expressions and name in self._constants:
            # A dataclass with slots, for one, replaces its defaults by descriptors.
            return not hasattr(type(value), "__set__") and not _is_same(self._constants[name], value)
        return self.is_own_object(name)

    def is_own_object(self, name: str) -> bool:
        """Recognise `settings = Settings(rate=1)`. The submitter must not run that again to compare."""
        if not isinstance(call := self._expressions.get(name), ast.Call):
            return False
        kind = self._module.get(call.func.id) if isinstance(call.func, ast.Name) else None
        origin = getattr(sys.modules.get(getattr(kind, "__module__", "")), "__file__", None)
        arguments = [*call.args, *(keyword.value for keyword in call.keywords)]
        return (
            isinstance(kind, type)
            and not (origin is None or is_installed(origin))
            and all(self._evaluate(argument) is not UNDEFINED for argument in arguments)
        )


def _is_same(constant: object, value: object) -> bool:
    """Unlike `==`, this tells 1 from 1.0 and True, also within containers."""
    try:
        return type(value) is type(constant) and value == constant and repr(value) == repr(constant)
    except (TypeError, ValueError):  # it holds arrays by now
        return False


def _list_bound_names(node: ast.AST) -> Iterator[str]:
    """Yield a name for each time that a statement binds it in the statement's own scope."""
    if isinstance(node, ast.AnnAssign) and node.value is None:
        return
    if isinstance(node, ast.Name) and not isinstance(node.ctx, ast.Load):
        yield node.id
    elif isinstance(node, ast.alias):
        yield node.asname or node.name.partition(".")[0]
    elif isinstance(name := getattr(node, "name", None), str):  # def, class, except, case
        yield name
    if not isinstance(node, _SCOPES):
        for child in ast.iter_child_nodes(node):
            yield from _list_bound_names(child)
