"""Lets `inspect.signature` and `typing.get_type_hints` read annotations that name what a module has not imported.

A module imports slow dependencies only under `TYPE_CHECKING`. Python evaluates annotations when they are first read,
and would then raise `NameError`. So public classes import such names at that moment.
"""

from collections.abc import Callable
from functools import partial
from types import FunctionType
from typing import Any


def imports_for_annotations[Class: type](**places: str) -> Callable[[Class], Class]:
    """Decorate a class whose methods' annotations use these names. A place is `MODULE` or `MODULE:NAME`."""

    def decorate(owner: Class) -> Class:
        for member in vars(owner).values():
            if isinstance(member, FunctionType) and member.__annotate__ is not None:
                member.__annotate__ = partial(_annotate, member.__annotate__, places)
        return owner

    return decorate


def _annotate(original: Any, places: dict[str, str], wanted_format: Any) -> dict[str, Any]:
    from annotationlib import Format, call_annotate_function
    from pkgutil import resolve_name

    if wanted_format != Format.STRING:  # as for `help`, which needs no values
        for name in places.keys() & original.__code__.co_names:
            original.__globals__[name] = resolve_name(places[name])
    return call_annotate_function(original, Format(wanted_format))
