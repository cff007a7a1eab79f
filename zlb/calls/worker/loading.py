"""Loads functions and arguments in a worker, so that every call starts from the state of its `submit`.

cloudpickle sends a script's functions and classes by value. Loading them naively gives wrong answers: a class exists
once per process but each pickle overwrites its attributes, each pickle has its own copy of the globals, and a cached
function keeps what earlier calls did to it. So a call's state is put together from these layers; the first that has a
variable or a class wins:

1. What the initializer has set. It belongs to the process.
2. The function's pickle. It is cached, and loaded again if a call has changed it (`snapshots.py`).
3. The pickle of the arguments.
4. Pickles within these: the results of futures, and objects from `Grid.put`, which were made at another time.
"""

import copy
import os
import pickle
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from types import CodeType, FunctionType
from typing import IO, Any, NamedTuple, cast
from weakref import WeakKeyDictionary, WeakValueDictionary

from zlb.calls.exchange.repeated_draws import GENERATOR
from zlb.calls.exchange.unpickling import IS_MAP, IS_MODULE, open_pickle
from zlb.calls.program.common.module_variables import SHARED, Bindings, shared_objects
from zlb.calls.program.common.snapshots import (
    BATCH_CHECK_BYTES_MAX,
    CALL_CHECK_BYTES_MAX,
    StateSnapshot,
)
from zlb.calls.worker.call_values import list_call_values
from zlb.calls.worker.generator_draws import Users, generator_draws
from zlb.calls.worker.initializer import InitializedState
from zlb.calls.worker.script_caches import report_empty_copies
from zlb.drivers.feed_versions import feed_versions
from zlb.private_interfaces import MAKE_CLASS, MAKE_ENUM, MAKE_FUNCTION, SET_CLASS_STATE, SET_FUNCTION_STATE
from zlb.store.buffers import SHARED_MARK, MappedFile, Source, open_source
from zlb.workspace.directory.running_call import running
from zlb.workspace.notices import notices

FUNCTIONS_MAX = 32
"""Functions that a worker keeps, with whatever they have cached."""
SHARED_MAX = 16
"""Objects from `Grid.put` that a worker keeps unpickled."""
RELOAD_NOTICE_S = 5.0
"""The submitter is told once a worker has spent this much CPU time on loading one function again."""
ADVICE = "Set up state that should last in Grid(initializer=...) or with functools.cache."

_GENERATOR_BYTES = GENERATOR.encode()

Arguments = tuple[Sequence[Source], bytes, Sequence[Source]]
"""The head, tail and buffers of `pickled_calls.PackedArguments`."""
Calls = tuple[Any, Sequence[Sequence[Any]], dict[str, Any]]
"""A function, a row of arguments for each call, and the keywords of all."""


class _ClassState(NamedTuple):
    """The state of a class from a pickle, and the function that applies it."""

    set_state: Callable[[type, Any], object]
    state: tuple[dict[str, Any], object]


