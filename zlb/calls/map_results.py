"""The iterator that `Grid.map` returns. It unpickles results in the thread that takes them."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from typing import Any, NamedTuple, TypeVar

from zlb.calls.mapping import Mapping
from zlb.calls.pickled_calls import unpack_results

T = TypeVar("T")


class _Raised(NamedTuple):
    """Stands among results for what a call has raised."""

    error: BaseException


class Results(Iterator[T]):
    """Results of a `map`, in order unless it was told otherwise. It has a length if the input has one.

    An exception that a call raised is raised here in its place, which ends the map. So does `close`. With an `order`,
    result i is that of call `order[i]`, and calls travel alone.
    """

    def __init__(self, mapping: Mapping, deadline: float | None, order: list[int] | None = None) -> None:
        self._mapping, self._order = mapping, order
        self._deadline = deadline
        self._values: list[Any] = []
        """Those that have arrived, the next one last, so that none is kept once it was taken."""
        self._number = 0
        self._begun = False
        self._turn = threading.RLock()
        """Held by the thread that waits for results: several may read one map."""

    def __len__(self) -> int:
        if self._mapping.size is None:
            raise TypeError("the input of this map has no length")
        return self._mapping.size

    def __iter__(self) -> Results[T]:
        return self

    def __next__(self) -> T:
        self._begun = True
        while True:
            try:
                value = self._values.pop()
            except IndexError:
                self._fill()
                continue
            if type(value) is _Raised:
                self.close()
                if isinstance(value.error, StopIteration):  # it would look like the end of the results
                    raise RuntimeError("a call raised StopIteration") from value.error
                raise value.error
            return value  # type: ignore[no-any-return]

    def _fill(self) -> None:
        """Unpack the next batch of results, unless another thread has done so meanwhile."""
        with self._turn:
            if self._values:
                return
            try:
                self._values = self._take_batch()
            except StopIteration:
                raise
            except BaseException:
                self.close()
                raise

    def _take_batch(self) -> list[Any]:
        if self._order is not None and self._number == len(self._order):
            raise StopIteration
        number = self._number if self._order is None else self._order[self._number]
        batch = self._mapping.wait(number, self._deadline)
        if batch is None:
            raise StopIteration
        count, results, where = batch
        self._number += count
        if isinstance(results, BaseException):
            raise results
        values, errors = unpack_results(results, where)
        if -1 in errors:
            raise errors[-1]
        for index, error in errors.items():
            values[index] = _Raised(error)
        values.reverse()
        return values

    def close(self) -> None:
        """Cancel what has not ended yet."""
        self._values = []
        self._mapping.close()

    def __del__(self) -> None:
        if self._begun:
            self._mapping.close()
        else:
            self._mapping.abandon()
