"""Pickles what Python evaluates on first use: type aliases, annotations and lazy imports.

cloudpickle refers to a script's alias by its name, which a worker lacks. It drops the annotations of a class, and fails
on those of a function if they name something that only a type checker imports.
"""

import types
import typing
from functools import partial
from operator import itemgetter
from types import FunctionType
from typing import Any

_LAZY_IMPORT: Any = getattr(types, "LazyImportType", None)  # since Python 3.15


def read_annotations(owner: FunctionType | type) -> dict[str, Any]:
    """Return the annotations, or their source texts if they cannot be evaluated."""
    try:
        return owner.__annotations__
    except Exception:  # noqa: BLE001 - annotations are the user's code
        from annotationlib import Format, get_annotations

        return get_annotations(owner, format=Format.STRING)


def settle_annotations(function: FunctionType) -> FunctionType:
    """Return the function, or a copy whose annotations can be read without an error."""
    if getattr(function, "__annotate__", None) is None:
        return function
    copy = FunctionType(
        function.__code__,
        function.__globals__,
        function.__name__,
        function.__defaults__,
        function.__closure__,
    )
    for name in ("__qualname__", "__module__", "__doc__", "__kwdefaults__", "__dict__"):
        setattr(copy, name, getattr(function, name))
    copy.__annotations__ = read_annotations(function)
    return copy


def resolve_import(value: Any) -> Any:
    """Return what a lazy import stands for, and any other value as it is."""
    if type(value) is not _LAZY_IMPORT:
        return value
    try:
        return value.resolve()
    except ImportError:  # an optional module, which a call then lacks too
        return None


def reduce_deferred(value: Any) -> Any:
    """Serves as `reducer_override`."""
    kind: Any = type(value)
    if kind is _LAZY_IMPORT:  # the import runs here, as it would in a plain call
        return itemgetter(0), ([value.resolve()],)
    if kind is typing.TypeAliasType and value.__module__ == "__main__":
        return partial(kind, type_params=value.__type_params__), (value.__name__, value.__value__)
    if kind is typing.ForwardRef:  # it holds all the globals of its module
        return partial(kind, module=value.__forward_module__), (value.__forward_arg__,)
    return NotImplemented
