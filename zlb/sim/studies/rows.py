"""The parts that all studies share: their description, and their results as a table or CSV."""

import csv
import io
import math
from collections.abc import Callable, Sequence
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


def as_csv(rows: Sequence[Row]) -> str:
    """Return all fields of all rows as CSV, with a heading. Numbers are not rounded."""
    out = io.StringIO()
    names = [field.name for field in fields(rows[0])]
    writer = csv.writer(out, lineterminator="\n")
    writer.writerow(names)
    writer.writerows([getattr(row, name) for name in names] for row in rows)
    return out.getvalue()
