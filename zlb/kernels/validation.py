"""Checks that the built-in kernels share. Their input may come from strangers; all failures are `KernelError`s."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, TypeGuard

from zlb.kernels.interface import KernelError, Pattern

PATTERNS_MAX = 4
"""The most patterns that a search can report samples for."""


def is_integer(value: object) -> TypeGuard[int]:
    """Like `isinstance(value, int)`, but without True and False."""
    return isinstance(value, int) and not isinstance(value, bool)


def is_between(value: object, least: int, most: int) -> TypeGuard[int]:
    return is_integer(value) and least <= value <= most


def check_names(params: object, known: Collection[str]) -> Mapping[str, Any]:
    """Return `params` if it is a mapping with known keys only."""
    if not isinstance(params, Mapping):
        raise KernelError(f"parameters must be a map from names to values, not {type(params).__name__}")
    for key in params:
        if not isinstance(key, str):
            raise KernelError(f"parameter names must be strings, not {type(key).__name__}")
        if key not in known:
            raise KernelError(f"unknown parameter {key[:60]!a}; known: {', '.join(sorted(known))}")
    return params


def check_range(start: object, stop: object) -> None:
    # The numbers are not printed: Python refuses to convert one with thousands of digits.
    if not (is_integer(start) and is_integer(stop)):
        raise KernelError("the ends of a range must be integers")
    if start > stop:
        raise KernelError("a range ends before it starts")


def check_request(hits_max: int, patterns: Sequence[Pattern]) -> None:
    """Check these arguments of `SamplingSearch.search`."""
    if hits_max < 1:
        raise KernelError("hits_max must be at least 1")
    if len(patterns) > PATTERNS_MAX:
        raise KernelError(f"a search takes at most {PATTERNS_MAX} patterns, not {len(patterns)}")
    if not all(0 <= word < 2**32 for pattern in patterns for word in pattern):
        raise KernelError("a pattern's mask and value must fit in 32 bits")
