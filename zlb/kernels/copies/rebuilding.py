"""The functions that the pickle of a `KernelCopy` calls. Stored searches name them, so they must stay."""

import builtins
from collections.abc import Callable, Mapping
from functools import lru_cache
from types import CellType, CodeType, FunctionType, MappingProxyType, MethodType, ModuleType, new_class
from typing import Any


def make_module(attributes: Mapping[str, Any]) -> ModuleType:
    """Its dict serves as the globals of the copied functions."""
    module = ModuleType("")
    vars(module).update(attributes, __builtins__=vars(builtins))
    return module


def make_function(code: CodeType, module: ModuleType, closure: tuple[CellType, ...] | None) -> FunctionType:
    return FunctionType(code, vars(module), closure=closure)


def make_cell() -> CellType:
    return CellType()


def make_method(function: Callable[..., Any], owner: object) -> MethodType:
    return MethodType(function, owner)


def make_cached(function: Callable[..., Any], parameters: Mapping[str, Any]) -> object:
    return lru_cache(**parameters)(function)


def make_class(metaclass: type, name: str, bases: tuple[type, ...], head: Mapping[str, Any]) -> type:
    return new_class(name, bases, {"metaclass": metaclass}, lambda namespace: namespace.update(head))


def make_tuple(kind: type[tuple[Any, ...]], items: list[Any]) -> tuple[Any, ...]:
    return tuple.__new__(kind, items)


def make_proxy(mapping: Mapping[Any, Any]) -> object:
    return MappingProxyType(mapping)


def set_attributes(owner: object, attributes: Mapping[str, Any]) -> None:
    for name, value in attributes.items():
        setattr(owner, name, value)


def fill_instance(instance: object, attributes: Mapping[str, Any]) -> None:
    """Bypass its `__setattr__`. The attributes include `__dict__` itself, which other variables may hold too."""
    for name, value in attributes.items():
        object.__setattr__(instance, name, value)
