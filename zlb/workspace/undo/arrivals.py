"""Makes room for results that arrive from other machines. Their size is known, so nothing is dropped in advance."""

import shutil
from contextlib import suppress
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.protocols.undo.retention import find_reserve

if TYPE_CHECKING:
    from zlb.workspace.undo.upkeep import Evictor


def fits_beside_reserve(folder: Path, size: int) -> bool:
    """Return whether so many bytes can be written without dropping a version. Raise `OSError`."""
    usage = shutil.disk_usage(folder)
    return usage.free >= size + find_reserve(usage.total)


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
            if not fits_beside_reserve(folder, next_bytes):
                self._evictor.make_room(folder, remaining_bytes)
