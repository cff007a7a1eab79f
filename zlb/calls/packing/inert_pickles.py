"""Finds the failures and notices among a batch's results, without importing or running what their pickle names."""

import io
import pickle
import struct
from itertools import repeat
from typing import Any, NamedTuple

from zlb.core.grid_errors import RemoteTraceback
from zlb.store.blobs import Blob
from zlb.store.buffers import OUTPUTS_MARK, locate_parts

_WITHOUT_NOTICES = pickle.TUPLE3 + pickle.MEMOIZE + pickle.STOP
"""How the pickle of `pack_values` ends if its tuple has only three parts."""


class _InertType(type):
    """A metaclass that accepts all that a pickle does to a function, a class or an instance."""

    def __call__(cls, *arguments: object) -> _InertType:
        return cls

    def __setitem__(cls, key: object, value: object) -> None:
        pass

    def __setstate__(cls, state: object) -> None:
        pass

    append = extend = add = __setstate__


class _Inert(metaclass=_InertType):
    """The substitute for every object that is not a built-in value.

    It is a class, because a pickle may instantiate it.
    """

    def __new__(cls, *arguments: object, **keywords: object) -> Any:
        return cls


class _InertUnpickler(pickle.Unpickler):
    """An unpickler that imports nothing: every name becomes `_Inert`."""

    def find_class(self, module: str, name: str) -> type:
        return _Inert


class Peeked(NamedTuple):
    """What a batch's results say besides their values."""

    errors: dict[int, BaseException]
    """An exception with the traceback of each call that has failed. See `unpack_results` for the keys."""
    notices: list[tuple[str, str]]


def _read_pickle(results: bytes | Blob) -> memoryview:
    """Return the first part of a container, without reading the buffers or files behind it."""
    if isinstance(results, bytes):
        if not results.startswith(OUTPUTS_MARK):
            return memoryview(results)
        results = Blob(results)
    (count,) = struct.unpack_from("<Q", results.read(0, 16), 8)
    first = next(locate_parts(results.read(0, 16 + 8 * count)))
    return results.read(first.start, first.stop - first.start)


def peek_results(results: bytes | Blob, has_failed: bool) -> Peeked:
    """Read the pickle only if a call has failed, or if the worker has appended notices."""
    pickled = _read_pickle(results)
    if not has_failed and pickled[-len(_WITHOUT_NOTICES) :] == _WITHOUT_NOTICES:
        return Peeked({}, [])
    _, failures, _, *notices = _InertUnpickler(io.BytesIO(pickled), buffers=repeat(b"")).load()
    errors: dict[int, BaseException] = {}
    for index, (_, trace) in failures.items():
        errors[index] = RuntimeError()
        errors[index].__cause__ = RemoteTraceback(trace)
    return Peeked(errors, notices)
