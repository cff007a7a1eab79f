"""Pickles references to a library's per-process state, so that a worker uses its own objects.

`random.random()` looks the generator up in the worker. After `from random import random`, however, the name holds a
method of the submitter's generator, and pickle would give every worker a copy that draws the same numbers. Likewise,
`from os import environ` would send the submitter's secrets along. Two rules prevent this for any installed library:

* A *singleton* travels by reference wherever it occurs, also inside arguments. Singletons are objects whose methods a
  library exports as functions, the environment, and the standard streams.
* Any other public object of a library travels by reference if a function's variable holds it. As an argument it is
  data, and keeps its value.

The pickles need nothing of zlb to load, so they work on peers of any release.
"""

import copyreg
import os
import pickle
import sys
import threading
from collections.abc import Callable
from enum import Enum
from numbers import Number
from pkgutil import resolve_name
from types import BuiltinMethodType, CellType, FunctionType, MethodType, ModuleType
from typing import Any

from zlb.calls.exchange.installed import is_installed
from zlb.calls.exchange.pickling import CallOnLoad

_STATELESS = (type, ModuleType, FunctionType, Number, Enum, str, bytes, tuple, frozenset, type(None))
_USUAL_STATELESS = frozenset(map(id, (int, *_STATELESS)))
"""Exact types, which save most variables the slower tests. By id, because a metaclass may define `__hash__`."""
_METHODS = (MethodType, BuiltinMethodType)
_PROGRAM_DATA = frozenset({"sys:argv", "sys:orig_argv", "sys:last_value", "sys:last_exc"})
"""These describe the program, not the process."""


class _LibraryIndex:
    """Where installed modules keep their objects, as `module:attribute` by `id`. It keeps no object alive."""

    def __init__(self) -> None:
        self.public: dict[int, str] = {}
        self.singletons = {
            id(getattr(os, name)): f"os:{name}" for name in ("environ", "environb") if hasattr(os, name)
        }
        self.reducers: dict[type, Callable[[Any], Any]] = {}
        self._singleton_types: set[type] = {type(os.environ)}
        self._scanned: set[str] = set()
        self._counts = 0, 0
        self._lock = threading.RLock()

    def update(self) -> None:
        counts = len(sys.modules), len(copyreg.dispatch_table)
        if counts == self._counts:
            return
        with self._lock:
            names = list(sys.modules)
            self._scanned = self._scanned.intersection(names) | {"__mp_main__", "builtins"}
            # Modules are listed as their imports finish, so an object's home precedes those that import it.
            for name in names:
                if name not in self._scanned and (variables := _read_library(name)):
                    self._scanned.add(name)
                    self._scan(name, variables.copy())
            self.reducers = dict.fromkeys(self._singleton_types, _reduce_instance) | copyreg.dispatch_table
            self._counts = counts

    def _scan(self, module: str, variables: dict[str, Any]) -> None:
        for name, value in variables.items():
            if id(type(value)) in _USUAL_STATELESS or name.startswith("_") or not _has_state(value):
                continue
            path = f"{module}:{name}"
            if path in _PROGRAM_DATA:
                continue
            if _look_up(self.public, value) is None:
                self.public[id(value)] = path
            if issubclass(type(value), _METHODS) and _is_exported_method(module, name, value):
                self.singletons.setdefault(id(value.__self__), f"{path}.__self__")
                self._singleton_types.add(type(value.__self__))


_index = _LibraryIndex()


def list_reducers() -> dict[type, Callable[[Any], Any]]:
    """Return the `dispatch_table` with which a plain pickler refers to singletons, at no cost for other types."""
    _index.update()
    return _index.reducers


def reduce_singleton(value: object) -> Any:
    """Return a reference as `reducer_override` does, or `NotImplemented` if the value is not a singleton."""
    _index.update()
    if path := _look_up(_index.singletons, value):
        return resolve_name, (path,)
    for name in ("stdin", "stdout", "stderr"):  # not indexed, because programs replace them
        stream = getattr(sys, name)
        if value is stream:
            return resolve_name, (f"sys:{name}",)
        if value is getattr(stream, "buffer", stream):
            return resolve_name, (f"sys:{name}.buffer",)
    return NotImplemented


