"""Runs a command for each item, as a `map` whose failures do not end it."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Sized
from contextlib import closing
from typing import Any

from zlb.calls.commands.items import CommandPlan
from zlb.calls.commands.template import Item
from zlb.calls.map.result_iterator import CallOutcome, list_outcomes


def run_commands(
    grid: Any,
    plan: CommandPlan,
    items: Iterable[Item],
    ordered: bool,
    shows_progress: bool,
    **options: object,
) -> Generator[tuple[Item, CallOutcome]]:
    """Yield each item with its outcome. `grid` is a `zlb.Grid`, and `options` are for its `map`."""
    pending: dict[int, Item] = {}

    def list_arguments() -> Iterator[object]:
        for index, item in enumerate(items):
            pending[index] = item
            yield plan.make_arguments(item, index + 1)

    rows = _Counted(list_arguments(), len(items)) if isinstance(items, Sized) else list_arguments()
    with closing(
        grid.map(plan.make_function(), rows, ordered=ordered, progress=shows_progress, **options)
    ) as results:
        for outcome in list_outcomes(results):
            yield pending.pop(outcome.number), outcome


class _Counted:
    def __init__(self, rows: Iterator[object], size: int) -> None:
        self._rows, self._size = rows, size

    def __iter__(self) -> Iterator[object]:
        return self._rows

    def __len__(self) -> int:
        return self._size
