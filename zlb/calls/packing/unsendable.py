"""Explains why a value cannot be pickled, and why a call has missed a variable of the script."""

import io
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from types import FunctionType, MemberDescriptorType, MethodType
from typing import NamedTuple

from zlb.calls.packing.bytecode import list_names

DEPTH_MAX = 12
"""Attributes and items are looked through to this depth for what cannot be pickled."""
_UNDEFINED = re.compile(
    r"'(\w+)' is not defined"
    r"|attribute '(\w+)' on <module '__main__'"
    r"|module '__main__' has no attribute '(\w+)'"
)


class _Part(NamedTuple):
    """An attribute, item or variable of a value, with its name for messages."""

    label: str
    value: object
    advice: str = ""
    """What helps if this part holds the culprit."""


def explain_unsendable(value: object, can_travel: Callable[[object], bool]) -> str:
    """Return the way to the innermost part that cannot be pickled: `attribute lock of a Client, which is a lock`.

    The text is empty if the value can be pickled.
    """
    if type(value).__module__.startswith("zlb."):  # which the user does not know
        value = getattr(value, "users_part", value)
    if can_travel(value):
        return ""
    path = _find_culprit(value, can_travel, {}, DEPTH_MAX)
    if not path:
        return f"it is {_describe_type(value)}"
    owners = [value, *(part.value for part in path)]
    steps = [f"{part.label} of {_describe_type(owner)}" for part, owner in zip(path, owners, strict=False)]
    advice = next((part.advice for part in path if part.advice), "")
    if advice and any(map(_is_meant_to_be_shared, owners)):
        advice = ". Calls cannot share it, so let them return their results"
    return f"{', '.join(steps)}, which is {_describe_type(owners[-1])}{advice}"


def _is_meant_to_be_shared(value: object) -> bool:
    """If each worker made its own, writes would be lost, or a file would be truncated again."""
    if isinstance(value, io.IOBase):
        return not value.closed and value.writable()
    return type(value).__module__.startswith("multiprocessing.")


def _find_culprit(
    value: object, can_travel: Callable[[object], bool], seen: dict[int, object], depth: int
) -> list[_Part] | None:
    """Return the way from an unpicklable value to the cause; None if it only leads back to a value that was `seen`."""
    seen[id(value)] = value
    leads_back = False
    if not depth:
        return []
    for part in _list_parts(value):
        if id(part.value) in seen:
            leads_back = True
        elif not can_travel(part.value):
            rest = _find_culprit(part.value, can_travel, seen, depth - 1)
            if rest is not None:
                return [part, *rest]
            leads_back = True
    return None if leads_back else []


def _describe_type(value: object) -> str:
    kind = type(value).__name__
    return f"an {kind}" if kind[0] in "AEIOUaeiou" else f"a {kind}"


def _list_parts(value: object) -> Iterator[_Part]:
    if type(value).__module__.startswith("zlb."):
        return
    if isinstance(value, MethodType):
        yield _Part("variable self", value.__self__)
    elif isinstance(value, partial):
        yield _Part("the function", value.func)
        yield from (_Part(f"argument {number}", part) for number, part in enumerate(value.args, 1))
        yield from (_Part(f"argument {name}", part) for name, part in value.keywords.items())
    elif isinstance(value, FunctionType):
        yield from _list_variables(value)
    elif isinstance(value, Mapping):
        yield from (_Part(f"item {key!r}", part) for key, part in value.items())
    elif isinstance(value, list | tuple | set | frozenset):
        yield from (_Part(f"item {index}", part) for index, part in enumerate(value))
    for name, part in getattr(value, "__dict__", {}).items():
        if name != "_abc_impl":  # cloudpickle leaves it out
            yield _Part(f"attribute {name}", part)
    if hasattr(type(value), "__slots__"):
        for name, slot in vars(type(value)).items():
            if isinstance(slot, MemberDescriptorType) and hasattr(value, name):
                yield _Part(f"attribute {name}", getattr(value, name))
    yield _Part("the class", type(value))


def _list_variables(function: FunctionType) -> Iterator[_Part]:
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError):  # not assigned yet
            yield _Part(f"variable {name}", cell.cell_contents)
    for name in list_names(function.__code__):
        if name not in function.__globals__:
            continue
        advice = ""
        if function.__globals__.get("__name__") == "__main__":
            advice = f". Move {function.__qualname__} and {name} to a module, so that each worker has its own {name}"
        yield _Part(f"variable {name}", function.__globals__[name], advice)
    for default in (*(function.__defaults__ or ()), *(function.__kwdefaults__ or {}).values()):
        yield _Part("a default argument", default)


def explain_missing_name(trace: str) -> str:
    """Return advice if a call has failed for lack of a global that the script has, as in `query("x > @CUT")`."""
    script = getattr(sys.modules.get("__main__"), "__dict__", {})
    for name in map("".join, _UNDEFINED.findall(trace)):
        if name in script:
            return (
                "a function of your script gets only the globals that its code names, and a string does not count: "
                f"move the function and {name} to a module"
            )
    return ""