def refer_to_libraries(function: FunctionType, slots: dict[str, Any]) -> None:
    """Replace library objects by references in `slots`, the state that cloudpickle collected for a function."""
    _index.update()
    for key in ("__globals__", "__kwdefaults__"):
        if slots[key]:
            slots[key] = {name: refer(value, name) for name, value in slots[key].items()}
    if slots["__defaults__"]:
        slots["__defaults__"] = tuple(map(refer, slots["__defaults__"]))
    if slots["__closure__"]:
        slots["__closure__"] = tuple(
            map(_refer_cell, slots["__closure__"], function.__code__.co_freevars, strict=True)
        )


def _refer_cell(cell: CellType, variable: str) -> CellType:
    try:
        value = cell.cell_contents
    except ValueError:  # not assigned yet
        return cell
    reference = refer(value, variable)
    return cell if reference is value else CellType(reference)


def refer(value: Any, variable: str = "") -> object:
    """Return what to pickle for a variable: a reference, or the value itself."""
    owner = value.__self__ if issubclass(type(value), _METHODS) else value
    if reduce_singleton(owner) is not NotImplemented:
        return value
    path = _look_up(_index.public, value)
    if path is None:
        if owner is not value and (reference := refer(owner)) is not owner:
            return CallOnLoad(getattr, reference, value.__name__)
        return value
    module, _, attribute = path.partition(":")
    if _read_library(type(owner).__module__) is None:  # the program put its own object there
        return value
    if _package(module) in sys.stdlib_module_names:
        return CallOnLoad(resolve_name, path)
    if type(value) in (dict, list, set) and variable != attribute:  # likely `library.options = MY_OPTIONS`
        return value
    try:
        copy = pickle.dumps(value, 5)
    except Exception:  # noqa: BLE001 - a lock, say: only the worker's own object will do
        return CallOnLoad(resolve_name, path)
    return CallOnLoad(_make_resolver(), path, type(value).__name__, copy)


def is_library_object(value: Any) -> bool:
    """Return whether a variable that holds this value would travel as a reference."""
    owner = value.__self__ if issubclass(type(value), _METHODS) else value
    return reduce_singleton(owner) is not NotImplemented or refer(value) is not value


def _make_resolver() -> Callable[[str, str, bytes], object]:
    def resolve(path: str, type_name: str, copy: bytes) -> object:  # nested, so that it is pickled by value
        """Use the copy if the library is missing, or has the object only after the program has set it up."""
        try:
            own = resolve_name(path)
        except ImportError, AttributeError:
            return pickle.loads(copy)
        return own if type(own).__name__ == type_name else pickle.loads(copy)

    return resolve


def _reduce_instance(value: object) -> Any:
    reference = reduce_singleton(value)
    return value.__reduce_ex__(5) if reference is NotImplemented else reference


def _look_up(paths: dict[int, str], value: object) -> str | None:
    """Return the path of a value, unless the attribute has been reassigned since it was indexed."""
    if (path := paths.get(id(value))) is None:
        return None
    module, _, attributes = path.partition(":")
    found: object = sys.modules.get(module)
    for attribute in attributes.split("."):
        found = getattr(found, attribute, None)
    return path if found is value else None


def _read_library(name: str) -> dict[str, Any] | None:
    """Return the variables of an imported module if it is installed. A lazily loaded module stays unloaded."""
    module = sys.modules.get(name)
    if name == "__main__" or not issubclass(type(module), ModuleType):
        return None
    variables: dict[str, Any] = object.__getattribute__(module, "__dict__")
    origin = getattr(variables.get("__spec__"), "origin", None)
    if not origin:
        return None
    is_library = origin in ("built-in", "frozen") or is_installed(origin)
    return variables if is_library else None


def _has_state(value: Any) -> bool:
    # `isinstance` would evaluate lazy proxies.
    owner = value.__self__ if issubclass(type(value), _METHODS) else value
    return not issubclass(type(owner), _STATELESS)


def _is_exported_method(module: str, name: str, method: Any) -> bool:
    """Tell `random = _instance.random` from a callback that the program has registered."""
    kind = type(method.__self__)
    if kind.__module__ == "builtins" or kind in copyreg.dispatch_table or not _read_library(kind.__module__):
        return False
    return _package(kind.__module__) == _package(module) or name == getattr(method, "__name__", None)


def _package(module: str) -> str:
    return module.partition(".")[0]
