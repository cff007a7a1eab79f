"""Functions, their arguments and results as bytes for other processes."""

from __future__ import annotations

import io
import pickle
import sys
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from enum import EnumType
from functools import cache, cached_property, lru_cache, partial
from importlib.machinery import PathFinder
from types import CodeType, MethodType
from typing import Any
from weakref import WeakKeyDictionary, WeakValueDictionary

from zlb.calls.task_child import ClassUnpickler
from zlb.core.grid_errors import RemoteTraceback

BUFFER_BYTES_MIN = 64 * 1024
"""Smaller parts of arguments are pickled with the rest."""
DEPTH_MAX = 4
"""Attributes and items of an argument are looked through to this depth for what cannot be pickled."""

NO_FILE = ", where your files are not: pass their content as an argument"
ADVICE = {ModuleNotFoundError: ": install it there", FileNotFoundError: NO_FILE, NotADirectoryError: NO_FILE}
"""What to do about exceptions that calls raise on peers only."""


_by_value = {b"__main__"}
"""Modules that another process cannot import: what they define travels whole, not by its name."""

_sent: WeakValueDictionary[str, type] = WeakValueDictionary()
"""Classes that other processes have copies of, by cloudpickle's name for each."""


@cache
def _see_whether_importable(module: str) -> None:
    """Note a module that was loaded from where Python does not look by itself, as notebooks and test runners do."""
    top = module.partition(".")[0]
    if module in sys.modules and top not in sys.builtin_module_names and PathFinder.find_spec(top) is None:
        import cloudpickle

        cloudpickle.register_pickle_by_value(sys.modules[module])
        _by_value.add(module.encode())


class _CacheDecorator:
    """Does what `lru_cache(maxsize, typed)` does, and becomes that in another process: it has no name to look up."""

    def __init__(self, maxsize: int | None, typed: bool) -> None:
        self._parameters = maxsize, typed

    def __call__(self, function: Callable[..., object]) -> object:
        return lru_cache(*self._parameters)(function)

    def __reduce__(self) -> tuple[object, ...]:
        return lru_cache, self._parameters


def _reduce_cached(function: Any) -> str | tuple[object, ...]:
    """Return how to make a function with `functools.cache` anew, or its name if another process can import it.

    Its results stay here: in the other process it begins with an empty cache.
    """
    if function.__module__.encode() in _by_value or "<locals>" in function.__qualname__:
        return _CacheDecorator(**function.cache_parameters()), (function.__wrapped__,)
    return str(function.__qualname__)


@cache
def _load_pickler() -> type[pickle.Pickler]:
    """Return cloudpickle's pickler with what it lacks.

    It also takes functions with a cache and generic functions, keeps the names of source files, and leaves classes
    their slots.
    """
    import cloudpickle

    known = cloudpickle.Pickler.dispatch_table

    def reduce_code(code: CodeType) -> tuple[object, ...]:
        make, parts = known[CodeType](code)
        return make, tuple(code.co_filename if part == "<dynamic-code>" else part for part in parts)

    class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
        dispatch_table = known.new_child(
            {
                type(_load_pickler): _reduce_cached,
                CodeType: reduce_code,
                WeakKeyDictionary: lambda value: (WeakKeyDictionary, (dict(value),)),
                cached_property: lambda value: (cached_property, (value.func,), {"attrname": value.attrname}),
            }
        )

        def reducer_override(self, value: object) -> Any:
            reduced = super().reducer_override(value)
            if isinstance(value, type):
                # it travels by its name, or a newer cloudpickle does it in another way
                with suppress(TypeError, ValueError):
                    _, (_, _, _, attributes, *_, name, _), (state, _), *_ = reduced
                    _sent[name] = value
                    if "__slots__" in vars(value) and not isinstance(value, EnumType):
                        attributes["__slots__"] = state.pop("__slots__")
            return reduced

    return Pickler


