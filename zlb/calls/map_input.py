"""Reads the input of a `map`, and takes a snapshot of each item.

A generator may yield the same buffer again and again with new contents, and a call may change its argument. So a row
of arguments is pickled as soon as it is read, on its own, unless it is immutable. That also tells its size, by which
the read-ahead is bounded. Rows that share a batch are pickles within the batch's pickle.
"""

from __future__ import annotations

import operator
import pickle
import sys
from collections import deque
from collections.abc import Iterable, Iterator, Sequence, Sized
from concurrent.futures import Future
from functools import partial
from itertools import chain, islice, repeat
from typing import Any

from zlb.calls.pickled_calls import PackedArguments, pack_calls
from zlb.calls.process_state import CallOnLoad
from zlb.calls.shared import Shared
from zlb.calls.worker.results import SCALARS

SHORT_TEXT = 1024
"""Strings and bytes up to this length, and tuples of up to `SHORT_TUPLE` items, count as having no size."""
SHORT_TUPLE = 8
CHUNK_ROWS, CHUNK_BYTES = 1024, 1 << 20
"""A collection is read in steps of at most this size."""
_COLLECTIONS = (range, list, tuple, str, bytes, repeat)

PlainRow = tuple[Any, ...]
"""Arguments that are small and immutable."""


class PackedRow:
    """The arguments of one call, or the error that says why they cannot be sent."""

    __slots__ = ("arguments", "error", "inputs", "is_alone", "size")

    def __init__(self, row: Sequence[object], name: str) -> None:
        self.error: Exception | None = None
        self.inputs: dict[int, Future[Any]] = {}
        try:
            self.arguments, self.inputs = pack_calls([row], {}, name)
        except Exception as error:  # noqa: BLE001 - raised in place of the result
            self.arguments, self.error = PackedArguments((), b"", ()), error
        head, tail, buffers = self.arguments[:3]
        own = [blob.size for blob in head + buffers if not blob.is_lent]
        self.size = max(1, len(tail) + sum(own))
        self.is_alone = bool(own or self.inputs or self.error)
        """Whether it needs a batch of its own: it has large data, futures or an error."""

    def __iter__(self) -> Iterator[PackedRow]:
        """To `pack_calls` it is a row, and not one of scalars."""
        yield self

    def __reduce__(self) -> tuple[object, ...]:
        # Only names of the standard library, so that peers of every release can load it.
        buffers = [pickle.PickleBuffer(blob.lend()) for blob in self.arguments.buffers]
        call = CallOnLoad(
            partial(pickle.loads, buffers=buffers) if buffers else pickle.loads, self.arguments.tail
        )
        return operator.getitem, (CallOnLoad(operator.getitem, call, 0), 0)


Row = PlainRow | PackedRow


class MapInput:
    """The rows of `zip(*iterables)`. One thread at a time may read."""

    def __init__(self, iterables: tuple[Iterable[Any], ...], name: str) -> None:
        sizes = [_measure(iterable) for iterable in iterables]
        self.size = None if None in sizes else min((size for size in sizes if size is not None), default=0)
        self.is_collection = all(map(_is_collection, iterables))
        """Whether reading runs no code of the program. Then it never blocks, and any thread may do it."""
        self._rows, self._name = zip(*iterables, strict=False), name
        self._chunk: deque[PlainRow] = deque()

    def read(self, count_max: int) -> tuple[list[Row], int]:
        """Return the next rows and their size in bytes; no rows at the end. Raise what the input raises.

        From an iterator this is a single row, which can then start while the iterator blocks.
        """
        if not self._chunk:
            chunk: list[Any] = list(
                islice(self._rows, min(count_max, CHUNK_ROWS) if self.is_collection else 1)
            )
            if SCALARS.issuperset(map(type, chain.from_iterable(chunk))):
                return chunk, 0
            self._chunk.extend(chunk)
        rows: list[Row] = []
        size = 0
        while self._chunk and size < CHUNK_BYTES and len(rows) < count_max:
            if all(map(_is_plain, row := self._chunk.popleft())):
                rows.append(row)
            else:
                rows.append(packed := PackedRow(row, self._name))
                size += packed.size
        return rows, size


def pack_rows(rows: Sequence[Row], name: str) -> tuple[PackedArguments, dict[int, Future[Any]]]:
    """Return the arguments of a batch, and the futures among them. Raise the error of a row that has one."""
    if len(rows) == 1 and isinstance(row := rows[0], PackedRow):
        if row.error:
            raise row.error
        return row.arguments, row.inputs
    return pack_calls(rows, {}, name)  # type: ignore[arg-type]  # see `PackedRow.__iter__`


def _is_plain(value: Any) -> bool:
    kind = type(value)
    if kind is str or kind is bytes:
        return len(value) <= SHORT_TEXT
    if kind is tuple:
        return len(value) <= SHORT_TUPLE and all(
            type(item) is not tuple and _is_plain(item) for item in value
        )
    return kind in SCALARS or kind is Shared


def _is_collection(iterable: object) -> bool:
    return type(iterable) in _COLLECTIONS or type(iterable) is getattr(
        sys.modules.get("numpy"), "ndarray", None
    )


def _measure(iterable: Iterable[Any]) -> int | None:
    try:
        return len(iterable) if isinstance(iterable, Sized) else None
    except OverflowError:  # a range beyond sys.maxsize is read like an endless iterator
        return None
