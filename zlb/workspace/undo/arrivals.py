"""Makes room for results that arrive from other machines. Their size is known, so nothing is dropped in advance."""

from __future__ import annotations

import shutil
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.protocols.undo.retention import find_reserve

if TYPE_CHECKING:
    from zlb.workspace.undo.upkeep import Evictor


class ArrivalRoom:
    """The disk space for one thread's transfers. It never waits for a delivery, so a node's thread may use it."""

    def __init__(self, state_dir: Path) -> None:
        self._state_dir = state_dir

    @cached_property
    def _evictor(self) -> Evictor:
        from zlb.workspace.undo.upkeep import Evictor  # most runs never fill a disk

        return Evictor(self._state_dir)

    def make(self, folder: Path, next_bytes: int, remaining_bytes: int) -> None:
        """Drop versions if the next write would cut into the reserve, and all that remains will then fit."""
        with suppress(OSError):  # the write reports that
            usage = shutil.disk_usage(folder)
            if usage.free < next_bytes + find_reserve(usage.total):
                self._evictor.make_room(folder, remaining_bytes)
