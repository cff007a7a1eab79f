"""Digests of values that are equal in every process that has built the value in the same way.

Hashing the pickle would not do. It differs with the hash seed, with which equal objects happen to be identical, and
with addresses and padding. So values are walked instead. Subclasses say what code counts as: `module_digests.py`
compares processes, and `submitter/digests.py` compares runs. Checkpoints hold these digests, so they must not change.
"""

import copyreg
import io
import marshal
import pickle
from abc import ABC, abstractmethod
from collections import OrderedDict
from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, ValuesView
from enum import Enum
from functools import cached_property, partial
from hashlib import sha256
from pathlib import PurePath
from types import CodeType, FunctionType, MappingProxyType, ModuleType, NoneType
from typing import Any

from zlb.calls.program.common.library_values import is_stateless, take_library_value_apart

KEY_BYTES = 24
"""Also, encodings up to this length are not hashed."""
LONG_LIST = 64
_WRAPPER_OPTIONS = ("targetoptions", "otypes", "excluded")
"""Of numba's dispatchers and `numpy.vectorize`. Their other attributes are caches and machinery."""
_NUMBERS = frozenset((NoneType, bool, int, float, complex))
SCALARS = _NUMBERS | {str, bytes}


def shorten(encoded: bytes) -> bytes:
    return encoded if len(encoded) <= KEY_BYTES else b"#" + sha256(encoded).digest()[:KEY_BYTES]


def is_of_scalar(encoded: bytes) -> bool:
    """Scalars are shortened. Any other value is encoded by `join`, whose digests are longer."""
    return len(encoded) <= KEY_BYTES + 1


def join(tag: str, parts: Iterable[bytes]) -> bytes:
    digest = sha256(f"{tag}:".encode(errors="backslashreplace"))
    for part in parts:
        digest.update(b"%d:%b" % (len(part), part))
    return digest.digest()


