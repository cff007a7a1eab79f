"""Unpickles functions and arguments in a worker process, and keeps those that are used again."""

from __future__ import annotations

import io
import os
import pickle
import sys
from collections.abc import Callable, Sequence
from functools import partial
from types import FunctionType
from typing import IO, Any
from weakref import WeakValueDictionary

from zlb.calls.worker.buffers import BUFFER_BYTES_MIN, SHARED_MARK, MappedFile, Source, open_source

FUNCTIONS_MAX = 32
"""Functions that a worker keeps, with whatever they have cached."""
SHARED_MAX = 16
"""Objects from `Grid.put` that a worker keeps unpickled."""


class _PartsReader(io.RawIOBase):
    def __init__(self, parts: Sequence[bytes | memoryview]) -> None:
        self._parts = [memoryview(part) for part in reversed(parts) if part]

    def readable(self) -> bool:
        return True

    def readinto(self, target: Any) -> int:
        if not self._parts:
            return 0
        part = self._parts.pop()
        size = min(len(part), len(target))
        target[:size] = part[:size]
        if size < len(part):
            self._parts.append(part[size:])
        return size


def open_pickle(*parts: bytes | memoryview) -> IO[bytes]:
    """Return a file that reads the parts in turn, without copying large ones first."""
    if sum(map(len, parts)) < BUFFER_BYTES_MIN:
        return io.BytesIO(b"".join(parts))
    return io.BufferedReader(_PartsReader(parts))


class ClassUnpickler(pickle.Unpickler):
    """Lets subclasses choose what becomes of the classes that cloudpickle sends whole, each under a name of its own."""

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        if name in ("_make_skeleton_class", "_make_skeleton_enum"):
            return partial(self.make_class, found)
        return partial(self.set_class_state, found) if name == "_class_setstate" else found

    def make_class(self, make: Callable[..., type], *given: Any) -> type:
        """Return a class without attributes yet: `make(*given)`, or another one. Its name is `given[-2]`."""
        raise NotImplementedError

    def set_class_state(self, set_state: Callable[[type, object], object], kind: type, state: object) -> None:
        """Give a class its attributes: `set_state(kind, state)`."""
        raise NotImplementedError


class CallLoader:
    def __init__(self) -> None:
        self.classes: WeakValueDictionary[str, type] = WeakValueDictionary()
        """Classes that came by value, by cloudpickle's id."""
        self._functions: dict[int, Any] = {}
        self._script_functions: dict[str, FunctionType] = {}
        """Functions of the submitter's script that the latest pickle has brought."""
        self._shared: dict[str, Any] = {}
        self._initialized: dict[str, dict[str, Any]] = {}
        """The globals of the initializer and its helpers, by module."""
        self._is_initialized = False

    def initialize(self, initializer: Sequence[Source]) -> None:
        """Call the initializer, if there is one and it has not succeeded yet."""
        if initializer and not self._is_initialized:
            self._initialized.clear()
            try:
                self._load(initializer[:1], initializer[1:])()
            except Exception as error:
                from zlb.core.grid_errors import WorkerLost

                raise WorkerLost(f"the initializer failed: {type(error).__name__}: {error}") from error
        self._is_initialized = True

    def load_function(self, key: int, code: Sequence[Source]) -> Any:
        """Also put its helpers into `__main__`, where pickle looks for them if the call uses `multiprocessing`."""
        function, helpers = _use(
            self._functions,
            key,
            FUNCTIONS_MAX,
            lambda: (self._load(code[:1], code[1:]), self._script_functions),
        )
        vars(sys.modules["__main__"]).update(helpers)
        return function

    def load_arguments(self, head: Sequence[Source], tail: bytes, buffers: Sequence[Source]) -> Any:
        if head or buffers or b"cloudpickle" in tail:
            return self._load([*head, tail], buffers)
        return pickle.loads(tail)

    def load_nested(self, data: Any, **options: Any) -> Any:
        """Stand in for `pickle.loads` within a pickle, which is how futures and shared objects arrive."""

        def load() -> Any:
            return _Unpickler(self, open_pickle(data), **options).load()

        file = getattr(data, "obj", None)
        if isinstance(file, MappedFile) and file[: len(SHARED_MARK)] == SHARED_MARK:
            if file.path not in self._shared:  # first free those whose handles were dropped
                self._shared = {path: value for path, value in self._shared.items() if os.path.exists(path)}
            return _use(self._shared, file.path, SHARED_MAX, load)
        return load()

    def set_function_state(
        self, set_state: Callable[..., None], function: FunctionType, state: object
    ) -> None:
        """Let a function see the globals that the initializer has set up, instead of the submitter's values."""
        set_state(function, state)
        module = function.__globals__.get("__name__", "")
        if module == "__main__" and function.__qualname__.isidentifier():
            self._script_functions[function.__qualname__] = function
        if not self._is_initialized:
            self._initialized.setdefault(module, function.__globals__)
        elif module in self._initialized:
            function.__globals__.update(self._initialized[module])

    def _load(self, parts: Sequence[Source], buffers: Sequence[Source]) -> Any:
        self._script_functions = {}
        return _Unpickler(
            self, open_pickle(*map(open_source, parts)), buffers=map(open_source, buffers)
        ).load()


def _use(cache: dict[Any, Any], key: object, size_max: int, load: Callable[[], Any]) -> Any:
    """Look up a value in an LRU cache."""
    value = cache[key] = cache.pop(key) if key in cache else load()
    if len(cache) > size_max:
        del cache[next(iter(cache))]
    return value


class _Unpickler(ClassUnpickler):
    """Makes each class once: cloudpickle would make it again for each reference, and its base would note all of them.

    Also puts classes of the caller's script into `__main__`, where a call looks for them that pickles an object.
    """

    def __init__(self, loader: CallLoader, file: IO[bytes], **options: Any) -> None:
        super().__init__(file, **options)
        self._loader = loader

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        if name == "_function_setstate":
            return partial(self._loader.set_function_state, found)
        return self._loader.load_nested if found is pickle.loads else found

    def make_class(self, make: Callable[..., type], *given: Any) -> type:
        known = self._loader.classes
        if (kind := known.get(given[-2])) is None:
            kind = known[given[-2]] = make(*given)
        return kind

    def set_class_state(self, set_state: Callable[[type, object], object], kind: type, state: object) -> None:
        set_state(kind, state)
        if kind.__module__ == "__main__" and kind.__qualname__ == kind.__name__:
            setattr(sys.modules["__main__"], kind.__name__, kind)
