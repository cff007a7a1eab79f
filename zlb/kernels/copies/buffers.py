"""Copies arrays, bytearrays and memory views, so that those which overlap in memory do so in the copy too."""

import sys
from array import array
from collections.abc import Sequence
from copy import copy
from typing import Any, NamedTuple

COPIED_BYTES_MAX = 64 << 20
"""A larger buffer is shared with the program, which must not change it."""
OWNERS = bytearray, array
"""These cannot be made as a view of other memory."""


class View(NamedTuple):
    """An array or a memory view within a `BufferGroup`."""

    is_array: bool
    item: Any
    """Its dtype or format."""
    shape: tuple[int, ...]
    strides: tuple[int, ...]
    offset: int
    is_writable: bool

    def open(self, memory: Any) -> Any:
        if not self.is_array:
            size = self.shape[0] * self.strides[0]
            view = memoryview(memory).cast("B")[self.offset : self.offset + size].cast(self.item, self.shape)
            return view if self.is_writable else view.toreadonly()
        import numpy as np

        values: Any = np.ndarray(self.shape, self.item, memory, self.offset, self.strides)
        values.flags.writeable &= self.is_writable
        return values


class BufferGroup(NamedTuple):
    """A piece of memory, and the buffers that lie in it, by their indices. None stands for the memory itself."""

    memory: Any
    members: dict[int, View | None]
    is_shared: bool
    """Whether it is the program's own memory, because that is too large."""

    def open(self) -> dict[int, Any]:
        memory = self.memory if self.is_shared else copy(self.memory)
        return {index: memory if view is None else view.open(memory) for index, view in self.members.items()}


def is_buffer(value: Any) -> bool:
    """Return whether `group_buffers` takes it."""
    kind = type(value)
    if kind is memoryview:
        return bool(value.c_contiguous and value.ndim and value.nbytes)
    if kind is getattr(sys.modules.get("numpy"), "ndarray", None):
        return not value.dtype.hasobject
    return kind in OWNERS


def group_buffers(buffers: Sequence[Any]) -> list[BufferGroup]:
    if all(type(one) in OWNERS for one in buffers):  # which saves importing NumPy
        return [_keep_alone(index, one) for index, one in enumerate(buffers)]
    bounds = [_find_bounds(one) for one in buffers]
    overlapping: list[list[int]] = []
    end = 0
    for index in sorted(range(len(buffers)), key=bounds.__getitem__):
        start, stop = bounds[index]
        if start < end:
            overlapping[-1].append(index)
        else:
            overlapping.append([index])
        end = max(end, stop)
    return [_make_group({index: buffers[index] for index in indices}) for indices in overlapping]


def _keep_alone(index: int, buffer: Any) -> BufferGroup:
    size = memoryview(buffer).nbytes if type(buffer) in OWNERS else buffer.nbytes
    is_shared = size > COPIED_BYTES_MAX
    return BufferGroup(buffer if is_shared else copy(buffer), {index: None}, is_shared)


def _make_group(buffers: dict[int, Any]) -> BufferGroup:
    import numpy as np

    (first_index, first), *others = buffers.items()
    if not others and type(first) is not memoryview:
        return _keep_alone(first_index, first)
    start = min(_find_bounds(one)[0] for one in buffers.values())
    stop = max(_find_bounds(one)[1] for one in buffers.values())
    memory = next((one for one in buffers.values() if type(one) in OWNERS), None)
    members = {index: None if one is memory else _describe(one, start) for index, one in buffers.items()}
    if memory is None:
        memory = np.asarray(_Memory(start, stop, list(buffers.values())))
    return _keep_alone(0, memory)._replace(members=members)


class _Memory:
    """A range of addresses as NumPy reads it. It keeps the buffers alive that cover it."""

    def __init__(self, start: int, stop: int, buffers: list[Any]) -> None:
        self.__array_interface__ = {
            "version": 3,
            "typestr": "|u1",
            "shape": (stop - start,),
            "data": (start, False),
        }
        self._buffers = buffers


def _describe(buffer: Any, start: int) -> View:
    offset = _find_address(buffer) - start
    if type(buffer) is memoryview:
        return View(
            False, buffer.format, buffer.shape or (), buffer.strides or (), offset, not buffer.readonly
        )
    return View(True, buffer.dtype, buffer.shape, buffer.strides, offset, buffer.flags.writeable)


def _find_address(buffer: Any) -> int:
    import numpy as np

    values = buffer if type(buffer) is np.ndarray else np.frombuffer(buffer, np.uint8)
    return int(values.__array_interface__["data"][0])


def _find_bounds(buffer: Any) -> tuple[int, int]:
    """Return its lowest address, and the one after its highest. An empty one overlaps nothing."""
    is_flat = type(buffer) in (*OWNERS, memoryview)
    if not (memoryview(buffer) if is_flat else buffer).nbytes:
        return 0, 0
    address = _find_address(buffer)
    if is_flat:
        return address, address + memoryview(buffer).nbytes
    reaches = [(length - 1) * stride for length, stride in zip(buffer.shape, buffer.strides, strict=True)]
    below = sum(reach for reach in reaches if reach < 0)
    above = sum(reach for reach in reaches if reach > 0)
    return address + below, address + above + buffer.itemsize
