"""Digests code by its syntax tree, which is the same in another version of Python, unlike its instructions.

A file may have been edited since its import. So a tree counts only if it compiles to the code that is loaded. Code
without such a source counts by its instructions.
"""

import ast
import inspect
import linecache
import sys
from collections import defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import MISSING, Field
from functools import lru_cache
from hashlib import sha256
from types import CodeType, FunctionType
from typing import Any, NamedTuple

from zlb.calls.program.common.module_variables import Variable
from zlb.calls.program.submitter.digests import ArgumentWalk, Cache, Move, ValueWalk
from zlb.calls.program.submitter.own_code import CODES_MAX, digest_code, list_fields

PYTHON = f"{sys.version_info.major}.{sys.version_info.minor}"
_FIELD_OPTIONS = "name", "type", "default", "default_factory", "init", "repr", "hash", "compare", "kw_only"
_CLASS_OPTIONS = "init", "repr", "eq", "order", "unsafe_hash", "frozen"
_NAMESPACES = ("argparse", "Namespace"), ("types", "SimpleNamespace")

Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda
Source = tuple[CodeType, list[ast.AST], int]
"""Compiled code, all definitions of its name that begin on its line, and its place among those."""


class _ReadFields(NamedTuple):
    """A dict or namespace of which some code uses only fields that it names."""

    whole: object
    fields: dict[str, tuple[object, ...]]
    """By their spelling, such as `.rate`: the value, or nothing if it is missing."""


class SyntaxWalk(ValueWalk):
    """The walk for checkpoints. A dataclass counts by its fields, as each Python writes its methods differently.

    Code that reads `args.rate` does not depend on `args.output`. So each such field is a part, and `args` itself is one
    only if some code uses it in another way.
    """

    def __init__(self, cache: Cache | None = None, move: Move | None = None) -> None:
        super().__init__(cache, move)
        self._narrowed: dict[tuple[str, str], object] = {}
        """The variables whose fields are parts, by module and name."""
        self._reflecting: set[str] = set()
        """The modules whose variables some code may use without naming them."""

    def has_met(self, variable: Variable) -> bool:
        value = getattr(sys.modules.get(variable[0]), "__dict__", {}).get(variable[2])
        is_narrowed = (variable[0], variable[2]) in self._narrowed
        is_alias = any(value is whole for whole in self._narrowed.values())
        return is_narrowed or is_alias or super().has_met(variable)

    def _follow_module(self, name: str, value: object, code: CodeType, attributes: Sequence[str]) -> object:
        value = super()._follow_module(name, value, code, attributes)
        return _select_fields(value, code, name) or value

    def _add_variable(self, module: str, name: str, value: object) -> None:
        if type(value) is not _ReadFields:
            super()._add_variable(module, name, value)
            return
        self._narrowed[module, name] = value.whole
        for spelling, field in value.fields.items():
            super()._add_variable(module, name + spelling, field)
        if module in self._reflecting:
            super()._add_variable(module, name, value.whole)

    def _add_whole_module(self, name: str) -> None:
        self._reflecting.add(name)
        for (module, variable), value in self._narrowed.items():
            if module == name:
                super()._add_variable(module, variable, value)
        super()._add_whole_module(name)

    def _encode_object(self, value: Any) -> bytes:
        if type(value) is _ReadFields:  # in a closure
            return self._encode_all("fields", list(value.fields.items()))
        return super()._encode_object(value)

    def _digest_code(self, code: CodeType) -> bytes:
        self.has_code = True
        return digest_syntax(code)

    def _take_apart(self, value: Any) -> Iterable[object]:
        if type(value) is not Field:
            return super()._take_apart(value)
        options = {name: getattr(value, name) for name in _FIELD_OPTIONS}
        given = {name: option for name, option in options.items() if option is not MISSING}
        return given, dict(value.metadata), repr(value._field_type)  # type: ignore[attr-defined]

    def _list_behaviour(self, kind: type) -> dict[str, object]:
        self.has_code = True
        attributes = super()._list_behaviour(kind)
        if options := vars(kind).get("__dataclass_params__"):
            attributes = {name: value for name, value in attributes.items() if not _is_generated(value)}
            attributes["__dataclass_params__"] = [getattr(options, name) for name in _CLASS_OPTIONS]
        elif "_field_defaults" in attributes:  # the constructor of a named tuple has only its defaults to add
            attributes["__new__"] = kind.__new__.__defaults__
        return attributes


