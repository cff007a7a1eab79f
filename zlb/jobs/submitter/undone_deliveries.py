"""Finds the deliveries of a detached job that `zlb undo` has taken back.

A collector that is killed has delivered files that `collected.db` lacks, so the next one gets those attempts again.
Only the record of changes knows of them.
"""

from contextlib import suppress

from zlb.core.errors import ZlbError
from zlb.drivers.system.fresh_status import fresh_stat
from zlb.workspace.undo.record import AnyLine, Delivered, DeliveryLine, Undoing, UndoRecord


class UndoneDeliveries:
    """A reader of one job's record. A delivery that had stopped halfway does not count, and is repeated whole."""

    def __init__(self, record: UndoRecord) -> None:
        self._record = record
        self._position = 0
        self._latest: tuple[int, str] = 0, ""
        self._complete: set[tuple[int, str]] = set()
        self._undone: set[tuple[int, str]] = set()

    def __contains__(self, item: tuple[int, str]) -> bool:
        """`item` is a number and a label."""
        return item in self._undone

    def read_on(self) -> None:
        lines: list[tuple[int, AnyLine]] = []
        with suppress(
            OSError, ZlbError
        ):  # `zlb undo` cannot have used such a record, and a delivery warns of it
            if fresh_stat(self._record.changes_path).st_size < self._position:  # the user has cleared it
                self._position = 0
            lines, self._position = self._record.read_lines(self._position)
        for _, line in lines:
            match line:
                case DeliveryLine():
                    self._latest = line.item, line.label
                case Delivered():
                    self._complete.add(self._latest)
                case Undoing():
                    self._undone |= self._complete
