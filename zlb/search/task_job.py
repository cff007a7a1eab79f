"""Calls of a named task: a job whose results are values."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from zlb.core.grid_errors import JobFailed
from zlb.search.job import Job


class TaskJob(Job):
    """Calls of a named task: iterate over their results in order, await them, or ask for the `result`, a list.

    A call that has raised an exception raises `zlb.JobFailed` in its place. At trackers the job outlives this program.
    """

    _results: Iterator[Any] | None = None

    def __len__(self) -> int:
        return self.progress().size

    def __next__(self) -> Any:
        """Return the next result, as of an iterator."""
        if self._results is None:
            self._results = iter(self)
        return next(self._results)

    def __iter__(self) -> Iterator[Any]:
        """Yield each result as soon as it is there, and those before it."""
        early: dict[int, bytes] = {}
        number = 0
        for n, packed in super().__iter__():
            early[n] = packed
            while number in early:
                yield self._read(number, early.pop(number))
                number += 1

    def result(self, timeout: float | None = None) -> list[Any]:
        """Return all results in order, once the job has ended. See `Job.result` for what it raises."""
        return [self._read(n, packed) for n, packed in super().result(timeout)]

    def _read(self, number: int, packed: bytes) -> Any:
        from zlb.calls.named_tasks import read_result

        value, error = read_result(packed)
        if error:
            raise JobFailed(f"call {number} of {self.id} raised {error}")
        return value
