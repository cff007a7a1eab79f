"""Follows a checkpoint that was moved or copied while it had a marker, which is filed under its former path."""

import os
from pathlib import Path

from zlb.maps.checkpoint.saved_deliveries import MARKERS_PREFIX
from zlb.workspace.undo.record import History, Moved, OpenRecord, UndoRecord


def list_other_markers(folder: Path) -> list[Path]:
    """Return the markers that are not in this `folder`."""
    return [marker for marker in folder.parent.glob(f"{MARKERS_PREFIX}*/*") if marker.parent != folder]


def follow_project(record: UndoRecord, checkpoint: Path) -> History:
    """Correct a record if its project is gone, and its checkpoint now has the same place in another directory."""
    history = record.read_history()
    former = Path(history.header.checkpoint)
    present = os.path.realpath(checkpoint)
    for place in {delivery.line.place for delivery in history.deliveries}:
        if former.is_relative_to(place) and not os.path.lexists(place):
            ending = os.sep + os.fspath(former.relative_to(place))
            if present.endswith(ending):
                with OpenRecord(record) as opened:
                    opened.write(Moved(place, present.removesuffix(ending)))
                return record.read_history()
    return history
