"""Digests of arguments and functions that are equal in every run of an unchanged program.

Hashing the pickle would not do. It differs with the hash seed, with line numbers, and with which equal objects happen
to be identical; and it only names the functions of the program's own modules, whose code may have changed. So values
are walked instead. The program's own functions and classes count by their code and by the globals that they use.
Installed libraries count by name.
"""

from __future__ import annotations

import builtins
import copyreg
import pickle
import sys
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import suppress
from enum import Enum
from functools import cached_property
from hashlib import sha256
from types import CodeType, FunctionType, MappingProxyType, ModuleType, NoneType
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from zlb.calls.input_files import File, FileSnapshot
from zlb.calls.packing.process_state import reduce_singleton
from zlb.calls.program.own_code import digest_code, digest_sources, is_own, list_imports, list_names
from zlb.calls.shared import Shared

KEY_BYTES = 24
"""Also, encodings up to this length are not hashed."""
ORDER_BYTES = 8
FUNCTION = "the function"
_SCALARS = frozenset((NoneType, bool, int, float, complex, str, bytes))
_REFLECTION = frozenset(("globals", "eval", "exec"))
"""With these, or with `sys.modules`, a function may use any part of its module without naming it."""
_GENERATED = frozenset(("_abc_impl", "_value2member_map_", "_is_protocol"))
"""Class attributes that Python fills in as the class is used."""

Cache = WeakKeyDictionary[Any, tuple[bytes, list[File]]]
"""The digests and files of classes and `put` handles, which would otherwise be walked again for each row."""


class RowDigest(NamedTuple):
    """Of the arguments of one call."""

    values: bytes
    order: bytes = b""
    """See `ValueWalk.order`."""
    files: tuple[tuple[File, FileSnapshot], ...] = ()

    @property
    def key(self) -> bytes:
        """Of the values, and of the contents of the files among them."""
        if not self.files:
            return self.values
        return sha256(self.values + digest_files(self.files)).digest()[:KEY_BYTES]

    def after(self, outputs: Collection[str]) -> RowDigest:
        """Return what the next run will see, if the call has changed its input or written into an input directory."""
        return self._replace(files=tuple((file, file.renew(old, outputs)) for file, old in self.files))


def digest_files(files: Iterable[tuple[File, FileSnapshot]]) -> bytes:
    return b"".join(sorted({snapshot.digest for _, snapshot in files}))


def digest_row(row: Sequence[object], cache: Cache, salt: bytes = b"") -> RowDigest:
    if _SCALARS.issuperset(map(type, row)):
        try:
            return RowDigest(sha256(salt + ascii(row).encode()).digest()[:KEY_BYTES])
        except ValueError:  # an integer with too many digits
            pass
    walk = ValueWalk(cache)
    values = sha256(salt + b"#" + walk.digest_whole(row)).digest()[:KEY_BYTES]
    return RowDigest(values, walk.order.digest()[:ORDER_BYTES], tuple(walk.files))


def _shorten(encoded: bytes) -> bytes:
    return encoded if len(encoded) <= KEY_BYTES else b"#" + sha256(encoded).digest()[:KEY_BYTES]


def _join(tag: str, parts: Iterable[bytes]) -> bytes:
    digest = sha256(f"{tag}:".encode(errors="backslashreplace"))
    for part in parts:
        digest.update(b"%d:%b" % (len(part), part))
    return digest.digest()