class _ResultUnpickler(ClassUnpickler):
    """Reads what another process has pickled with its copies of our classes, and leaves these as they are here."""

    def __init__(self, packed: bytes) -> None:
        super().__init__(io.BytesIO(packed))
        self._ours: set[type] = set()

    def make_class(self, make: Callable[..., type], *given: Any) -> type:
        if (ours := _sent.get(given[-2])) is None:
            return make(*given)
        self._ours.add(ours)
        return ours

    def set_class_state(self, set_state: Callable[[type, object], object], kind: type, state: object) -> None:
        if kind not in self._ours:
            set_state(kind, state)


def _unpack(packed: bytes) -> Any:
    """Return what another process has pickled."""
    return _ResultUnpickler(packed).load()


def pack(value: object, buffers: list[bytes] | None = None) -> bytes:
    """Pickle a value so that another process can read it. Raises an exception of any kind if that cannot be done.

    Large parts of it, as of arrays, are put into `buffers`, if there is such a list.
    """
    put = None if buffers is None else partial(_put_buffer, buffers)
    try:
        packed = pickle.dumps(value, 5, buffer_callback=put)
        if not any(module in packed for module in _by_value):
            return packed
    except Exception:  # noqa: BLE001 - cloudpickle can do more
        pass
    if buffers is not None:
        buffers.clear()
    packed_by_value = io.BytesIO()
    _load_pickler()(packed_by_value, 5, buffer_callback=put).dump(value)
    return packed_by_value.getvalue()


def _put_buffer(buffers: list[bytes], buffer: pickle.PickleBuffer) -> bool:
    """Copy a buffer, as its owner may change it meanwhile; return whether it is to be pickled with the rest instead."""
    view = buffer.raw()
    if view.nbytes < BUFFER_BYTES_MIN:
        return True
    buffers.append(view.obj if type(view.obj) is bytes and len(view.obj) == view.nbytes else bytes(view))
    return False


class _LongArgument:
    """Stands for a long text or bytes: it is pickled like an array, whose content is kept apart from the rest."""

    def __init__(self, value: str | bytes) -> None:
        self._value = value

    def __reduce__(self) -> tuple[object, ...]:
        if isinstance(self._value, bytes):
            return bytes, (pickle.PickleBuffer(self._value),)
        return str, (pickle.PickleBuffer(_encode(self._value)), "utf-8", "surrogatepass")


@lru_cache(maxsize=1)  # many calls may have the same text: they share its bytes
def _encode(text: str) -> bytes:
    return text.encode("utf-8", "surrogatepass")


def _set_long_apart(row: Sequence[object], seen: dict[int, _LongArgument]) -> list[object]:
    """Replace long texts and bytes, so that they travel to each machine once, and not with each call."""
    for value in row:
        if isinstance(value, bytes | str) and type(value) in (bytes, str) and len(value) >= BUFFER_BYTES_MIN:
            seen.setdefault(id(value), _LongArgument(value))
    return [seen.get(id(value), value) for value in row]


def pack_calls(
    rows: Sequence[Sequence[object]], keywords: Mapping[str, object], name: str
) -> tuple[bytes, list[bytes]]:
    """Pickle the arguments of calls, and return large parts of them by themselves.

    Raises `TypeError` that names the argument, and what in it cannot travel.
    """
    buffers: list[bytes] = []
    try:
        packed = pack((rows, keywords), buffers)
        if len(packed) < BUFFER_BYTES_MIN:
            return packed, buffers
        seen: dict[int, _LongArgument] = {}
        rows = [_set_long_apart(row, seen) for row in rows]
        keywords = dict(zip(keywords, _set_long_apart(list(keywords.values()), seen), strict=True))
        if seen:
            buffers.clear()
            packed = pack((rows, keywords), buffers)
        return packed, buffers
    except Exception as error:
        for row in rows:
            for key, value in [*enumerate(row, 1), *keywords.items()]:
                if what := _find_unpicklable(value):
                    raise TypeError(
                        f"cannot send argument {key} of {name} to another process: {what}"
                    ) from error
        raise TypeError(f"cannot send the arguments of {name} to another process: {error}") from error


