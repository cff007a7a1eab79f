"""Digests the variables that a kernel can reach, without running any code of the user's.

The digests are equal on all machines and in all versions of Python. So code counts by its name, as do the objects of
libraries, except for numbers, containers, arrays and hashes.
"""

import re
import sys
from array import array
from collections import deque
from collections.abc import Callable, Collection, Generator, Iterable, Mapping
from hashlib import sha256
from numbers import Number
from types import FunctionType, MemberDescriptorType, MethodType, ModuleType, NoneType
from typing import Any

from zlb.kernels.functions.references import list_code, read_closure, unwrap_method
from zlb.kernels.functions.user_function import UserFunction

NUMBERS = frozenset((NoneType, bool, int, float))
HASH_MODULES = ("_hashlib", "_blake2", "_md5", "_sha1", "_sha2", "_sha256", "_sha3", "_sha512", "hmac")
Parts = Generator[object, bytes, list[bytes]]
"""Yields the members of a value that are new, gets their digests, and returns the parts of the value's own digest."""


class VariableDigests:
    """One walk from a kernel, through the modules for which `is_own` holds.

    `ignored` are names of variables, attributes and keys that do not count. Paths count without the `folder`.
    """

    def __init__(
        self, is_own: Callable[[str], bool], ignored: Collection[str] = (), folder: str = ""
    ) -> None:
        self._is_own, self._ignored, self._folder = accept_any_module(is_own), ignored, folder
        self.anonymous: list[object] = []
        """The user's objects that it has met, and that are written with their address."""
        self.cached_functions: list[object] = []
        """The user's functions with a `functools.cache` that it has met. Their entries are in no digest."""
        self._names: set[str] = set()
        """The globals and attributes that the code so far names."""
        self._namespaces: dict[int, Mapping[str, Any]] = {}
        self._digests: dict[int, tuple[object, bytes]] = {}
        """By id. Holding a value keeps its id in use."""

    def skip(self, values: Iterable[object]) -> None:
        self._digests |= {id(value): (value, b"skipped") for value in values}

    def collect(self, kernel: object) -> dict[str, bytes]:
        """Return a digest for each global, and one for all that the kernel holds itself."""
        found = {"the kernel": self.digest(kernel)}
        done: set[tuple[int, str]] = set()
        while waiting := sorted(self._list_variables() - done):
            for key, name in waiting:
                variables = self._namespaces[key]
                module = variables.get("__name__")
                label = name if module == "__main__" else f"{module}.{name}"
                found[label] = self.digest(variables.get(name))
            done.update(waiting)
        return found

    def digest(self, value: Any) -> bytes:
        """The walk has its own stack, because a graph of objects may be deeper than Python's."""
        found = self._look_up(value)
        stack = [] if found is not None else [self._enter(value)]
        while stack:
            owner, steps = stack[-1]
            try:
                member = steps.send(found)  # type: ignore[arg-type]  # None starts a generator
            except StopIteration as end:
                stack.pop()
                found = sha256(b",".join(end.value)).digest()
                self._digests[id(owner)] = owner, found
            else:
                found = None
                stack.append(self._enter(member))
        assert found is not None
        return found

    def _look_up(self, value: Any) -> bytes | None:
        """Return the digest of a scalar, or of a value that was entered before."""
        kind = type(value)
        if kind is int:
            return hex(value).encode()
        if kind in NUMBERS:
            return repr(value).encode()
        if kind is str:
            return ascii(value.replace(self._folder, "") if self._folder else value).encode()
        known = self._digests.get(id(value))
        return None if known is None else known[1]

    def _enter(self, value: object) -> tuple[object, Parts]:
        self._digests[id(value)] = value, b"itself"
        return value, self._take_apart(value)

    def _list_variables(self) -> set[tuple[int, str]]:
        names = {name for name in self._names if name not in self._ignored and not name.startswith("__")}
        return {
            (key, name) for key, variables in self._namespaces.items() for name in names if name in variables
        }

    def _take_apart(self, value: Any) -> Parts:
        kind: Any = type(value)
        if issubclass(kind, UserFunction):
            return (yield from self._digest_all([value.function]))
        if kind is FunctionType:
            return (yield from self._take_function_apart(value))
        if kind is MethodType:
            return (yield from self._digest_all([value.__func__, value.__self__]))
        if issubclass(kind, ModuleType):
            if self._is_own(value.__name__):
                self._namespaces[id(vars(value))] = vars(value)
            return [b"module"]
        if issubclass(kind, type):
            return (yield from self._take_class_apart(value))
        parts = yield from self._take_data_apart(value)
        if self._is_own(kind.__module__) and kind.__repr__ is object.__repr__:
            self.anonymous.append(value)
        if self._is_own(kind.__module__) or kind.__name__ in ("SimpleNamespace", "Namespace"):
            parts += yield from self._digest_all([kind])
            parts += yield from self._digest_entries(read_attributes(value))
        return parts

    def _take_function_apart(self, function: FunctionType) -> Parts:
        if not self._is_own(str(function.__globals__.get("__name__"))):
            return (yield from self._digest_all([vars(function).get("__wrapped__")]))
        self._namespaces[id(function.__globals__)] = function.__globals__
        if "__create_fn__" in function.__code__.co_qualname:
            return []  # a method of a dataclass, which each version of Python writes differently
        self._names.update(name for code in list_code(function.__code__) for name in code.co_names)
        defaults = yield from self._digest_all(
            [function.__name__, function.__defaults__, function.__kwdefaults__]
        )
        return defaults + (yield from self._digest_entries(read_closure(function) | vars(function)))

    def _take_class_apart(self, kind: type) -> Parts:
        parts = [kind.__name__.encode()]
        for base in kind.__mro__:
            if not self._is_own(base.__module__):
                continue
            for name, member in list(vars(base).items()):
                digests = yield from self._digest_all(unwrap_method(member))
                is_generated = name.startswith("_") and name.endswith("_")
                if not is_generated and name not in self._ignored:
                    parts += [name.encode(), *digests]
        return parts

    def _take_data_apart(self, value: Any) -> Parts:
        kind = type(value)
        if issubclass(kind, dict):
            return [b"dict", *(yield from self._digest_entries(dict(dict.items(value))))]
        for base in set, frozenset:
            if issubclass(kind, base):
                return [b"set", *sorted((yield from self._digest_all(base.__iter__(value))))]
        for sequence in list, tuple, deque:
            if issubclass(kind, sequence):
                return [sequence.__name__.encode(), *(yield from self._digest_all(sequence.__iter__(value)))]
        if kind in (bytes, bytearray, array, memoryview):
            return [kind.__name__.encode(), _digest_memory(memoryview(value))]
        if issubclass(kind, getattr(sys.modules.get("numpy"), "ndarray", ())):
            return (yield from self._take_array_apart(value))
        if self._is_own(kind.__module__):
            return []
        if kind.__module__ in HASH_MODULES and not kind.__name__.lower().startswith(("shake", "hashxof")):
            return [value.digest()]
        if kind is re.Pattern:
            return (yield from self._digest_all([value.pattern, value.flags]))
        if issubclass(kind, Number | range) or kind.__module__ == "datetime":
            return [str(value).encode()]
        if kind.__module__ == "functools":
            if hasattr(kind, "cache_info") and self._is_own(value.__module__):
                self.cached_functions.append(value)
            return (
                yield from self._digest_all(
                    getattr(value, name, None) for name in ("__wrapped__", "func", "args", "keywords")
                )
            )
        if str(kind.__module__).startswith("numba."):
            return (yield from self._digest_all([getattr(value, "py_func", None)]))
        return []

    def _take_array_apart(self, values: Any) -> Parts:
        layout = f"{values.dtype.str}{values.shape}".encode()
        # A memmap may be larger than the memory.
        if type(values).__name__ == "memmap" and not values.flags.writeable:
            return [layout]
        if values.dtype.hasobject:
            return [layout, *(yield from self._digest_all([values.tolist()]))]
        numpy = sys.modules["numpy"]
        return [layout, _digest_memory(numpy.ascontiguousarray(values).reshape(-1).view("u1").data)]

    def _digest_all(self, values: Iterable[object]) -> Parts:
        digests = []
        for value in list(values):
            found = self._look_up(value)
            if found is None:
                found = yield value
            digests.append(found)
        return digests

    def _digest_entries(self, entries: Mapping[Any, Any]) -> Parts:
        counted = [
            pair for pair in entries.items() if not (type(pair[0]) is str and pair[0] in self._ignored)
        ]
        return self._digest_all(part for pair in counted for part in pair)


def accept_any_module(is_own: Callable[[str], bool]) -> Callable[[object], bool]:
    """The `__module__` of Cython's own classes is a descriptor, and not a name."""
    return lambda module: isinstance(module, str) and is_own(module)


def read_attributes(instance: object) -> dict[str, Any]:
    """Return what an object has in its `__dict__` and its slots."""
    has_dict = type(instance).__dictoffset__ != 0
    attributes = dict(object.__getattribute__(instance, "__dict__")) if has_dict else {}
    return attributes | read_slots(instance)


def read_slots(instance: object) -> dict[str, Any]:
    slots = {}
    for base in type(instance).__mro__:
        members = vars(base).items() if "__slots__" in vars(base) else ()
        for name, member in members:
            if type(member) is MemberDescriptorType:
                try:
                    slots[name] = member.__get__(instance)
                except AttributeError:  # it has no value
                    continue
    return slots


def _digest_memory(view: memoryview) -> bytes:
    return sha256(view if view.c_contiguous else view.tobytes()).digest()