class ValueWalk:
    """Encodes values. The globals that their code uses are collected in `parts`, so that a change can be named."""

    def __init__(self, cache: Cache | None = None) -> None:
        self.parts: dict[str, bytes] = {}
        self.files: list[tuple[File, FileSnapshot]] = []
        self.classes: dict[str, type | None] = {}
        """The program's classes by name; None if several have that name."""
        self.order = sha256()
        """Of the keys of dicts, which does not count otherwise: a dict made from a set has a random order."""
        self._cache = cache
        self._pending: dict[str, object] = {}
        self._depths: dict[int, int] = {}
        """The objects that are being encoded, for cycles."""
        self._done: dict[int, tuple[object, bytes]] = {}

    def add(self, name: str, value: object) -> None:
        """Encode a value as the part `name`, and all that it uses."""
        self._pending[name] = value
        while self._pending:
            name, value = self._pending.popitem()
            self.parts[name] = b""  # a function may refer to itself
            self.parts[name] = _shorten(self._encode(value))

    def digest_whole(self, value: object) -> bytes:
        self.add("", value)
        return _join("parts", sorted(name.encode() + digest for name, digest in self.parts.items()))

    def _encode(self, value: Any) -> bytes:
        kind = type(value)
        if kind in _SCALARS:
            data = value if kind is bytes else (hex(value) if kind is int else ascii(value)).encode()
            return _shorten(b"%b:%b" % (kind.__name__.encode(), data))
        if (done := self._done.get(id(value))) is not None:
            return done[1]
        if (depth := self._depths.get(id(value))) is not None:
            return b"up:%d" % (len(self._depths) - depth)
        self._depths[id(value)] = len(self._depths)
        encoded = self._encode_object(value)
        del self._depths[id(value)]
        self._done[id(value)] = value, encoded  # holding it keeps its id from being used again
        return encoded

    def _encode_all(self, tag: str, values: Iterable[object]) -> bytes:
        return _join(tag, map(self._encode, values))

    def _encode_object(self, value: Any) -> bytes:
        kind = type(value)
        if kind is tuple or kind is list:
            return self._encode_all(kind.__name__, value)
        if kind is dict or kind is MappingProxyType:
            return self._encode_items(value.items())
        if isinstance(value, set | frozenset):
            extra = kind, getattr(value, "__dict__", None)
            return _join("set", [self._encode(extra), *sorted(map(self._encode, value))])
        if kind is FunctionType:
            return self._encode_function(value)
        if kind is Shared or isinstance(value, type):
            return self._encode_lasting(value)
        if isinstance(value, ModuleType):
            self._add_module(value.__name__, ())
            return self._encode_all("module", [value.__name__])
        if kind is File:
            self.files.append((value, value.snapshot()))
            return self._encode_all("file", [value.name])
        if isinstance(value, Future):
            return self._encode(value.result())
        if kind in (bytearray, memoryview, pickle.PickleBuffer):
            return _digest_buffer(kind.__name__, value)
        if kind is CodeType:
            return digest_code(value)
        return self._encode_all("object", self._take_apart(value))

    def _encode_items(self, items: Iterable[tuple[object, object]]) -> bytes:
        pairs = [(self._encode(key), self._encode(item)) for key, item in items]
        self.order.update(b"".join(key for key, _ in pairs))
        return _join("dict", (part for pair in sorted(pairs) for part in pair))

    def _take_apart(self, value: Any) -> Iterable[object]:
        """Return what an instance consists of: mostly what pickle would store."""
        kind, numpy = type(value), sys.modules.get("numpy")
        if numpy and kind in (numpy.ndarray, numpy.memmap):  # pickle's form depends on the memory layout
            data = value.tolist() if value.dtype.hasobject else value.ravel().view(numpy.uint8).data
            return value.dtype, value.shape, data
        if isinstance(value, Enum):
            return kind, value.name, value.value
        if isinstance(value, property):
            return value.fget, value.fset, value.fdel
        if isinstance(value, cached_property):
            return [value.func]
        if _is_wrapper(value):  # `functools.cache`, numba's dispatchers, static and class methods
            return kind, value.__wrapped__, getattr(value, "targetoptions", None)
        try:
            reduced = reduce_singleton(value)
            if reduced is NotImplemented:
                reducer: Callable[[Any], Any] | None = copyreg.dispatch_table.get(kind)
                reduced = reducer(value) if reducer else value.__reduce_ex__(5)
        except Exception:  # noqa: BLE001 - a lock or a connection in a module, of which each worker has its own
            return [kind]
        if isinstance(reduced, str):
            return getattr(value, "__module__", None), reduced
        parts = [list(part) if isinstance(part, Iterator) else part for part in reduced]
        if isinstance(value, dict) and not isinstance(value, OrderedDict) and len(parts) > 4:
            parts[4] = dict(parts[4] or ())
        return parts

    def _encode_lasting(self, value: Any) -> bytes:
        if self._cache is None:
            return self._encode(value.load()) if type(value) is Shared else self._encode_class(value)
        if (known := self._cache.get(value)) is None:
            digest = (walk := ValueWalk()).digest_whole(value)
            known = self._cache[value] = digest, [file for file, _ in walk.files]
        digest, files = known
        self.files += [(file, file.snapshot()) for file in files]
        return digest

    def _encode_class(self, kind: type) -> bytes:
        name = f"{kind.__module__}.{kind.__qualname__}"
        if not is_own(kind.__module__) and kind.__module__ not in ("types", "abc"):  # made by `type()` there
            return _join(name, ())
        self.classes[name] = kind if self.classes.get(name, kind) is kind else None
        attributes = {key: value for key, value in vars(kind).items() if _is_behaviour(key, value)}
        return self._encode_all(name, (type(kind), kind.__bases__, attributes))

    def _encode_function(self, function: FunctionType) -> bytes:
        code, variables = function.__code__, function.__globals__
        module = variables.get("__name__") or "__main__"
        if is_own(module):
            names, attributes = list_names(code)
            for name in names:
                if name in variables or name in vars(builtins):
                    self._add_variable(module, name, variables.get(name, "a built-in"), attributes)
            if "modules" in attributes or not _REFLECTION.isdisjoint(names):
                self._add_module(module, ())
            for imported in list_imports(code, variables.get("__package__")):
                self._add_module(imported, attributes)
        elif getattr(sys.modules.get(module), function.__qualname__, None) is function:
            return _join(f"{module}.{function.__qualname__}", ())
        # A library's function gets here if it was made for the program, as a decorator's wrapper is.
        cells = []
        for cell in function.__closure__ or ():
            with suppress(ValueError):  # not assigned yet
                cells.append(cell.cell_contents)
                if isinstance(cells[-1], ModuleType):
                    self._add_module(cells[-1].__name__, list_names(code)[1])
        body = code if is_own(module) else (module, code.co_qualname)
        return self._encode_all(
            "function", (body, function.__defaults__, function.__kwdefaults__, cells, vars(function))
        )

    def _add_variable(self, module: str, name: str, value: object, attributes: Sequence[str]) -> None:
        part = name if module == "__main__" else f"{module}.{name}"
        if part not in self.parts and name != "__file__":  # a script may be moved, or started by another path
            self._pending[part] = value
        if isinstance(value, ModuleType):
            self._add_module(value.__name__, attributes)

    def _add_module(self, name: str, attributes: Sequence[str]) -> None:
        """Code may reach any part of a module that it holds, so all its source counts, and the values that it names."""
        if name == "sys" and "argv" in attributes:  # workers get ours, unlike the other state of libraries
            self._add_variable(name, "argv", sys.argv[1:], ())
        if not is_own(name):
            return
        if name != "__main__" and f"the module {name}" not in self.parts:
            self.parts |= {f"the module {key}": digest for key, digest in digest_sources(name).items()}
        variables = getattr(sys.modules.get(name), "__dict__", {})
        for attribute in attributes:
            if attribute in variables:
                rest = [other for other in attributes if other != attribute]
                self._add_variable(name, attribute, variables[attribute], rest)


def _digest_buffer(tag: str, value: Any) -> bytes:
    view = memoryview(value)
    return _join(tag, [sha256(view if view.c_contiguous else view.tobytes()).digest()])


def _is_wrapper(value: Any) -> bool:
    if isinstance(value, staticmethod | classmethod):
        return True
    return "__wrapped__" in getattr(value, "__dict__", ()) and not is_own(type(value).__module__)


def _is_behaviour(name: str, value: object) -> bool:
    """Return whether a class attribute can affect a result. Other special ones hold line numbers, caches and ids."""
    if name.startswith("__") and name.endswith("__"):
        return isinstance(value, FunctionType | staticmethod | classmethod) or name.endswith("_fields__")
    return name not in _GENERATED