class _Loaded:
    """A pickle's value and the state that came with it. This is a `snapshots.Scope`."""

    def __init__(self, loader: CallLoader, users: Users, function: _Function | None = None) -> None:
        self.loader = loader
        self._users = users
        self._generators: list[tuple[object, str]] = []
        """The random generators in the pickle, each with its origin."""
        self.value: Any = None
        self.function = function
        """For arguments: the function whose globals they share, and whose classes they leave alone."""
        self.modules: dict[str, dict[str, Any]] = dict(function.modules) if function else {}
        """The globals of the submitter's modules, by name."""
        self.functions: list[FunctionType] = []
        self.classes: dict[type, _ClassState] = {}
        self.caches: list[Any] = []
        """The functions with `functools.cache`, in the order of the pickle."""
        self.reused_caches: Mapping[int, Any] = {}
        self.is_loading = True
        self.copies = loader.copies
        self.process_objects: dict[int, object] = {}
        """Library state and shared objects that the pickle refers to, by id."""
        self.bindings: Bindings = []
        """See `SharedObjects`."""

    @property
    def kept(self) -> Mapping[int, object]:
        return self.process_objects | self.loader.initialized.read_values()

    def load(self, parts: Sequence[Source], buffers: Sequence[Source]) -> None:
        file = _open_local(*map(open_source, parts))
        self.value = _Unpickler(self, file, is_nested=False, buffers=map(open_source, buffers)).load()
        self.is_loading = False

    def watch_generators(self, users: Users) -> None:
        """Call this before each batch that uses the value again."""
        for generator, origin in self._generators:
            generator_draws.watch(generator, "one generator", origin, users)

    # The pickle gets the following methods instead of the library functions that it names. A call that uses such a
    # function itself gets them too, so they must behave like the originals once loading is over.

    def load_nested(self, data: Any, **options: Any) -> Any:
        if not self.is_loading:
            return pickle.loads(data, **options)
        file = getattr(data, "obj", None)
        if not (isinstance(file, MappedFile) and file[: len(SHARED_MARK)] == SHARED_MARK):
            return _Unpickler(self, _open_local(data), is_nested=True, **options).load()
        shared = self.loader.load_shared(file.path, self, data, options)
        for kind, state in shared.classes.items():
            self.set_class_state(kind, state, is_nested=True)
        self.process_objects[id(shared.value)] = shared.value
        return shared.value

    def resolve_name(self, resolve: Callable[[str], object], name: str) -> object:
        value = resolve(name)
        if self.is_loading:
            self.process_objects[id(value)] = value
        return value

    def share(self, typ: Any, val: object) -> object:
        """Stands for `typing.cast`."""
        if self.is_loading and type(typ) is tuple and typ[:1] == (GENERATOR,):
            self._generators.append((val, typ[1]))
            generator_draws.watch(val, "one generator", typ[1], self._users)
        if not (self.is_loading and type(typ) is tuple and typ[:1] == (SHARED,)):
            return val
        value, is_kept = shared_objects.add(typ[1], val)
        if is_kept:
            self.process_objects[id(value)] = value
        return value

    def make_cache(self, *parameters: Any, **options: Any) -> Any:
        def decorate(function: Callable[..., object]) -> object:
            self.caches.append(self.reused_caches.get(len(self.caches)) or lru_cache(*parameters)(function))
            return self.caches[-1]

        return decorate if self.is_loading else lru_cache(*parameters, **options)

    def set_class_state(self, kind: type, state: _ClassState, is_nested: bool) -> None:
        if self.function and kind in self.function.classes:
            return
        if is_nested and kind in self.classes:
            return
        self.classes[kind] = state
        self.loader.apply_class_state(kind, state)


class _Function(_Loaded):
    """A cached function. It is *stale* once a call has changed its state, and must then be loaded again."""

    def __init__(self, loader: CallLoader, code: Sequence[Source], stale: _Function | None) -> None:
        super().__init__(loader, loader.function_users)
        self.reused_caches = stale.reused_caches if stale else {}
        self.checks_always: bool = stale is not None and stale.checks_always
        self.is_stale = False
        began = time.thread_time()
        shared_objects.use(self.bindings)
        self.load(code[:1], code[1:])
        self.variables = {name: dict(namespace) for name, namespace in self.modules.items()}
        """The content of `modules` before any arguments have added to it."""
        self.helpers = _list_helpers(self.functions)
        self.snapshot = StateSnapshot([self.value], self)
        self._cache_snapshots = [StateSnapshot([cache], self) for cache in self.caches]
        self.reload_s: float = stale.reload_s + time.thread_time() - began if stale else 0.0
        if self.reload_s > RELOAD_NOTICE_S:
            notices.add(
                f"calls are slow because they modify their globals, which are then loaded again. {ADVICE}"
            )

    def check_variables(self) -> None:
        if not self.is_stale and self.snapshot.is_rebound():
            pinned = self.loader.initialized.list_names()
            if names := [name for name in self.snapshot.list_filled_variables() if name not in pinned]:
                notices.add(
                    f"a call assigned {names[0]}, but each call starts with its value at submit. {ADVICE}"
                )
            self._make_stale()

    def check_data(self, bytes_max: int) -> None:
        if self.is_stale or not self.snapshot.is_modified(sys.maxsize if self.checks_always else bytes_max):
            return
        if names := self.snapshot.list_filled_dicts():
            notices.add(f"a call filled {names[0]}, but each call starts with its value at submit. {ADVICE}")
        self.checks_always = True
        if self.snapshot.has_skipped_checks:
            notices.add(
                "a call modified large data among its function's globals, and some later calls may have seen the "
                "change. Copy the data before you modify it."
            )
        self._make_stale()

    def _make_stale(self) -> None:
        """Keep the caches whose functions have no part in the change: a cache hit would not repeat a side effect."""
        self.is_stale = True
        self.reused_caches = {
            index: self.caches[index]
            for index, snapshot in enumerate(self._cache_snapshots)
            if not (snapshot.is_rebound() or snapshot.is_modified())
        }


