"""Tells whether a call has changed the state that came with its function.

Every call must start from the globals, closure variables and class attributes of its `submit`. Unpickling the function
for each call would ensure that, but takes a hundred times as long as a short call, and seconds if a global holds a
large table. Few calls change this state, so a worker keeps the function and checks it instead:

* A variable was *rebound* if it holds another object. That is cheap to check.
* Mutable data was *modified* if it pickles differently. That takes time in proportion to its size, so large data is
  checked only as often as `CHECK_TIME_SHARE` allows.
"""

import gc
import io
import operator
import pickle
import sys
import time
import zlib
from collections.abc import Callable, Container, Iterable, Iterator
from functools import cached_property, lru_cache, partial
from itertools import repeat
from types import (
    BuiltinFunctionType,
    CellType,
    CodeType,
    FunctionType,
    GetSetDescriptorType,
    MappingProxyType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
    NoneType,
    WrapperDescriptorType,
)
from typing import Any, Protocol
from weakref import WeakKeyDictionary

CALL_CHECK_BYTES_MAX = 2 * 1024
"""Data up to this size is checked before every call, which takes about 10 µs."""
BATCH_CHECK_BYTES_MAX = 2 << 20
"""Data up to this size is checked before every batch of a `map`."""
CHECK_TIME_SHARE = 0.1
"""Further checks may take this part of a worker's time."""
BUFFER_SPEEDUP = 8
"""The content of an array is checked this much faster than other data, so it counts that much less."""

IMMUTABLE = frozenset((NoneType, bool, int, float, complex, str, bytes, range, object))
CachedFunction: type = type(lru_cache(abs))
_CODE = (type, ModuleType, FunctionType, CachedFunction, MemberDescriptorType, GetSetDescriptorType)
_PARTS = {
    partial: operator.attrgetter("func", "args"),
    property: operator.attrgetter("fget", "fset", "fdel"),
    MethodType: operator.attrgetter("__func__", "__self__"),
    BuiltinFunctionType: lambda value: (value.__self__,),
    staticmethod: lambda value: (value.__func__,),
    classmethod: lambda value: (value.__func__,),
    cached_property: lambda value: (value.func,),
    CachedFunction: lambda value: (value.__wrapped__,),
    tuple: iter,
    frozenset: iter,
}
"""Immutable wrappers, and what they hold."""
_WRITING_NAMES = frozenset({"globals", "setattr", "delattr", "exec", "vars", "__dict__", "__globals__"})
_C_METHODS = BuiltinFunctionType, WrapperDescriptorType
_IMMUTABLE_TYPE = 1 << 8
_HEAP_TYPE = 1 << 9
UNDEFINED = object()
read_only_types: set[type] = set()
"""Classes of zlb's own callables that no call modifies. Their instances are not checked."""


class Scope(Protocol):
    """The objects that belong to the function's state. They are given by `id`."""

    @property
    def copies(self) -> Container[int]:
        """Functions and classes that came by value. Other ones belong to imported modules."""

    @property
    def kept(self) -> Container[int]:
        """Objects that belong to the process, and may change."""