class ValueEncoder(ABC):
    def __init__(self) -> None:
        self.order = sha256()
        """Of the keys of dicts, which does not count otherwise: a dict made from a set has a random order."""
        self.opaque: list[str] = []
        """The types of the objects whose state could not be read. They count only by their type."""
        self._depths: dict[int, int] = {}
        """The objects that are being encoded, for cycles."""
        self._done: dict[int, tuple[object, bytes]] = {}

    def encode(self, value: Any) -> bytes:
        kind = type(value)
        if kind in SCALARS:
            if kind is str:
                value = self._see_text(value)
            data = value if kind is bytes else (hex(value) if kind is int else ascii(value)).encode()
            return shorten(b"%b:%b" % (kind.__name__.encode(), data))
        if (done := self._done.get(id(value))) is not None:
            return done[1]
        if (depth := self._depths.get(id(value))) is not None:
            return b"up:%d" % (len(self._depths) - depth)
        self._depths[id(value)] = len(self._depths)
        try:
            encoded = self._encode_object(value)
        finally:
            del self._depths[id(value)]
        self._done[id(value)] = value, encoded  # holding it keeps its id from being used again
        return encoded

    @abstractmethod
    def _see_text(self, text: str) -> str:
        """Return what a string or path counts as."""

    @abstractmethod
    def _encode_code(self, value: FunctionType | type | ModuleType | CodeType) -> bytes: ...

    def _encode_all(self, tag: str, values: Iterable[object]) -> bytes:
        return join(tag, map(self.encode, values))

    def _encode_object(self, value: Any) -> bytes:
        kind = type(value)  # `isinstance` would evaluate lazy proxies
        if kind is tuple or kind is list:
            return self._encode_sequence(value)
        if kind is dict or kind is MappingProxyType:
            pairs = [(self.encode(key), self.encode(item)) for key, item in value.items()]
            self.order.update(b"".join(key for key, _ in pairs))
            return join("dict", (part for pair in sorted(pairs) for part in pair))
        if issubclass(kind, set | frozenset):
            extra = kind, getattr(value, "__dict__", None)
            return join("set", [self.encode(extra), *sorted(map(self.encode, value))])
        if issubclass(kind, FunctionType | type | ModuleType | CodeType):
            return self._encode_code(value)
        if kind in (bytearray, memoryview, pickle.PickleBuffer):
            view = memoryview(value)
            return join(kind.__name__, [sha256(view if view.c_contiguous else view.tobytes()).digest()])
        return self._encode_all("object", self._take_apart(value))

    def _encode_sequence(self, values: tuple[Any, ...] | list[Any]) -> bytes:
        if len(values) >= LONG_LIST and _NUMBERS.issuperset(map(type, values)):
            return join("numbers", [marshal.dumps(values, 2)])  # later versions note shared objects
        return self._encode_all(type(values).__name__, values)

    def _take_apart(self, value: Any) -> Iterable[object]:
        """Return what an instance consists of: mostly what pickle would store."""
        kind = type(value)
        if issubclass(kind, PurePath):
            return "path", str(value)
        if issubclass(kind, KeysView | ValuesView | ItemsView):
            return kind, list(value)
        if is_stateless(kind):
            return [kind]
        if (parts := take_library_value_apart(value) or take_descriptor_apart(value)) is not None:
            return parts
        if self._is_wrapper(value) and kind is not partial:
            options = {name: getattr(value, name, None) for name in _WRAPPER_OPTIONS}
            is_fixed = getattr(value, "_can_compile", True) is False  # numba with given signatures
            return kind, value.__wrapped__, options, str(value.signatures) if is_fixed else None
        try:
            return self._reduce(value)
        except Exception:  # noqa: BLE001 - a connection, for example
            if issubclass(kind, io.IOBase):
                return self._take_file_apart(value)
            self.opaque.append(kind.__name__)
            return [kind]

    def _take_file_apart(self, file: Any) -> Iterable[object]:
        name = getattr(file, "name", None)
        return type(file), name if isinstance(name, str) else None

    def _is_wrapper(self, value: Any) -> bool:
        """Recognise `functools.cache`, numba's dispatchers and the like."""
        return "__wrapped__" in getattr(value, "__dict__", ()) and not self._is_own(type(value).__module__)

    @abstractmethod
    def _is_own(self, module: str) -> bool:
        """Return whether a module is part of the program."""

    def _reduce(self, value: Any) -> Iterable[object]:
        reducer: Callable[[Any], Any] | None = copyreg.dispatch_table.get(type(value))
        reduced = reducer(value) if reducer else value.__reduce_ex__(5)
        if isinstance(reduced, str):
            return getattr(value, "__module__", None), reduced
        parts = [list(part) if isinstance(part, Iterator) else part for part in reduced]
        if isinstance(value, dict) and not isinstance(value, OrderedDict) and len(parts) > 4:
            parts[4] = dict(parts[4] or ())
        return parts


def take_descriptor_apart(value: Any) -> Iterable[object] | None:
    """Return the parts of the class members that pickle refuses, or would only name."""
    kind = type(value)
    if issubclass(kind, Enum):
        return kind, value.name, value.value
    if issubclass(kind, property):
        return value.fget, value.fset, value.fdel
    if issubclass(kind, cached_property):
        return [value.func]
    if issubclass(kind, staticmethod | classmethod):
        return kind, value.__wrapped__, None
    return None


def describe_constant(constant: object, digest: Callable[[CodeType], bytes]) -> object:
    if isinstance(constant, CodeType):
        return "code", digest(constant)
    if isinstance(constant, frozenset):  # of `x in {"a", "b"}`
        return "set", sorted(ascii(describe_constant(item, digest)) for item in constant)
    if isinstance(constant, tuple):
        return [describe_constant(item, digest) for item in constant]
    return ("int", hex(constant)) if type(constant) is int else constant