class CallLoader:
    """A worker's loader of functions and arguments. For each batch, call `load_function` and then `load_calls`."""

    def __init__(self) -> None:
        self.initialized = InitializedState()
        self.copies: WeakValueDictionary[int, Any] = WeakValueDictionary()
        """Functions and classes that came by value, by id."""
        self.classes: WeakValueDictionary[str, type] = WeakValueDictionary()
        """Classes that came by value, by cloudpickle's name for each."""
        self.own_attributes: WeakKeyDictionary[type, set[str]] = WeakKeyDictionary()
        """What each of these classes had when it was created, and no pickle will bring."""
        self._main = vars(sys.modules["__main__"])
        self._functions: dict[int, _Function] = {}
        self._shared: dict[str, _Loaded] = {}
        self._initial_classes: dict[type, _ClassState] = {}
        self._is_initialized = False
        self._current: _Function | None = None
        self._source: tuple[int, Sequence[Source]] = 0, ()
        self._is_disturbed = False
        """Whether the latest arguments have brought classes or globals."""
        self.function_users: Users = "batch"
        """Of the generators in the latest function."""

    def initialize(self, initializer: Sequence[Source]) -> None:
        """Call the initializer, if there is one and it has not succeeded yet."""
        if initializer and not self._is_initialized:
            loaded = _Loaded(self, "worker")
            try:
                shared_objects.use(loaded.bindings)
                loaded.load(initializer[:1], initializer[1:])
                self._main.update(_list_helpers(loaded.functions))
                with shared_objects.watch_initializer():
                    self.initialized.run(loaded.value, loaded.functions, loaded.classes)
            except Exception as error:
                from zlb.core.grid_errors import WorkerLost

                raise WorkerLost(f"the initializer failed: {type(error).__name__}: {error}") from error
            self._initial_classes = loaded.classes
        self._is_initialized = True

    def has_filled_caches(self) -> bool:
        """Return whether calls have left results in a `functools.cache` of the script."""
        caches = (cache for function in self._functions.values() for cache in function.caches)
        return any(cache.cache_info().currsize for cache in caches)

    def load_function(self, key: int, code: Sequence[Source]) -> Any:
        self.function_users = "map" if key & IS_MAP else "batch"
        # `submit` has just pickled all the data, so checking all of it at most multiplies that time.
        return self._activate(key & ~IS_MAP, code, BATCH_CHECK_BYTES_MAX if key & IS_MAP else sys.maxsize)

    def _activate(self, key: int, code: Sequence[Source], checked_bytes: int) -> Any:
        previous = self._current
        is_same = key == self._source[0]
        self._source = key, code
        is_shared = self._is_disturbed or self.initialized.has_globals
        if previous and is_same and not is_shared and not previous.snapshot.may_change:
            return previous.value
        self._current = None
        self.initialized.take_back()
        if previous is not None:
            previous.check_variables()
        function = self._functions.pop(key, None)
        if function is not previous or self._is_disturbed:
            self._restore(function)
        if function is not None and not shared_objects.use(function.bindings):
            function.is_stale = True
        if function is not None:
            if self.initialized.has_globals:  # another function may have assigned one of them
                for namespace in function.modules.values():
                    self.initialized.lend(namespace)
                function.check_variables()
            function.check_data(checked_bytes)
        if function is None or function.is_stale:
            function = _Function(self, code, function)
            others = self._functions.values()
            report_empty_copies(function.caches, (cache for other in others for cache in other.caches))
            self._main.update(function.helpers)
        self._current = self._functions[key] = function
        if len(self._functions) > FUNCTIONS_MAX:
            del self._functions[next(iter(self._functions))]
        return function.value

    def load_calls(self, arguments: Arguments) -> Calls:
        """If one call could affect the next, the function is a guard that prevents it."""
        assert self._current is not None
        rows, keywords, snapshot = self._load_arguments(arguments)
        self._current.watch_generators(self.function_users)
        if running.observer:
            first_values = list_call_values(self._current.value, rows[0], keywords)
            running.observer.note_mentioned([*first_values, rows[1:]])
        if len(rows) == 1 or not (snapshot or self._current.snapshot.may_change):
            return self._current.value, rows, keywords

        def call(index: int) -> object:
            nonlocal rows, keywords, snapshot
            if index and self._has_changed(snapshot):
                self._activate(*self._source, CALL_CHECK_BYTES_MAX)
                if snapshot:
                    rows, keywords, snapshot = self._load_arguments(arguments)
            assert self._current is not None
            result = self._current.value(*rows[index], **keywords)
            if self._current.snapshot.is_part_of(result) or (snapshot and snapshot.is_part_of(result)):
                with suppress(Exception):  # then it cannot be sent back either, which is reported
                    return copy.deepcopy(result)
            return result

        return call, [(index,) for index in range(len(rows))], {}

    def load_shared(self, path: str, user: _Loaded, data: Any, options: dict[str, Any]) -> _Loaded:
        """Return an object from `Grid.put`. Its functions keep their own globals, as it outlives this call."""
        shared = self._shared.pop(path, None)
        if shared is None:  # first free those whose handles were dropped
            self._shared = {path: value for path, value in self._shared.items() if os.path.exists(path)}
            shared = _Loaded(self, "worker")
            shared.value = _Unpickler(shared, _open_local(data), is_nested=False, **options).load()
            shared.is_loading = False
            in_use = (user.function.classes if user.function else {}) | user.classes
            for kind in shared.classes.keys() & in_use.keys():
                self.apply_class_state(kind, in_use[kind])
        self._shared[path] = shared
        if len(self._shared) > SHARED_MAX:
            del self._shared[next(iter(self._shared))]
        return shared

    def apply_class_state(self, kind: type, class_state: _ClassState) -> None:
        """Give a class exactly the attributes of one pickle, apart from those that the initializer has set."""
        if (own := self.own_attributes.get(kind)) is None:
            return
        attributes, slots = class_state.state
        pinned = self.initialized.class_attributes.get(kind, set())
        for name in vars(kind).keys() - attributes.keys() - own - pinned:
            type.__delattr__(kind, name)
        class_state.set_state(kind, ({k: v for k, v in attributes.items() if k not in pinned}, slots))
        if kind.__module__ == "__main__" and kind.__qualname__ == kind.__name__:
            self._main[kind.__name__] = kind  # where pickle looks for it, if a call pickles an instance

    def _restore(self, function: _Function | None) -> None:
        """Undo what other functions and arguments have done to the classes and globals of a function."""
        self._is_disturbed = False
        own_classes = function.classes if function else {}
        for kind, state in (self._initial_classes | own_classes).items():
            self.apply_class_state(kind, state)
        if function is None or function.is_stale:
            return
        self._main.update(function.helpers)
        for name, variables in function.variables.items():
            namespace = function.modules[name]
            for added in namespace.keys() - variables.keys():
                del namespace[added]
            namespace.update(variables)

    def _load_arguments(self, arguments: Arguments) -> tuple[Any, dict[str, Any], StateSnapshot | None]:
        head, tail, buffers = arguments
        tail = feed_versions.take_trailer(tail)
        if not (head or buffers or b"cloudpickle" in tail or _GENERATOR_BYTES in tail):
            rows, keywords = pickle.loads(running.localize(tail) if running.project else tail)
            return rows, keywords, None
        loaded = _Loaded(self, "batch", self._current)
        self._is_disturbed = True  # also if loading fails halfway
        loaded.load([*head, tail], buffers)
        (rows, keywords), loaded.value = loaded.value, None
        self._is_disturbed = bool(loaded.classes or loaded.functions)
        self._main.update(_list_helpers(loaded.functions))
        if len(rows) == 1 or not self._is_disturbed:
            return rows, keywords, None
        # Rows share only classes and globals, and functions with the same code use the same globals.
        distinct = {function.__code__: function for function in loaded.functions}
        return rows, keywords, StateSnapshot([*loaded.classes, *distinct.values()], loaded)

    def _has_changed(self, arguments: StateSnapshot | None) -> bool:
        assert self._current is not None
        self._current.check_variables()
        self._current.check_data(CALL_CHECK_BYTES_MAX)
        if self._current.is_stale:
            return True
        if arguments is None:
            return False
        return arguments.is_rebound() or arguments.is_modified(CALL_CHECK_BYTES_MAX)


