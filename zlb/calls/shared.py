"""Objects that are pickled once for many calls: the handles of `Grid.put`."""

import operator
import pickle
import sys
from collections.abc import Callable
from functools import partial
from typing import Any

from zlb.calls.exchange.pickling import CallOnLoad
from zlb.calls.packing.own_modules import find_own_modules
from zlb.calls.packing.pickled_calls import Reducers, pack_value, unpickle_own
from zlb.store.blobs import concatenate
from zlb.store.buffers import SHARED_MARK, join_parts, locate_parts
from zlb.workspace.inputs.input_files import collect_files


class Shared[T]:
    """A snapshot of an object. Wherever it appears in a call's arguments, the call receives the object.

    Its arrays are read-only, and calls must not change its other parts: a worker may reuse them.
    """

    def __init__(self, value: T) -> None:
        buffers: list[pickle.PickleBuffer] = []
        numpy = sys.modules.get("numpy")
        reducers: Reducers = {numpy.ndarray: _reduce_array, numpy.memmap: _reduce_array} if numpy else {}
        self._classes: list[type] = []
        packed, files = collect_files(pack_value, value, buffers, 0, reducers, self._classes)
        if files:
            raise TypeError(
                "put() cannot take a zlb.File: pass the file to the calls, and it is sent only once"
            )
        self._blob = concatenate(join_parts([packed, *(buffer.raw() for buffer in buffers)], SHARED_MARK))
        self._parts = list(locate_parts(self._blob.view()))
        self._modules = sorted(find_own_modules(packed))
        self._type = type(value).__name__

    def load(self) -> Any:
        """Return the object in this process, with read-only arrays."""
        packed, *buffers = (self._blob.view().toreadonly()[part] for part in self._parts)
        return unpickle_own(packed, buffers)

    def __reduce__(self) -> tuple[Callable[..., Any], tuple[object, ...]]:
        view = CallOnLoad(memoryview, pickle.PickleBuffer(self._blob.lend()))
        packed, *buffers = (CallOnLoad(operator.getitem, view, part) for part in self._parts)
        load = partial(pickle.loads, buffers=buffers)
        if not (self._classes or self._modules):
            return load, (packed,)
        # The snapshot is of the object. Its classes go along, with the attributes that they have now. So do the
        # variables of its modules, once `ProgramTracker` has seen these names.
        return operator.getitem, ((self._classes, self._modules, CallOnLoad(load, packed)), 2)

    def __deepcopy__(self, memo: object) -> Shared[T]:
        return self

    def __copy__(self) -> Shared[T]:
        return self

    def __repr__(self) -> str:
        return f"<Shared {self._type}, {self._blob.size:,} bytes>"


def _reduce_array(array: Any) -> Any:
    """NumPy copies mapped, strided and datetime arrays into the pickle, where workers could not share them."""
    import numpy as np

    if array.dtype.kind in "mM":
        return np.ndarray.view, (array.view(np.int64), array.dtype)
    return np.asarray(array, order=None if array.flags.forc else "C").__reduce_ex__(5)
