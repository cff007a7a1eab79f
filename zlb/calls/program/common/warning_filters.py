"""Carries the program's warning filters to its calls, if one of them turns a warning into an exception.

Other filters only decide what is printed. The filters apply while calls run, and not while a worker imports modules:
the program has often imported those before it set a filter.
"""

import re
import sys
import warnings
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache
from operator import itemgetter
from typing import Any

Filter = tuple[str, str, str, str, int]
"""The arguments of `warnings.filterwarnings`, with the category as `module:name`."""

_get_action = itemgetter(0)


def capture_filters() -> tuple[Filter, ...]:
    """Return all filters in their order, or none if no warning is an error. This runs at every `submit`."""
    filters: Sequence[Any] = warnings.filters
    if "error" not in map(_get_action, filters):
        return ()
    return _describe(tuple(filters))


@lru_cache(1)
def _describe(filters: tuple[Any, ...]) -> tuple[Filter, ...]:
    return tuple(
        (action, _spell(message), f"{category.__module__}:{category.__qualname__}", _spell(module), line)
        for action, message, categories, module, line in filters
        for category in (categories if isinstance(categories, tuple) else [categories])
    )


def _spell(pattern: re.Pattern[str] | str | None) -> str:
    """The interpreter's own filters have plain texts, which must match exactly."""
    if isinstance(pattern, str):
        return re.escape(pattern) + r"\Z"
    return pattern.pattern if pattern else ""


class CallFilters:
    """The filters of a worker's calls: those that the initializer and calls have added there, then the program's."""

    def __init__(self) -> None:
        self.wanted: Sequence[Filter] = ()
        self._added: list[Any] = []
        """Entries of `warnings.filters`."""

    @contextmanager
    def noting(self) -> Iterator[None]:
        """Surround the user's code, whose own filters take precedence from then on."""
        before = list(warnings.filters)
        try:
            yield
        finally:
            known = set(map(id, before))
            added = [one for one in warnings.filters if id(one) not in known]
            self._added = list(dict.fromkeys([*added, *self._added]))

    @contextmanager
    def applying(self) -> Iterator[None]:
        with warnings.catch_warnings():
            warnings.resetwarnings()
            for wanted in reversed(self.wanted):
                _add_filter(*wanted)
            filters: Any = warnings.filters
            filters[:0] = self._added
            with self.noting():
                yield


def _add_filter(action: Any, message: str, category: str, module: str, line: int) -> None:
    """Only an error is worth importing the module of its category."""
    from pkgutil import resolve_name  # most workers need no filters

    if action == "error" or category.partition(":")[0] in sys.modules:
        with suppress(ImportError, AttributeError, ValueError):  # this process has no such category
            warnings.filterwarnings(action, message, resolve_name(category), module, line)
