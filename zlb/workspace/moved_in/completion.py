"""Completes an item's moves in the submitter. Another machine has named the spares, so each is checked first."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.core import humanize
from zlb.workspace.moved_in import SPARE_MARK, MovedIn
from zlb.workspace.notices import DISCARDED_TOPIC
from zlb.workspace.outputs.file_delivery import has_same_contents
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.workspace.undo.changes import FileChanges

ReleaseSpare = Callable[[str, str], None]
"""Removes a spare directory that only its peer can see. It gets that peer, and the path."""


def complete_moves(
    marks: Mapping[str, MovedIn],
    stored: Mapping[str, Path],
    changes: FileChanges,
    peer: str,
    release: ReleaseSpare | None,
) -> None:
    """Call this after a delivery. Both mappings are by the rows' names, and `stored` lacks those that were dropped."""
    delivered = sorted(marks.keys() & stored.keys(), reverse=True)  # a directory follows its contents
    for name in delivered:
        changes.note_last_copy(stored[name], marks[name].origin)
    if not changes.delivery.line.is_project:  # only a project's workers leave spares, and are all trusted
        return
    dropped = [marks[name] for name in marks.keys() - stored.keys()]
    announce_spares(dropped, peer)
    for folder in _list_folders(marks.values()) - _list_folders(dropped):
        if peer and release and not os.access(folder, os.W_OK):
            release(peer, folder)
        else:
            shutil.rmtree(folder, ignore_errors=True)
    for name in delivered:
        origin, spare = marks[name]
        if spare == origin and not _remove_spare(Path(spare), stored[name]):
            text = f"an item has moved {origin} into the project, but it could not be removed from there"
            warn_once(f"{DISCARDED_TOPIC}: unmoved", f"{text}. Further such files are not named")


def announce_spares(marks: Iterable[MovedIn], peer: str) -> None:
    """Name the hidden spares of outputs that were not delivered."""
    where = peer and f", on {humanize.shorten(peer)}"
    for folder in _list_folders(marks):
        text = f"an item has removed an outside file, and its own files were not all delivered: they are in {folder}"
        warn_once(f"{DISCARDED_TOPIC}: {folder}", text + where)


def _list_folders(marks: Iterable[MovedIn]) -> set[str]:
    return {mark.spare for mark in marks if os.path.basename(mark.spare).startswith(SPARE_MARK)}


def _remove_spare(spare: Path, delivered: Path) -> bool:
    """Return whether it is gone. It stays if it has changed since, or a new file has taken its name."""
    with suppress(OSError):  # the result tells; a repeated delivery finds it gone
        if os.path.samestat(spare.lstat(), delivered.lstat()):
            return False
        if spare.is_symlink():
            if spare.readlink() == delivered.readlink():
                spare.unlink()
        elif spare.is_dir():
            spare.rmdir()
        elif has_same_contents(delivered, spare):
            spare.unlink()
    return not os.path.lexists(spare)
