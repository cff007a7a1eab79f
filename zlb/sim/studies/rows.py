"""The parts that all studies share: their description, and their results as a table, a plot or CSV."""

from __future__ import annotations

import csv
import io
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any, NamedTuple, get_type_hints

Row = Any
"""A frozen dataclass, the same for all rows of a study."""
Say = Callable[[str], None]
"""Shows a line of progress. Studies call it after each part, as some take minutes."""


@dataclass(frozen=True, slots=True)
class Column:
    """Annotates a row field that the table shows. `form` formats its values, as in `{:.2f}`."""

    heading: str
    form: str = "{}"
    after: str = ""
    """The field whose column this one follows, if not in the order of the CSV."""

    def text(self, value: object) -> str:
        """Format a value; return an empty text for None. An infinite time is shown as "never"."""
        if value == math.inf:
            return "never"
        return "" if value is None else self.form.format(value)


class Study(NamedTuple):
    """A study of `zlb sim study`: the dataclass of its rows, and its functions. The command has its question.

    `run` returns the rows, and `draw` plots them on matplotlib's axes. `basis` says which parts are zlb's own code, and
    which are only a model.
    """

    row_type: type
    run: Callable[[Say], Sequence[Row]]
    draw: Callable[[Sequence[Row], Any], None]
    basis: str

    @property
    def columns(self) -> dict[str, Column]:
        """The table's columns in order, by field name."""
        hints = get_type_hints(self.row_type, include_extras=True)
        columns = {name: column for name in hints for column in getattr(hints[name], "__metadata__", ())}

        def position(name: str) -> tuple[int, bool]:
            after = columns[name].after
            return list(columns).index(after or name), bool(after)

        return {name: columns[name] for name in sorted(columns, key=position)}

    def cells(self, row: Row) -> list[str]:
        """Return the cells of a table's row."""
        return [column.text(getattr(row, name)) for name, column in self.columns.items()]


def plot_lines(rows: Sequence[Row], axes: Any, by: str, x: str, y: str) -> None:
    """Plot field `y` over field `x`, a line for each value of the field `by`."""
    for name in dict.fromkeys(getattr(row, by) for row in rows):
        points = [row for row in rows if getattr(row, by) == name]
        axes.plot([getattr(row, x) for row in points], [getattr(row, y) for row in points], "o-", label=name)


def split_axes(axes: Any, *widths: int) -> Any:
    """Replace `axes` with a row of panels of these relative widths. Its title becomes that of the figure."""
    figure = axes.figure
    figure.suptitle(axes.get_title())
    axes.remove()
    return figure.subplots(1, len(widths), width_ratios=widths)


def plot_bars(
    axes: Any, names: Sequence[str], series: Mapping[str, Sequence[float]], label: str, form: str = "{:.3g}"
) -> None:
    """Draw a group of labelled horizontal bars for each name, with one bar of each series."""
    height = 0.8 / len(series)
    for number, (legend, values) in enumerate(series.items()):
        bars = axes.barh([row + number * height for row in range(len(names))], values, height, label=legend)
        axes.bar_label(bars, fmt=form, padding=2, fontsize=8)
    axes.set_yticks([row + 0.4 - height / 2 for row in range(len(names))], names, fontsize=9)
    axes.invert_yaxis()
    axes.margins(x=0.3)
    axes.set_xlabel(label)
    if len(series) > 1:
        axes.legend(loc="lower center", bbox_to_anchor=(0.5, 1), ncols=2, fontsize=9)


def mark_bars(
    axes: Any, bars: Sequence[object], values: Sequence[float | None], marker: str, **style: object
) -> None:
    """Mark a value on each horizontal bar that has one."""
    points = [(value, bar) for value, bar in zip(values, bars, strict=True) if value is not None]
    axes.plot([value for value, _ in points], [bar for _, bar in points], marker, **style)


def label_log_bars(axes: Any, minimum: float, label: str) -> None:
    """Order horizontal bars from the top, on a logarithmic axis that starts at `minimum`."""
    axes.invert_yaxis()
    axes.set_xscale("log")
    axes.set_xlim(left=minimum)
    axes.xaxis.set_major_formatter("{x:g}")
    axes.set_xlabel(label)


def as_csv(rows: Sequence[Row]) -> str:
    """Return all fields of all rows as CSV, with a heading. Numbers are not rounded."""
    out = io.StringIO()
    names = [field.name for field in fields(rows[0])]
    writer = csv.writer(out, lineterminator="\n")
    writer.writerow(names)
    writer.writerows([getattr(row, name) for name in names] for row in rows)
    return out.getvalue()