class StateSnapshot:
    """The state that can be reached from `roots`."""

    def __init__(self, roots: Iterable[object], scope: Scope) -> None:
        self._copies = scope.copies
        self._kept = scope.kept
        self._namespaces: list[MappingProxyType[str, Any]] = []
        self._names: list[str] = []
        """The variables: one name for each entry of `_namespaces`."""
        self._owners: list[MappingProxyType[str, Any]] = []
        """Namespaces that may gain variables: the attributes of classes and functions."""
        self._cells: list[CellType] = []
        self._data: list[object] = []
        self.may_change = False
        """False if the code assigns no variable and has no mutable data."""
        self._pickler = FingerprintPickler(self._kept)
        self._collect(list(roots))
        self._values, self._counts = self._read_values(), list(map(len, self._owners))
        self._fingerprint = self._pickler.fingerprint(self._data) if self._data else None
        variables = zip(self._names, self._values, strict=False)
        self._empty_dicts: dict[str, object] = {
            name: value for name, value in variables if type(value) is dict and not value
        }
        self._next_check = 0.0
        self.has_skipped_checks = False
        """Whether a call has run since the last check of the data, and another one after it."""

    def is_rebound(self) -> bool:
        values = self._read_values()
        return (
            len(values) != len(self._values)
            or not all(map(operator.is_, values, self._values, strict=False))
            or list(map(len, self._owners)) != self._counts
        )

    def list_filled_variables(self) -> list[str]:
        """Return the variables that were None, and no longer are."""
        variables = zip(self._names, self._values, self._read_values(), strict=False)
        return [name for name, before, now in variables if before is None and now is not None]

    def list_filled_dicts(self) -> list[str]:
        """Return the variables whose dict was empty, as a cache is, and no longer is."""
        return [name for name, value in self._empty_dicts.items() if value and id(value) not in self._kept]

    def is_modified(self, bytes_max: float = float("inf")) -> bool:
        """Data that is larger than `bytes_max` counts as unchanged unless a check is due."""
        if not self._data:
            return False
        began = time.perf_counter()
        if self._pickler.size > bytes_max and began < self._next_check:
            self.has_skipped_checks = True
            return False
        if self._fingerprint is None or self._pickler.fingerprint(self._data) != self._fingerprint:
            return True
        self._next_check = began + (time.perf_counter() - began) / CHECK_TIME_SHARE
        self.has_skipped_checks = False
        return False

    def is_part_of(self, result: object) -> bool:
        """Return whether a result contains some of the mutable data, which a later call could still modify."""
        if not self._data or type(result) in IMMUTABLE or self._pickler.size > BATCH_CHECK_BYTES_MAX:
            return False
        return not self.data_ids.isdisjoint(_list_mutable_ids([result]))

    @cached_property
    def data_ids(self) -> set[int]:
        """Those of all mutable objects in the state."""
        return _list_mutable_ids(self._data)

    def _read_values(self) -> list[object]:
        values = list(map(MappingProxyType.get, self._namespaces, self._names, repeat(UNDEFINED)))
        return values + gc.get_referents(*self._cells) if self._cells else values  # a cell may be empty

    def _collect(self, pending: list[Any]) -> None:
        seen: dict[int, object] = {}
        while pending:
            checked = len(self._data)
            while pending:
                value = pending.pop()
                if not (type(value) in IMMUTABLE or id(value) in seen or id(value) in self._kept):
                    seen[id(value)] = value
                    pending.extend(self._add(value))
            if self._data[checked:]:  # instances lead to classes, and tables to callbacks
                pending = self._pickler.list_code(self._data[checked:])

    def _add(self, value: Any) -> Iterable[object]:
        """Watch an object, and return the objects that it refers to."""
        kind = type(value)
        if kind in _PARTS:
            return (*_PARTS[kind](value), *(value.keywords.values() if kind is partial else ()))  # type: ignore[operator]
        if self._is_copy(value):
            return self._add_function(value) if kind is FunctionType else self._add_class(value)
        if kind in read_only_types:
            return ()
        if not issubclass(kind, _CODE) and kind is not WeakKeyDictionary:  # the cache of `singledispatch`
            self._data.append(value)
            self.may_change = True
        return ()

    def _is_copy(self, value: object) -> bool:
        return id(value) in self._copies

    def _add_function(self, function: FunctionType) -> Iterator[object]:
        names, _, writes = inspect_code(function.__code__)
        self.may_change |= writes
        self._cells += function.__closure__ or ()
        self._owners.append(attributes := MappingProxyType(vars(function)))
        yield from self._add_variables(MappingProxyType(function.__globals__), names)
        yield from self._add_variables(attributes, attributes)
        yield from gc.get_referents(*function.__closure__ or ())
        yield function.__defaults__
        yield from (function.__kwdefaults__ or {}).values()

    def _add_class(self, kind: type) -> Iterator[object]:
        self.may_change = True
        self._owners.append(attributes := vars(kind))
        yield from (type(kind), *kind.__bases__)
        values = self._add_variables(attributes, attributes)
        for name, value in zip(attributes, values, strict=True):
            # The rest is Python's own bookkeeping, such as the fields of a dataclass.
            is_special = name == "_abc_impl" or (name.startswith("_") and name.endswith("_"))
            if not is_special or type(value) in (FunctionType, staticmethod, classmethod):
                yield value

    def _add_variables(self, namespace: MappingProxyType[str, Any], names: Iterable[str]) -> list[object]:
        names = list(names)
        self._namespaces += [namespace] * len(names)
        self._names += names
        return list(map(namespace.get, names))


