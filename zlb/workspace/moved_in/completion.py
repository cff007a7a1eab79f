"""Completes an item's moves in the submitter. Another machine has named the spares, so each is checked first.

A *spare* is the kept copy of a user's file that an item has moved or removed: see this package's `__init__.py`.
"""

import os
import shutil
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from zlb.core import humanize
from zlb.drivers.system.batched_flushes import sync_outputs
from zlb.drivers.system.fresh_status import fresh_lstat
from zlb.workspace.moved_in import SPARE_MARK
from zlb.workspace.notices import DISCARDED_TOPIC
from zlb.workspace.outputs.container import OutputRow
from zlb.workspace.outputs.file_delivery import has_same_contents
from zlb.workspace.outputs.output_files import shorten_path
from zlb.workspace.warned import warn_once

if TYPE_CHECKING:
    from zlb.workspace.undo.changes import FileChanges
    from zlb.workspace.undo.recorder import Recorder


class SpentSpares(NamedTuple):
    """The spare directories of an item whose files were delivered. They may go once those are durable."""

    folders: set[str]
    peer: str
    directory: str
    delivered: list[str]
    """Their names in `directory`."""
    recorder: Recorder
    """Its record keeps `zlb undo` from deleting them."""


ReleaseSpare = Callable[[SpentSpares], None]
"""Passes them to `remove_spares` soon, with those of other items."""


def complete_moves(
    rows: Sequence[OutputRow],
    stored: Mapping[str, Path],
    changes: FileChanges,
    peer: str,
    release: ReleaseSpare | None,
) -> None:
    """Call this after a delivery. `stored` is by the rows' names, and lacks those that were dropped."""
    marks = {row.name: row.moved_in for row in rows if row.moved_in}
    delivered = sorted(marks.keys() & stored.keys(), reverse=True)  # a directory follows its contents
    from_scratch = {row.name for row in rows if row.is_from_scratch}
    for name in delivered:
        changes.note_last_copy(stored[name], marks[name].origin, name in from_scratch)
    line = changes.delivery.line
    if not line.is_project:  # only a project's workers leave spares, and are all trusted
        return
    dropped = [row for row in rows if row.name not in stored]
    announce_spares(dropped, peer)
    names = [shorten_path(stored[name], line.place) for name in delivered]
    spent = SpentSpares(
        _list_folders(rows) - _list_folders(dropped), peer, line.place, names, changes.recorder
    )
    # A file that was put back cannot wait for a batch: whoever sees the item's result expects it to be gone.
    put_back = [name for name in delivered if marks[name].spare == marks[name].origin]
    if put_back and _flush([spent]):
        for name in put_back:
            origin = marks[name].origin
            if not _remove_spare(Path(origin), stored[name]):
                text = f"an item has moved {origin} into the project, but it could not be removed from there"
                warn_once(f"{DISCARDED_TOPIC}: unmoved", f"{text}. Further such files are not named")
    if spent.folders and release:
        release(spent)
    elif spent.folders:
        remove_spares([spent])


def remove_spares(batch: Sequence[SpentSpares]) -> list[tuple[str, str]]:
    """Return the peer and the path of each directory that only its peer can remove."""
    if not _flush(batch):
        return []
    remote = []
    for spent in batch:
        for folder in spent.folders:
            if spent.peer and not os.access(folder, os.W_OK):
                remote.append((spent.peer, folder))
                continue
            shutil.rmtree(folder, ignore_errors=True)  # another item may have removed it
            if os.path.lexists(folder):
                warn_once("spent spares", f"cannot remove the spares of delivered files, such as {folder}")
    return remote


def _flush(batch: Sequence[SpentSpares]) -> bool:
    """Return whether the delivered files would survive a power cut."""
    names: defaultdict[str, list[str]] = defaultdict(list)
    for spent in batch:
        names[spent.directory] += spent.delivered
    try:
        for directory, delivered in names.items():
            sync_outputs(directory, delivered)
        for recorder in {spent.recorder for spent in batch}:
            recorder.flush()
    except OSError as error:
        text = f"cannot flush the files that items have moved into the project ({error.strerror})"
        warn_once(
            f"{DISCARDED_TOPIC}: unflushed", f"{text}, so their originals or {SPARE_MARK}* stay outside"
        )
        return False
    return True


def announce_spares(rows: Iterable[OutputRow], peer: str) -> None:
    """Name the hidden spares of outputs that were not delivered."""
    if folders := " and ".join(sorted(_list_folders(rows))):
        where = peer and f", on {humanize.shorten(peer)}"
        text = f"an item has removed an outside file, and its own files were not all delivered: they are in {folders}"
        warn_once(f"{DISCARDED_TOPIC}: {folders}", text + where)


def _list_folders(rows: Iterable[OutputRow]) -> set[str]:
    folders: set[str] = set()
    for row in rows:
        if row.moved_in and row.moved_in.spare != row.moved_in.origin:
            folders.update((row.moved_in.spare, *row.second_spares))
    return {folder for folder in folders if os.path.basename(folder).startswith(SPARE_MARK)}


def _remove_spare(spare: Path, delivered: Path) -> bool:
    """Return whether it is gone. It stays if it has changed since, or a new file has taken its name."""
    with suppress(OSError):  # the result tells; a repeated delivery finds it gone
        if os.path.samestat(fresh_lstat(spare), delivered.lstat()):
            return False
        if spare.is_symlink():
            if spare.readlink() == delivered.readlink():
                spare.unlink()
        elif spare.is_dir():
            spare.rmdir()
        elif has_same_contents(delivered, spare):
            spare.unlink()
    return not os.path.lexists(spare)