def _open_local(*parts: bytes | memoryview) -> IO[bytes]:
    """Open a pickle, whose paths lead into the copy if there is a project."""
    if running.project and running.project.to_copy.replacements:
        whole = parts[0] if len(parts) == 1 else b"".join(parts)
        return open_pickle(running.localize(whole))
    return open_pickle(*parts)


def _list_helpers(functions: list[FunctionType]) -> dict[str, FunctionType]:
    """Return the script's functions. Pickle looks for them in `__main__` if a call uses `multiprocessing`."""
    return {
        function.__qualname__: function
        for function in functions
        if function.__module__ == "__main__" and function.__qualname__.isidentifier()
    }


class _Unpickler(pickle.Unpickler):
    """An unpickler that records functions and classes in `loaded`, and applies the layers in the module's docstring."""

    def __init__(self, loaded: _Loaded, file: IO[bytes], is_nested: bool, **options: Any) -> None:
        super().__init__(file, **options)
        self._hooks = _CodeHooks(loaded, is_nested)
        self._loaded = loaded

    def find_class(self, module: str, name: str) -> Any:
        found = super().find_class(module, name)
        if module.startswith("cloudpickle") and name in _HOOKS:
            return partial(_HOOKS[name], self._hooks, found)
        if (module, name) == ("pkgutil", "resolve_name"):
            return partial(self._loaded.resolve_name, found)
        if found is cast:
            return self._loaded.share
        if found is lru_cache:
            return self._loaded.make_cache
        return self._loaded.load_nested if found is pickle.loads else found


