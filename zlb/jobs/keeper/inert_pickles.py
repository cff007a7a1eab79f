"""Finds the failures among a batch's results without importing or running anything that their pickle names."""

from __future__ import annotations

import io
import pickle
from itertools import repeat
from typing import Any

from zlb.calls.packing.blobs import Blob
from zlb.calls.worker.buffers import locate_parts
from zlb.core.grid_errors import RemoteTraceback


class _InertType(type):
    """Accepts all that a pickle does to a function, a class or an instance."""

    def __call__(cls, *arguments: object) -> _InertType:
        return cls

    def __setitem__(cls, key: object, value: object) -> None:
        pass

    def __setstate__(cls, state: object) -> None:
        pass

    append = extend = add = __setstate__


class _Inert(metaclass=_InertType):
    """Stands for every object that is not a built-in value. It is a class, because a pickle may instantiate it."""

    def __new__(cls, *arguments: object, **keywords: object) -> Any:
        return cls


class _InertUnpickler(pickle.Unpickler):
    def find_class(self, module: str, name: str) -> type:
        return _Inert


def peek_errors(results: bytes | Blob) -> dict[int, BaseException]:
    """Return an exception with the traceback of each call that has failed. See `unpack_results` for the keys."""
    if isinstance(results, Blob):
        view = results.view()
        results = bytes(view[next(locate_parts(view))])
    errors: dict[int, BaseException] = {}
    for index, (_, trace) in _InertUnpickler(io.BytesIO(results), buffers=repeat(b"")).load()[1].items():
        errors[index] = RuntimeError()
        errors[index].__cause__ = RemoteTraceback(trace)
    return errors