class SyntaxArgumentWalk(ArgumentWalk, SyntaxWalk):
    """The same for `map(version=...)`, where only lambdas and closures count by their code."""


def _select_fields(value: Any, code: CodeType, name: str) -> _ReadFields | None:
    kind = type(value)
    is_dict = kind is dict
    if not (is_dict or (kind.__module__, kind.__qualname__) in _NAMESPACES):
        return None
    used = list_fields(code, name)
    if not used or any(not is_key and hasattr(kind, field) for is_key, field in used):
        return None
    values = value if is_dict else vars(value)
    fields: dict[str, tuple[object, ...]] = {}
    for _, field in sorted(used):
        fields[f"[{field!r}]" if is_dict else f".{field}"] = (values[field],) if field in values else ()
    return _ReadFields(value, fields)


def _is_generated(value: object) -> bool:
    if type(value) is not FunctionType:
        return False
    code = getattr(inspect.unwrap(value), "__code__", value.__code__)
    return value.__module__ == "dataclasses" or code.co_qualname.startswith("__create_fn__.")


@lru_cache(CODES_MAX)
def digest_syntax(code: CodeType) -> bytes:
    linecache.checkcache(code.co_filename)
    instructions = digest_code(code)
    try:
        sources = _list_sources("".join(linecache.getlines(code.co_filename)))
        for compiled, nodes, place in sources.get(code.co_qualname, ()):
            if digest_code(compiled) == instructions:
                outline = list(map(_outline_definition, nodes)), place, sys.flags.optimize
                return sha256(ascii(outline).encode()).digest()
    except SyntaxError, ValueError, RecursionError:  # an edit in progress, or a very long expression
        pass
    return sha256(b"instructions" + instructions).digest()


@lru_cache(16)
def _list_sources(text: str) -> dict[str, list[Source]]:
    """Return the module and its functions by their qualified names."""
    tree = ast.parse(text)
    nodes: defaultdict[tuple[str, int], list[ast.AST]] = defaultdict(list, {("<module>", 1): [tree]})
    for node in ast.walk(tree):
        if isinstance(node, Definition):
            first = min(part.lineno for part in (node, *getattr(node, "decorator_list", ())))
            nodes[getattr(node, "name", "<lambda>"), first].append(node)
    sources: dict[str, list[Source]] = {}
    codes = [compile(tree, "", "exec", dont_inherit=True)]
    for code in codes:
        codes += (constant for constant in code.co_consts if isinstance(constant, CodeType))
        if found := nodes.get((code.co_name, code.co_firstlineno)):
            namesakes = sources.setdefault(code.co_qualname, [])
            namesakes.append((code, found, sum(others is found for _, others, _ in namesakes)))
    return sources


def _outline_definition(node: ast.AST) -> object:
    """A function's name, decorators and annotations are no part of its code, and its defaults count by value."""
    if not isinstance(node, Definition):
        return _outline(node, is_local=False)
    arguments = node.args
    groups = (
        arguments.posonlyargs,
        arguments.args,
        [arguments.vararg],
        arguments.kwonlyargs,
        [arguments.kwarg],
    )
    names = [[argument.arg for argument in group if argument] for group in groups]
    return type(node).__name__, names, _outline(node.body, is_local=True)


def _outline(node: object, is_local: bool) -> object:
    """Leave out docstrings, the annotations of local variables, and empty fields, which new versions add."""
    match node:
        case list():
            return [_outline(part, is_local) for part in node if not _is_note(part)]
        case ast.Constant(value):
            return hex(value) if type(value) is int else ascii(value)
        case ast.AnnAssign(target, _, ast.expr() as assigned) if is_local:
            return _outline(ast.Assign([target], assigned), is_local)
        case ast.AST():
            is_local &= not isinstance(node, ast.ClassDef)
            fields = [(name, _outline(part, is_local)) for name, part in ast.iter_fields(node) if part]
            return type(node).__name__, fields
    return node


def _is_note(node: object) -> bool:
    return isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
