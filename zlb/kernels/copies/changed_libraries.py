"""Finds a library's function that the program has replaced. Another process would import the original."""

import builtins
import random
import sys
from collections.abc import Iterator, Sequence
from functools import partial
from types import BuiltinFunctionType, FunctionType, ModuleType
from typing import Any

from zlb.kernels.functions.references import (
    is_library,
    is_random_changed,
    list_code,
    name_package,
    name_random_function,
    read_closure,
)
from zlb.kernels.functions.standard_modules import is_json_changed, is_original

SELF_CONTAINED = ("binascii", "hashlib", "hmac", "itertools", "json", "math", "struct", "zlib")
"""Each public function of these modules is their own, under its own name."""


def find_replaced(functions: Sequence[FunctionType]) -> str:
    """Return the name of one that these functions may use; empty if there is none."""
    for module, name, value in list_library_members(functions):
        if callable(value) and _is_substitute(value, module.__name__, name):
            return f"{module.__name__}.{name}"
    packages = {name.partition(".")[0] for name in _list_used_modules(functions)}
    if "json" in packages and is_json_changed():
        return "a part of json"
    if "random" in packages and is_random_changed():
        return "a method of random.Random"
    return ""


def list_library_members(functions: Sequence[FunctionType]) -> Iterator[tuple[ModuleType, str, Any]]:
    """Yield the module, the name and the value of what the functions may look up in libraries."""
    names = list_names(functions)
    waiting = [builtins, *(value for value in _list_values(functions) if isinstance(value, ModuleType))]
    waiting += [sys.modules[name] for name in names if name in sys.modules]  # a function may import it
    seen = set()
    while waiting:
        module = waiting.pop()
        variables = getattr(module, "__dict__", {})
        if id(module) in seen or not isinstance(module, ModuleType):
            continue
        seen.add(id(module))
        takes_any = "getattr" in names and module.__name__ in SELF_CONTAINED
        for name in sorted(variables.keys() if takes_any else variables.keys() & names):
            if isinstance(variables[name], ModuleType):
                waiting.append(variables[name])
            elif _is_installed(variables) and not name.startswith("_") and name != "print":
                yield module, name, variables[name]


def _is_substitute(value: Any, module: str, name: str) -> bool:
    if module in SELF_CONTAINED:
        return not is_original(value, module, name)
    if module == "builtins" and type(value) is BuiltinFunctionType:
        return value.__name__ != name
    if module == "random" and name_random_function(value):
        return value.__name__ != name
    if type(value) is partial:
        value = value.func
    value = getattr(value, "__func__", value)
    if type(value) is FunctionType:
        return value.__globals__.get("__name__") in sys.modules and not _is_installed(value.__globals__)
    # The type of all Cython functions lies in one module without a file, which is no library's.
    is_cython = type(value).__module__.startswith("_cython_")
    home = value.__module__ if is_cython or isinstance(value, type) else type(value).__module__
    return home == "unittest.mock" or (home in sys.modules and not _is_installed(vars(sys.modules[home])))


def _is_installed(variables: dict[str, Any]) -> bool:
    """Return whether these are the variables of a library, of which another process has its own."""
    name = str(variables.get("__name__"))
    return (
        is_library(name)
        or name.startswith("zlb.")
        or name_package(variables.get("__file__") or "") is not None
    )


def list_names(functions: Sequence[FunctionType]) -> set[str]:
    return {name for function in functions for code in list_code(function.__code__) for name in code.co_names}


def _list_values(functions: Sequence[FunctionType]) -> Iterator[Any]:
    for function in functions:
        names = list_names([function])
        yield from (function.__globals__[name] for name in names if name in function.__globals__)
        yield from read_closure(function).values()
        yield from function.__defaults__ or ()


def _list_used_modules(functions: Sequence[FunctionType]) -> set[str]:
    """Return the modules that the functions hold or import, and those that define their functions and objects."""
    names = list_names(functions) & sys.modules.keys()
    for value in _list_values(functions):
        if isinstance(value, ModuleType):
            names.add(value.__name__)
        elif name_random_function(value) or isinstance(value, random.Random):
            names.add("random")
        elif isinstance(value, FunctionType | type):
            names.add(str(value.__module__))
    return names
