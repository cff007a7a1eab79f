"""Finds what a kernel refers to, without running it: its globals, its helpers, and theirs."""

import dis
import random
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import pairwise
from types import BuiltinMethodType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

from zlb.kernels.functions.standard_modules import is_original
from zlb.kernels.functions.user_function import UserFunction

INSTALLED = re.compile(r"-packages[/\\]([^/\\.]+)")
CONSTANT_LOADS = ("LOAD_CONST", "LOAD_COMMON_CONSTANT", "LOAD_SMALL_INT")


class Reference(NamedTuple):
    """A value, and the name by which code reaches it."""

    name: str
    value: Any


def is_library(module_name: object) -> bool:
    """Return whether a module is part of Python, or of a package that the compiler knows only by its interface."""
    package = str(module_name).partition(".")[0]
    return package in sys.stdlib_module_names or package in ("numpy", "numba")


def name_package(file: str) -> str | None:
    """Return the installed package or module that a file belongs to; None if it is not installed."""
    names = INSTALLED.findall(file)
    return names[-1] if names else None


def is_installed_original(function: FunctionType) -> bool:
    """Return whether a function is an installed package's, with the original functions and classes around it."""
    namespace = function.__globals__
    named = _select(namespace, frozenset(function.__code__.co_names))
    members = [
        one for _, value in named for one in (vars(value).values() if type(value) is type else [value])
    ]
    is_intact = all(
        type(one) is FunctionType and one.__globals__ is namespace for one in filter(callable, members)
    )
    return is_intact and name_package(function.__code__.co_filename) is not None


def name_random_function(value: object) -> str | None:
    """Return the name of a function of the module `random`; None for any other value."""
    is_method = isinstance(value, MethodType | BuiltinMethodType)
    return value.__name__ if is_method and value.__self__ is random.seed.__self__ else None  # type: ignore[attr-defined]


def is_random_changed(*generators: object) -> bool:
    """Return whether the program has replaced a method of `random.Random`, or of one of these generators."""
    methods = {name: one for name, one in vars(random.Random).items() if callable(one)}
    methods["_randbelow_with_getrandbits"] = methods.pop("_randbelow", None)
    has_own_method = any(callable(one) for generator in generators for one in vars(generator).values())
    return has_own_method or not all(is_original(one, "random", name) for name, one in methods.items())


def list_reached(function: object) -> list[Any]:
    """Return a function and the values that it names, and so on for the user's functions among them."""
    return list({id(value): value for _, value in _walk(function)}.values())


def list_stored_keys(function: object) -> set[str]:
    """Return the attributes and the literal keys or indices that a kernel and its helpers assign, as text."""
    keys = set()
    reached = (one for one in list_reached(function) if type(one) is FunctionType)
    for code in (code for one in reached for code in list_code(one.__code__)):
        for operand, step in pairwise(dis.get_instructions(code)):
            if step.opname == "STORE_ATTR":
                keys.add(step.argval)
            elif step.opname == "STORE_SUBSCR" and operand.opname in CONSTANT_LOADS:
                keys.add(str(operand.argval))
    return keys


def uses_global_generator(function: object) -> bool:
    """Return whether a kernel names a function of `random`."""
    return any(map(name_random_function, list_reached(function)))


def read_closure(function: FunctionType) -> dict[str, Any]:
    """Return the variables of enclosing functions that have a value."""
    variables = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):
            variables[name] = cell.cell_contents
    return variables


def _walk(function: object) -> Iterator[Reference]:
    entered: set[tuple[int, frozenset[str]]] = set()
    waiting = [(Reference("", function), frozenset[str]())]
    """Each with the attributes that may be read from it."""
    while waiting:
        (name, value), attributes = waiting.pop()
        yield Reference(name, value)
        if type(value) is FunctionType:
            attributes = frozenset(one for code in list_code(value.__code__) for one in code.co_names)
        if (id(value), attributes) not in entered:
            entered.add((id(value), attributes))
            waiting += [(member, attributes) for member in _list_members(name, value, attributes)]


def _list_members(name: str, value: Any, attributes: frozenset[str]) -> list[Reference]:
    """Return what a value refers to, without loading lazy attributes."""
    kind = type(value)
    if issubclass(kind, UserFunction):
        return [Reference(name, value.function)]
    if kind in (tuple, list):
        return [Reference(name, item) for item in value] if value and callable(value[0]) else []
    if kind is FunctionType:
        if is_library(value.__globals__.get("__name__")):
            return []
        closure = [Reference(*variable) for variable in read_closure(value).items()]
        defaults = [Reference(name, default) for default in value.__defaults__ or ()]
        return [*_select(value.__globals__, attributes), *closure, *defaults]
    if kind is MethodType:
        return [Reference(name, value.__func__), Reference(name, value.__self__)]
    if issubclass(kind, ModuleType):
        return _select(vars(value), attributes)
    if issubclass(kind, type):
        methods, attributes = _list_methods(value, attributes)
        return [*methods, *_select(vars(value), attributes)]
    if is_library(kind.__module__):
        return []
    methods, attributes = _list_methods(kind, attributes)
    with suppress(AttributeError):
        return [*methods, *_select(object.__getattribute__(value, "__dict__"), attributes)]
    return methods


def _list_methods(kind: type, attributes: frozenset[str]) -> tuple[list[Reference], frozenset[str]]:
    """Return the methods of the user's class, and the attributes together with those that the methods name.

    An installed package is left out: its files are wherever it runs, and its methods lead to thousands of others.
    """
    methods = []
    for base in kind.__mro__:
        for name, member in () if is_library(base.__module__) else list(vars(base).items()):
            functions = [one for one in unwrap_method(member) if type(one) is FunctionType]
            methods += [
                Reference(name, one) for one in functions if not name_package(one.__code__.co_filename)
            ]
    names = (name for _, method in methods for code in list_code(method.__code__) for name in code.co_names)
    return methods, attributes.union(names)


def unwrap_method(member: Any) -> tuple[Any, ...]:
    if type(member) is property:
        return member.fget, member.fset
    return (member.__func__,) if type(member) in (staticmethod, classmethod) else (member,)


def _select(variables: Mapping[str, Any], names: frozenset[str]) -> list[Reference]:
    return [Reference(name, variables[name]) for name in sorted(names) if name in variables]


def list_code(code: CodeType) -> Iterator[CodeType]:
    """Return a function's code, and that of its comprehensions and local functions."""
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from list_code(constant)