class FingerprintPickler(pickle.Pickler):
    """A pickler whose output is only compared. Code and the process's own objects are represented by their ids."""

    def __init__(self, kept: Container[int]) -> None:
        if cloudpickle := sys.modules.get("cloudpickle"):
            self.dispatch_table = dict(cloudpickle.Pickler.dispatch_table)
        self._file = io.BytesIO()
        super().__init__(self._file, 5, buffer_callback=self._add_buffer)
        self._kept = kept
        self._code: list[object] = []
        self._checksum = 0
        self._reads_buffers = True
        self.size = 0
        """The size of the latest data, as a measure of the time that it took."""

    def fingerprint(self, data: object) -> tuple[int, int] | None:
        """Return None if the data cannot be pickled."""
        self._code = []
        self._checksum = 0
        self.size = 0
        try:
            self.dump(data)
        except Exception:  # noqa: BLE001 - it counts as modified
            return None
        else:
            self.size += self._file.tell()
            return hash(self._file.getvalue()), self._checksum
        finally:
            self.clear_memo()
            self._file.seek(0)
            self._file.truncate()

    def list_code(self, data: object) -> list[object]:
        """Return the functions and classes that the data refers to."""
        self._reads_buffers = False
        self.fingerprint(data)
        self._reads_buffers = True
        return self._code

    def reducer_override(self, value: object) -> Any:
        if issubclass(type(value), _CODE) and value is not int:
            self._code.append(value)
        elif id(value) not in self._kept:
            return NotImplemented
        return int, (id(value),)

    def _add_buffer(self, buffer: pickle.PickleBuffer) -> None:
        view = buffer.raw()
        if self._reads_buffers and not view.readonly:
            self._checksum = zlib.crc32(view, self._checksum)
            self.size += len(view) // BUFFER_SPEEDUP


def take_fingerprint(value: object) -> object:
    """Return something that changes when the value is modified, or None if it cannot be pickled."""
    return FingerprintPickler(()).fingerprint(value)


def cache_by_type(test: Callable[[type], bool]) -> Callable[[type], bool]:
    return lru_cache(maxsize=1024)(test)


def is_written_in_python(kind: type) -> bool:
    attributes = vars(kind)
    has_c_methods = any(type(attributes.get(name)) in _C_METHODS for name in ("__new__", "__init__"))
    return kind.__flags__ & (_HEAP_TYPE | _IMMUTABLE_TYPE) == _HEAP_TYPE and not has_c_methods


def _list_mutable_ids(objects: list[Any]) -> set[int]:
    found: set[int] = set()
    while objects := [
        value
        for value in objects
        if type(value) not in IMMUTABLE and not issubclass(type(value), _CODE) and id(value) not in found
    ]:
        found.update(map(id, objects))
        objects = gc.get_referents(*objects)
    return found


@lru_cache(maxsize=1024)
def inspect_code(code: CodeType) -> tuple[frozenset[str], frozenset[str], bool]:
    """Return the globals that code uses, those that it assigns, and whether it may assign any lasting variable."""
    import dis

    used = set()
    assigned = set()
    writes = not _WRITING_NAMES.isdisjoint(code.co_names)
    for step in dis.get_instructions(code):
        action, _, target = step.opname.partition("_")
        if target == "GLOBAL":
            used.add(step.argval)
        if action in ("STORE", "DELETE"):
            if target == "GLOBAL":
                assigned.add(step.argval)
            writes |= target in ("GLOBAL", "ATTR") or (target == "DEREF" and step.argval in code.co_freevars)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            inner = inspect_code(constant)
            used = used | inner[0]
            assigned = assigned | inner[1]
            writes = writes or inner[2]
    return frozenset(used), frozenset(assigned), writes