def count_equal(one: bytes, other: bytes) -> int:
    """Return how many bytes two pickles have in common before they differ, as those of calls with one large table."""
    low, high = 0, min(len(one), len(other))
    view = memoryview(other)
    while low < high:
        middle = (low + high + 1) // 2
        if one.startswith(view[low:middle], low):
            low = middle
        else:
            high = middle - 1
    return low


def pack_function(function: Callable[..., object]) -> bytes:
    """Pickle a function; raises `TypeError` that names what it refers to and cannot travel."""
    _see_whether_importable(getattr(function, "__module__", None) or "")
    try:
        return pack(function)
    except Exception as error:
        what = _find_unpicklable(function) or str(error)
        raise TypeError(f"cannot send {name_of(function)} to another process: {what}") from error


def name_of(function: object) -> str:
    """Return what people call a function."""
    return str(getattr(function, "__qualname__", None) or type(function).__name__)


def describe_call(
    function: Callable[..., object], row: Sequence[object], keywords: Mapping[str, object]
) -> str:
    """Return a call as it was written, long arguments cut."""
    arguments = [_shorten(value) for value in row] + [
        f"{key}={_shorten(value)}" for key, value in keywords.items()
    ]
    return f"{name_of(function)}({', '.join(arguments)})"


def unpack_results(packed: bytes, where: str = "") -> tuple[list[Any], dict[int, BaseException]]:
    """Return the values of a batch of calls, and its exceptions by the index of the call; -1: all have failed.

    Exceptions say `where` they were raised, if that is a peer.
    """
    values, errors, each = _unpack(packed)
    if each:
        values = [value if value is None else _unpack(value) for value in values]
    return values, {index: _revive(error, trace, where) for index, (error, trace) in errors.items()}


def _revive(packed: bytes, trace: str, where: str) -> BaseException:
    try:
        error = _unpack(packed)
    except Exception:  # noqa: BLE001 - its class cannot be had here
        error = RuntimeError(trace.strip().rpartition("\n")[2])
    error.__cause__ = RemoteTraceback(trace)
    if where:
        error.add_note(f"raised on {where}{ADVICE.get(type(error), '')}")
    return error  # type: ignore[no-any-return]


def _shorten(value: object) -> str:
    try:
        text = repr(value)
    except Exception:  # noqa: BLE001
        text = f"<{type(value).__name__}>"
    return text if len(text) <= 40 else f"{text[:37]}..."


def _find_unpicklable(value: object, depth: int = DEPTH_MAX) -> str:
    """Return the innermost part of a value that cannot be pickled, as `.lock of a Client, a _thread.lock`."""
    if _can_travel(value):
        return ""
    kind = type(value).__name__
    for name, part in _parts(value) if depth else ():
        if found := _find_unpicklable(part, depth - 1):
            return f"{name} of {'an' if kind[0] in 'AEIOUaeiou' else 'a'} {kind}, {found}"
    return f"{'it' if depth == DEPTH_MAX else 'which'} is a {kind}"


def _can_travel(value: object) -> bool:
    try:
        pack(value)
    except Exception:  # noqa: BLE001
        return False
    return True


def _parts(value: object) -> Iterator[tuple[str, object]]:
    if type(value).__module__.startswith("zlb."):
        return
    if isinstance(value, MethodType):
        yield "variable self", value.__self__
    if isinstance(value, Mapping):
        yield from ((f"item {key!r}", part) for key, part in value.items())
    elif isinstance(value, list | tuple | set | frozenset):
        yield from ((f"item {index}", part) for index, part in enumerate(value))
    names = getattr(getattr(value, "__code__", None), "co_freevars", ())
    for name, cell in zip(names, getattr(value, "__closure__", None) or (), strict=False):
        yield f"variable {name}", cell.cell_contents
    used = getattr(getattr(value, "__code__", None), "co_names", ())
    yield from ((f"variable {name}", value.__globals__[name]) for name in used if name in value.__globals__)  # type: ignore[attr-defined]
    yield from ((f"attribute {key}", part) for key, part in getattr(value, "__dict__", {}).items())
