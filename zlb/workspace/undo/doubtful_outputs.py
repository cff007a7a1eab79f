"""Keeps the outputs that `zlb undo` takes back although they may be all that remains of a temporary file.

A call has read and removed that file, which had appeared while the call ran. It was probably the call's own scratch
file, written by compiled code, so it must not block undoing. But an input that has just arrived looks the same, so
these copies never expire, unlike the versions in a record.
"""

import os
import tempfile

from zlb.drivers.system.batched_flushes import sync_outputs
from zlb.protocols.undo.steps import Action, UndoStep
from zlb.workspace.moved_in import SPARE_MARK
from zlb.workspace.undo.record import UndoRecord
from zlb.workspace.undo.versions import copy_version
from zlb.workspace.warned import warn_on_stderr


class DoubtfulOutputs:
    """The lasting copies of one undo. They are in the state directory, where no program takes them for data."""

    def __init__(self, record: UndoRecord) -> None:
        self._record = record
        self._folder = ""
        self._shortened: set[str] = set()
        """The files that have only been cut since they were copied, so that the copy has all their lines."""

    def keep(self, position: int, step: UndoStep, origin: str) -> None:
        """Call this before each step is reversed, with an `origin` if its file is doubtful. Raise `OSError`."""
        if origin and step.path not in self._shortened and os.path.isfile(step.path):
            self._copy(position, step.path, origin)
            self._shortened.add(step.path)
        if step.action is not Action.APPEND:
            self._shortened.discard(step.path)

    def _copy(self, position: int, path: str, origin: str) -> None:
        if not self._folder:
            prefix = f"{SPARE_MARK}{self._record.job}-"
            self._folder = tempfile.mkdtemp(prefix=prefix, dir=self._record.state_dir)
        target = os.path.join(self._folder, os.path.splitdrive(path)[1].lstrip(os.sep))
        if os.path.lexists(target):  # several items have replaced it
            target += f".{position}"
        os.makedirs(os.path.dirname(target), exist_ok=True)
        copy_version(path, target)
        sync_outputs(os.fspath(self._record.state_dir), [os.path.relpath(target, self._record.state_dir)])
        text = f"calls have removed temporary files such as {origin}. In case those were inputs"
        warn_on_stderr(self._folder, f"{text}, the calls' outputs stay in {self._folder} until you delete it")
