"""Pickles two kinds of value that the standard pickler would change in silence: exceptions and sentinels.

Arguments, results and checkpoints all use this. The pickles need nothing of zlb to load.
"""

import io
import pickle
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache, lru_cache
from importlib import import_module
from operator import attrgetter
from types import MemberDescriptorType
from typing import Any

from zlb.calls.exchange.installed import is_installed


class CallOnLoad:
    """Is unpickled as `function(*arguments)`."""

    def __init__(self, function: Callable[..., object], *arguments: object) -> None:
        self._call = function, arguments

    def __reduce__(self) -> tuple[object, ...]:
        return self._call


def reduce_faithfully(value: Any, may_import: Callable[[str], bool] | None = None) -> Any:
    """Serves as `reducer_override`. `may_import` tells which modules loading should import for their sentinels."""
    kind = type(value)
    if kind is object:
        return _reduce_sentinel(value, may_import)
    return _reduce_error(value) if issubclass(kind, BaseException) else NotImplemented


def _reduce_error(error: BaseException) -> Any:
    """Pickle would call `__init__` with what that has passed to its base class, and not with its own arguments."""
    from copy import copy

    with suppress(Exception):  # then it could not be unpickled either
        if str(copy(error)) == str(error):
            return NotImplemented
    kind = type(error)
    if isinstance(error, BaseExceptionGroup):
        return kind, (error.message, list(error.exceptions))
    names = [name for name in dir(kind) if isinstance(getattr(kind, name), MemberDescriptorType)]
    state = {name: getattr(error, name, None) for name in names}
    state = {name: value for name, value in state.items() if value is not None}
    return kind.__new__, (kind,), {"args": error.args, **state, **error.__dict__}


def _reduce_sentinel(sentinel: object, may_import: Callable[[str], bool] | None) -> Any:
    """A copy of `MISSING = object()` is useless, so refer to the variable.

    A worker lacks the script's variables, and gets this one when it first loads it. If the other process has not
    imported the module, or has something else than a sentinel in that variable, it makes a copy after all.
    """
    if (place := find_sentinel(sentinel)) is None:
        return NotImplemented
    module, name = place
    if may_import and may_import(module):
        home = CallOnLoad(import_module, module)
    else:
        home = CallOnLoad(
            dict.get, CallOnLoad(attrgetter("modules"), CallOnLoad(import_module, "sys")), module
        )
    own = CallOnLoad(dict.setdefault, CallOnLoad(getattr, home, "__dict__", {}), name, CallOnLoad(object))
    return dict.get, ({CallOnLoad(type, own): own}, object, CallOnLoad(object))


def find_sentinel(sentinel: object) -> tuple[str, str] | None:
    """Return the module of the program and the variable that hold an object, if any do."""
    for module in _list_own_modules(len(sys.modules)):
        names = [name for name, value in list(_read_variables(module).items()) if value is sentinel]
        if names := [name for name in names if name.strip("_0123456789")]:  # not a notebook's `_` and `_1`
            return module, min(names)  # a constant's capitals come before a loop's variable
    return None


def _read_variables(module: str) -> dict[str, Any]:
    """A lazy module stays unloaded."""
    try:
        return object.__getattribute__(sys.modules[module], "__dict__")  # type: ignore[no-any-return]
    except KeyError, AttributeError:
        return {}


@lru_cache(maxsize=1)
def _list_own_modules(module_count: int) -> list[str]:
    """Return them in the order in which their imports finished, so a variable's home comes first; then the script."""
    paths = {name: _read_variables(name).get("__file__") for name in list(sys.modules)}
    own = [name for name, path in paths.items() if isinstance(path, str) and not is_installed(path)]
    others = [name for name in own if name.partition(".")[0] not in ("zlb", "__main__", "__mp_main__")]
    return [*others, "__main__"]


class _Pickler(pickle.Pickler):
    reducer_override = staticmethod(reduce_faithfully)


@cache
def load_value_pickler() -> Any:
    """Return the class that also takes lambdas and the script's classes. Importing cloudpickle takes time."""
    from zlb.private_interfaces import load_cloudpickle

    base: Any = load_cloudpickle().Pickler

    class Pickler(base):  # type: ignore[misc]
        def reducer_override(self, value: object) -> Any:
            reduced = reduce_faithfully(value)
            return super().reducer_override(value) if reduced is NotImplemented else reduced

    return Pickler


def dump_by_name(value: object, **options: Any) -> bytes:
    """Like `pickle.dumps`."""
    _Pickler(file := io.BytesIO(), 5, **options).dump(value)
    return file.getvalue()


def dump_by_value(value: object, **options: Any) -> bytes:
    """Like `cloudpickle.dumps`."""
    load_value_pickler()(file := io.BytesIO(), 5, **options).dump(value)
    return file.getvalue()
