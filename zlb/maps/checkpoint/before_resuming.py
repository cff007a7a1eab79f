"""The first step of each run with a checkpoint. It loads `resumption.py` only if there may be something to undo."""

from pathlib import Path

from zlb.maps.checkpoint.saved_deliveries import (
    MARKERS_PREFIX,
    ListLabels,
)
from zlb.maps.older.unsaved_names import report_unsaved_names
from zlb.workspace import UNDO_FOLDER


def prepare_to_resume(state_dir: Path, checkpoint: Path, list_labels: ListLabels) -> None:
    """Undo what the checkpoint lacks. Call this before any input of the run is read. Raise `ZlbError`."""
    report_unsaved_names(checkpoint)
    if any((state_dir / UNDO_FOLDER).glob(f"{MARKERS_PREFIX}*")):
        from zlb.maps.checkpoint.resumption import undo_unsaved

        undo_unsaved(state_dir, checkpoint, list_labels)
