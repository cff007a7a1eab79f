"""Calls a task that has `batch`: the arguments of several callers become lists, and each gets its own outcome."""

import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from zlb.calls.task_functions import call_task

type Arguments = tuple[Sequence[Any], Mapping[str, Any]]
"""The positional arguments and the keywords of one caller."""


def call_batch(function: Callable[..., Any], calls: Sequence[Arguments]) -> list[Any]:
    """Return a result or an exception for each call. All must have the same parameters."""
    columns = [list(column) for column in zip(*(args for args, _ in calls), strict=True)]
    keywords = {name: [kwargs[name] for _, kwargs in calls] for name in calls[0][1]}
    results = call_task(function, columns, keywords)
    name = function.__name__
    if not (isinstance(results, list) or _is_array(results)):
        # A tuple such as `labels, scores` would be wrong in silence whenever a batch has two requests.
        raise TypeError(f"{name} has batch=, so it must return a list, not {type(results).__name__}")
    if len(results) != len(calls):
        raise ValueError(f"{name} returned {len(results)} results for a batch of {len(calls)}")
    return list(results)


def call_alone(function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call it with lists of one. Return the only result, or raise it."""
    (result,) = call_batch(function, [(args, kwargs)])
    if isinstance(result, BaseException):
        raise result
    return result


def check_defaults(function: Callable[..., Any]) -> None:
    """Raise `TypeError` if a parameter has a default other than None, which the function could mistake for a list."""
    names = [name for name, default in _read_defaults(function).items() if default is not None]
    if not names:
        return
    advice = ", ".join(f"{name}=None" for name in names)
    raise TypeError(
        f"{function.__name__} has batch=, so a parameter is a list if callers pass it, but keeps its single default "
        f"if they do not. Declare {advice}, and make the list of defaults in the function"
    )


def _read_defaults(function: Callable[..., Any]) -> dict[str, object]:
    """`inspect.signature` can raise: for some built-ins, and for undefined names in annotations."""
    from inspect import isfunction, unwrap

    inner = unwrap(function)
    if not isfunction(inner):
        return {}
    defaults = inner.__defaults__ or ()
    positional = inner.__code__.co_varnames[: inner.__code__.co_argcount]
    optional = positional[len(positional) - len(defaults) :]
    return dict(zip(optional, defaults, strict=False)) | (inner.__kwdefaults__ or {})


def _is_array(value: object) -> bool:
    numpy = sys.modules.get("numpy")
    return numpy is not None and isinstance(value, numpy.ndarray) and value.ndim > 0
