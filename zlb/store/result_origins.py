"""Recognises arguments that a peer has returned as results. See `protocols/calls/host/kept_results.py`.

A result is a container of a pickle and its buffers. Each large part is noted by a sample of its bytes, which costs next
to nothing, and becomes the origin of a later blob with the same sample.

The peer is told to drop a result once nothing here refers to its `RemoteResult`. These do: the future, the memory in
which the result's arrays live, and the blobs that come from it.
"""

import weakref
from collections import deque

from zlb.core.ids import NodeId
from zlb.protocols.calls.result_part import ResultPart
from zlb.store.buffers import BUFFER_BYTES_MIN, locate_parts

SAMPLES = 1021
COMPARED_BYTES = 64 * 1024
"""Data is compared in steps that fit the CPU cache."""
LOOKALIKES_MAX = 64
"""Results with the same sample, such as sparse arrays, that a new blob is compared with."""

Sample = tuple[int, bytes]
_Lookalikes = deque[tuple["weakref.ref[RemoteResult]", int]]
"""Results, each with the offset of its part."""
_by_sample: weakref.WeakValueDictionary[Sample, _Lookalikes] = weakref.WeakValueDictionary()


class RemoteResult:
    """Blob `number` of a peer, which has arrived in `container`. Create it before the program can change that."""

    def __init__(self, node: NodeId, number: int, container: memoryview) -> None:
        self.node, self.number, self.memory = node, number, weakref.ref(container.obj)
        large = [part for part in locate_parts(container) if part.stop - part.start >= BUFFER_BYTES_MIN]
        if len(large) > 1:  # a future passes them on together: see `pickled_calls._pack_kept_result`
            large.append(slice(large[0].start, large[-1].stop))
        self._entries = [
            _by_sample.setdefault(take_sample(container[part]), deque(maxlen=LOOKALIKES_MAX))
            for part in large
        ]
        for lookalikes, part in zip(self._entries, large, strict=True):
            lookalikes.append((weakref.ref(self), part.start))
        weakref.finalize(container.obj, id, self).atexit = False  # which holds `self` until then


def find_origin(
    sample: Sample, data: memoryview, likely: object
) -> tuple[RemoteResult, ResultPart] | tuple[None, None]:
    """Return a result that `data` probably comes from, and where it is in there. `likely` is preferred."""
    found: tuple[RemoteResult, ResultPart] | tuple[None, None] = None, None
    lookalikes = list(_by_sample.get(sample, ()))
    for reference, offset in lookalikes:
        if (result := reference()) is None:
            continue
        found = result, ResultPart(result.node, result.number, offset)
        memory = result.memory() if len(lookalikes) > 1 and not likely else None
        if result is likely or (memory and is_equal(memoryview(memory)[offset : offset + len(data)], data)):
            break
    return found


def take_sample(data: memoryview) -> Sample:
    return len(data), bytes(data[:: len(data) // SAMPLES | 1])


def is_equal(known: memoryview, new: memoryview) -> bool:
    # Comparing memoryviews goes byte by byte; `startswith` uses memcmp.
    return (known.obj is new.obj and type(new.obj) is bytes) or all(
        bytes(known[start : start + COMPARED_BYTES]).startswith(new[start : start + COMPARED_BYTES])
        for start in range(0, len(new), COMPARED_BYTES)
    )
