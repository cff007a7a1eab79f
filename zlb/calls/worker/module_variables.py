"""Gives the program's own modules the variables that the submitter has changed. See `calls/program/module_state.py`."""

from __future__ import annotations

import io
import pickle
import sys
from contextlib import suppress
from importlib import import_module
from typing import Any, NamedTuple

from zlb.calls.worker.results import notices
from zlb.calls.worker.snapshots import UNDEFINED

Variable = tuple[str, str, str]
"""A module, the dotted name of one of its classes or an empty string, and an attribute."""
Change = tuple[tuple[Variable, ...], bytes]
"""Variables that hold the same object, and its pickle. Empty bytes mean that they were deleted."""
ModuleChanges = tuple[dict[str, bool], tuple[Change, ...]]
"""The watched modules, each with whether it must be imported before the changes are made; and the changes."""


class _Applied(NamedTuple):
    value: object
    originals: dict[Variable, object]


class ModuleVariables:
    def __init__(self) -> None:
        self._applied: dict[Change, _Applied] = {}

    def apply(self, modules: dict[str, bool], changes: tuple[Change, ...]) -> None:
        """Undo the changes of earlier calls, and make these. See `ModuleChanges`.

        A variable that the initializer or a call has assigned here stays so until the submitter changes it again.
        """
        earlier, self._applied = self._applied, {}
        for change, (value, originals) in earlier.items():
            for variable, original in originals.items():
                if change not in changes or _read(variable) is value:
                    _write(variable, original)
        for module in filter(modules.get, modules):
            with suppress(Exception):  # a call that needs the module will raise the same
                import_module(module)
        for change in changes:
            variables = [variable for variable in change[0] if variable[0] in sys.modules]
            try:
                applied = earlier.get(change) or _load(variables, change[1])
            except Exception as error:  # noqa: BLE001 - most calls will not need it
                name = ".".join(filter(None, change[0][0]))
                notices.add(
                    f"{name} keeps its value from the import, as yours cannot be loaded: {error!r}", name
                )
                continue
            self._applied[change] = applied
            for variable, original in applied.originals.items():
                if _read(variable) is original:
                    _write(variable, applied.value)


def _load(variables: list[Variable], packed: bytes) -> _Applied:
    value = pickle.loads(packed) if packed and variables else UNDEFINED
    originals = {variable: _read(variable) for variable in variables}
    if originals and packed and _is_equal(value, own := originals[variables[0]]):
        value = own  # it may be a sentinel that default arguments refer to
    return _Applied(value, originals)


def _is_equal(one: object, other: object) -> bool:
    files = io.BytesIO(), io.BytesIO()
    try:
        for value, file in zip((one, other), files, strict=True):
            pickler = pickle.Pickler(file, 5)
            pickler.fast = True  # without references, which depend on what strings are interned
            pickler.dump(value)
    except Exception:  # noqa: BLE001 - then it is replaced
        return False
    return other is not UNDEFINED and files[0].getvalue() == files[1].getvalue()


def find_owner(module: str, kind: str) -> Any:
    """Return the module or class that the first two parts of a `Variable` name; None if it does not exist."""
    owner = sys.modules.get(module)
    for name in kind.split(".") if kind else ():
        owner = getattr(owner, name, None)
    return owner


def _read(variable: Variable) -> object:
    return getattr(find_owner(*variable[:2]), "__dict__", {}).get(variable[2], UNDEFINED)


def _write(variable: Variable, value: object) -> None:
    if (owner := find_owner(*variable[:2])) is None or _read(variable) is value:
        return
    if value is UNDEFINED:
        delattr(owner, variable[2])
    else:
        setattr(owner, variable[2], value)
