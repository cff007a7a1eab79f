"""Calls a task that has `batch`: the arguments of several callers become lists, and each gets its own outcome."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeAlias

from zlb.calls.task_functions import call_task

Arguments: TypeAlias = tuple[Sequence[Any], Mapping[str, Any]]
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


def _is_array(value: object) -> bool:
    numpy = sys.modules.get("numpy")
    return numpy is not None and isinstance(value, numpy.ndarray) and value.ndim > 0
