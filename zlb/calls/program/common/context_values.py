"""Lets the value of a `ContextVar`, and the attributes of a `threading.local`, count as variables of their module.

`units.FACTOR.get()` is the variable `("units", "FACTOR", "value")`. It is compared, sent and assigned like a class
attribute. Its value is that of the thread which submits.
"""

import threading
from collections.abc import Iterator, Mapping
from contextvars import ContextVar, Token
from typing import Any

VALUE = "value"

_first_tokens: dict[ContextVar[Any], Token[Any]] = {}
"""Only a token can unset a variable again."""


def is_context(value: object) -> bool:
    return issubclass(type(value), ContextVar | threading.local)


def read_context(context: Any) -> dict[str, Any]:
    """Return what it holds for this thread."""
    if type(context) is not ContextVar:
        return dict(vars(context))
    try:
        return {VALUE: context.get()}
    except LookupError:
        return {}


def write_context_variable(variable: ContextVar[Any], value: object) -> None:
    _first_tokens.setdefault(variable, variable.set(value))


def unset_context_variable(variable: ContextVar[Any]) -> None:
    if token := _first_tokens.pop(variable, None):
        variable.reset(token)


class ContextView(Mapping[str, Any]):
    """The namespace of a context, as the thread that looks at it has it."""

    def __init__(self, context: object) -> None:
        self._context = context

    def __getitem__(self, name: str) -> Any:
        return read_context(self._context)[name]

    def __iter__(self) -> Iterator[str]:
        return iter(read_context(self._context))

    def __len__(self) -> int:
        return len(read_context(self._context))

    def holds(self, objects: Mapping[str, object]) -> bool:
        present = read_context(self._context)
        return present.keys() == objects.keys() and all(present[name] is objects[name] for name in objects)