class _CodeHooks(NamedTuple):
    """The hooks for loading code.

    Each method gets the function of cloudpickle that it replaces, and then its arguments.
    """

    loaded: _Loaded
    is_nested: bool

    def make_function(
        self, make: Callable[..., FunctionType], code: CodeType, namespace: dict[str, Any], *rest: object
    ) -> FunctionType:
        if IS_MODULE in namespace:
            namespace = self.loaded.modules.setdefault(namespace["__name__"], namespace)
        function = make(code, namespace, *rest)
        self.loaded.functions.append(function)
        self.loaded.copies[id(function)] = function
        return function

    def set_function_state(self, set_state: Callable[..., None], function: FunctionType, state: Any) -> None:
        namespace = function.__globals__
        slots = state[1]
        taken: Mapping[str, object] = namespace if self.is_nested else {}
        if not self.is_nested and self.loaded.function and IS_MODULE in namespace:
            taken = self.loaded.function.variables.get(namespace["__name__"], {})
        slots["__globals__"] = {
            name: value for name, value in slots["__globals__"].items() if name not in taken
        }
        set_state(function, state)
        self.loaded.loader.initialized.lend(namespace)
        self.loaded.loader.initialized.share_attributes(function)

    def make_class(self, make: Callable[..., type], *given: Any) -> type:
        """Make each class once: cloudpickle would make it for each reference, and its base would note all of them."""
        loader = self.loaded.loader
        name = given[-2]
        if (kind := loader.classes.get(name)) is None:
            kind = loader.classes[name] = make(*given)
            loader.copies[id(kind)] = kind
            loader.own_attributes[kind] = {*vars(kind), "__slotnames__", "__annotations__"}
        return kind

    def set_class_state(self, set_state: Callable[[type, object], object], kind: type, state: Any) -> None:
        self.loaded.set_class_state(kind, _ClassState(set_state, state), self.is_nested)


_HOOKS: dict[str, Callable[..., object]] = {
    MAKE_FUNCTION: _CodeHooks.make_function,
    SET_FUNCTION_STATE: _CodeHooks.set_function_state,
    MAKE_CLASS: _CodeHooks.make_class,
    MAKE_ENUM: _CodeHooks.make_class,
    SET_CLASS_STATE: _CodeHooks.set_class_state,
}
