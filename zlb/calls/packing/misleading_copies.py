"""Pickles objects that a `for` loop shares among its calls, so that the copies cannot give another result in silence.

A random generator gets a mark, by which workers notice draws from it. An array in shared memory becomes read-only.
"""

import mmap
import os
import sys
from functools import lru_cache
from itertools import pairwise
from operator import getitem, methodcaller
from types import CodeType, FunctionType
from typing import Any, cast

from zlb.calls.exchange.pickling import CallOnLoad
from zlb.calls.exchange.repeated_draws import GENERATOR
from zlb.calls.packing.bytecode import list_blocks
from zlb.calls.packing.process_state import reduce_singleton
from zlb.calls.program.common.module_digests import is_generator_type
from zlb.workspace.warned import warn_once

GENERATORS_MAX = 1024
_SEARCHING_STEPS = "CONTAINS_OP", "GET_ITER", "LOAD_FAST_AND_CLEAR"
"""The last one begins a comprehension."""
_DICT_READERS = ("get", "items", "keys", "values", "copy")

_origins: dict[int, tuple[object, str]] = {}
"""By id: the latest random generators, each with a name that no other has. Holding them keeps their ids apart."""


class _Reduced:
    """Is pickled as `value` would be, but is another object for the pickler's memo."""

    def __init__(self, value: object) -> None:
        self._value = value

    def __reduce__(self) -> Any:
        return self._value.__reduce_ex__(5)


class CopyReview:
    """Sees every object of one pickle."""

    def __init__(self) -> None:
        self._ordinary_types: set[type] = set()

    def reduce(self, value: Any) -> Any:
        """Serves as `reducer_override`."""
        kind = type(value)
        if kind in self._ordinary_types:
            return NotImplemented
        if kind is FunctionType:
            self._check_function(value)
        elif is_generator_type(kind):
            return _reduce_generator(value)
        elif (numpy := sys.modules.get("numpy")) and issubclass(kind, getattr(numpy, "ndarray", ())):
            return _reduce_array(value, numpy)
        else:
            self._ordinary_types.add(kind)
        return NotImplemented

    def _check_function(self, function: FunctionType) -> None:
        if function.__globals__.get("__name__") != "__main__":
            return
        if lookup := _find_silent_lookup(function.__code__):
            warn_once(
                lookup,
                f"{function.__qualname__} uses {lookup}, but a function of your script gets only the globals and "
                "classes that its code names. If it needs others, move them and the function to a module.",
            )


def copy_unwatched(generator: object) -> object:
    """Return what to pickle for a random generator from whose copies calls may draw."""
    return _Reduced(generator) if reduce_singleton(generator) is NotImplemented else generator


def _reduce_generator(generator: object) -> Any:
    if reduce_singleton(generator) is not NotImplemented:  # each worker uses its own
        return NotImplemented
    if len(_origins) >= GENERATORS_MAX:
        for oldest in list(_origins)[: GENERATORS_MAX // 2]:
            _origins.pop(oldest, None)
    _, origin = _origins.pop(id(generator), (generator, os.urandom(6).hex()))
    _origins[id(generator)] = generator, origin
    return cast, ((GENERATOR, origin), _Reduced(generator))


def _reduce_array(array: Any, numpy: Any) -> Any:
    """What a call writes to a copy would be lost. joblib's manual recommends a memmap for collecting results."""
    base = array
    while isinstance(base.base, numpy.ndarray):
        base = base.base
    is_mapped = isinstance(base, numpy.memmap) and base.mode in ("r+", "w+")
    if not (array.flags.writeable and (is_mapped or _is_shared_memory(base.base))):
        return NotImplemented
    view = array.view()
    view.flags.writeable = False
    return getitem, ((view, CallOnLoad(methodcaller("setflags", False), view)), 0)


def _is_shared_memory(buffer: object) -> bool:
    if isinstance(buffer, memoryview):
        buffer = buffer.obj
    if type(buffer) is mmap.mmap:
        return "ACCESS_COPY" not in repr(buffer)  # no attribute has the mode
    return type(getattr(buffer, "_wrapper", None)).__module__ == "multiprocessing.heap"


@lru_cache(maxsize=1024)
def _find_silent_lookup(code: CodeType) -> str:
    """Return a way in which code searches its script, and gets no exception for what was not sent."""
    for block in list_blocks(code):
        steps = [step for step in block if step.opname not in ("CALL", "PUSH_NULL")]
        for step, following in pairwise(steps):
            if step.argval == "__subclasses__":
                return "__subclasses__()"
            if step.argval == "modules" and following.argval in ("__name__", "__main__"):
                return "sys.modules[__name__]"
            is_search = following.opname in _SEARCHING_STEPS or following.argval in _DICT_READERS
            if (step.opname, step.argval) == ("LOAD_GLOBAL", "globals") and is_search:
                return "globals()"
    return ""
