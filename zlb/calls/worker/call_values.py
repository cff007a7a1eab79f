"""Lists the values that calls receive, so that `PathObserver` can look for outside paths among them."""

from collections.abc import Iterator, Sequence
from functools import partial
from types import FunctionType, MethodType
from typing import Any

_JOBLIB_BATCH = "joblib.parallel", "BatchedCalls"


def list_call_values(function: Any, arguments: Sequence[Any], keywords: dict[str, Any]) -> Iterator[object]:
    """Yield a call's arguments, including bound ones and the defaults that apply. This runs no code of theirs."""
    if type(function) is partial:
        yield from list_call_values(function.func, (*function.args, *arguments), function.keywords | keywords)
    elif type(function) is MethodType:
        yield from list_call_values(function.__func__, (function.__self__, *arguments), keywords)
    elif len(arguments) == 1 and _is_joblib_batch(arguments[0]):
        for call in arguments[0].items:
            yield from list_call_values(*call)
    else:
        yield from arguments
        yield from keywords.values()
        for layer in _list_layers(function):
            yield from _list_defaults(layer, len(arguments), keywords)


def _is_joblib_batch(value: object) -> bool:
    return (type(value).__module__, type(value).__name__) == _JOBLIB_BATCH


def _list_layers(function: object) -> list[FunctionType]:
    """Return a Python function and those that it decorates."""
    layers = []
    while type(function) is FunctionType and function not in layers:
        layers.append(function)
        function = vars(function).get("__wrapped__")
    return layers


def _list_defaults(function: FunctionType, positional_count: int, keywords: dict[str, Any]) -> list[object]:
    code = function.__code__
    unfilled = code.co_varnames[positional_count : code.co_argcount]
    defaults = dict(zip(reversed(unfilled), reversed(function.__defaults__ or ()), strict=False))
    defaults.update(function.__kwdefaults__ or {})
    return [value for name, value in defaults.items() if name not in keywords]
