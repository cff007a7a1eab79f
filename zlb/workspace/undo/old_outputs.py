"""For a workflow engine, which deletes a job's old outputs before it runs, and touches the new ones afterwards."""

import math
import os
from collections.abc import Mapping
from pathlib import Path

from zlb.drivers.system.directories import default_state_dir
from zlb.drivers.system.fresh_status import fresh_lexists
from zlb.workspace.undo.changes import FileChanges, NotKept
from zlb.workspace.undo.record import DeliveryLine
from zlb.workspace.undo.recorder import record_program
from zlb.workspace.warned import warn_once


def delete_old_outputs(root: str, outputs: Mapping[str, bool]) -> None:
    """Delete them as changes of this program. Each has whether it may be a directory. Raise `OSError`."""
    recorder = record_program(default_state_dir())
    recorder.hashed_bytes_max = math.inf  # the time of a delivered file will not tell whether it has changed
    with FileChanges(recorder, DeliveryLine(root, is_project=True)) as changes:
        for name, may_be_directory in outputs.items():
            try:
                for path in _list_entries(name, may_be_directory):
                    changes.delete(path)
            except NotKept as error:  # the engine deletes it
                warn_once("old outputs", f"zlb undo will not restore {name}: {error.strerror}")
    if changes.receipt:
        recorder.flush()


def _list_entries(name: str, may_be_directory: bool) -> list[Path]:
    """Each directory comes after its contents."""
    parent, last = os.path.split(os.path.abspath(name))
    path = Path(os.path.realpath(parent), last)
    if not fresh_lexists(path):
        return []
    if path.is_symlink() or path.is_file():
        return [path]
    if not (may_be_directory and path.is_dir()):
        return []
    walk = os.walk(path, topdown=False)
    return [*(Path(folder, child) for folder, folders, files in walk for child in folders + files), path]
