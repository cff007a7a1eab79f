"""Finds a job's project after it was renamed, and tells it from a copy that has taken its name.

A directory keeps its inode when it is renamed, and its files keep their ctimes. A copy keeps neither. But a new
directory may get the inode of a deleted one, and some file systems number their inodes anew at each mount. So:

* The old path is the project if it has the inode, or one of the files as the job has sent or written it.
* The working directory, or one above it, is the project if it has both.
* Otherwise any directory at the old path takes the files, with a warning: the project may have been restored there.
"""

import logging
import os
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from zlb.core import humanize
from zlb.jobs.folder import encode_path
from zlb.jobs.stored.formats import SubmissionNote
from zlb.jobs.submitter.collected import Collected

log = logging.getLogger("zlb")


def locate_project(collected: Collected, note: SubmissionNote) -> str | None:
    """Return the project's present root; None if it is not found. Without a `project_inode`, it is not looked for."""
    root = note.destination.project_root
    if not note.project_inode or _read_inode(root) == note.project_inode or collected.recognises(root, root):
        return root
    with suppress(FileNotFoundError):  # the working directory was deleted
        for folder in map(os.fspath, (Path.cwd(), *Path.cwd().parents)):
            has_inode = _read_inode(folder) == note.project_inode
            if has_inode and collected.recognises(root, folder) is not False:
                return folder
    return root if os.path.isdir(root) else None


def locate_directory(collected: Collected) -> str:
    """Return the present path of the directory in which the job was submitted."""
    note = collected.read_note()
    root = note.destination.project_root
    return _rebase(note.destination.directory, root, locate_project(collected, note) or root)


def follow_project(collected: Collected) -> bool:
    """Make the job's records name the project's present root. Return False if that is not found.

    The caller holds the lock of collecting. Raise `OSError` or `sqlite3.Error`.
    """
    note = collected.read_note()
    old = note.destination.project_root
    new = locate_project(collected, note)
    if new is None:
        return False
    if not note.project_inode or (new == old and _read_inode(new) == note.project_inode):
        return True
    is_replaced = new == old and collected.recognises(old, old) is False
    folder = collected.folder
    record = folder.read_record()
    if record.checkpoint:  # first, because only the note shows that this is still to do
        folder.write_record(
            replace(record, checkpoint=encode_path(_rebase(record.checkpoint_path, old, new)))
        )
    destination = note.destination
    destination.directory = _rebase(destination.directory, old, new)
    destination.spool = _rebase(destination.spool, old, new)
    destination.project_root = new
    destination.project_parts = tuple(
        _follow_part(collected, new, *part) for part in destination.project_parts
    )
    note.project_inode = _read_inode(new)
    collected.rename_directory(old, new)
    collected.write_note(note)
    collected.commit()
    if new != old:
        log.warning("the project of %s was renamed, so its files go to %s", folder.job, humanize.text(new))
    elif is_replaced:
        text = "%s is now another directory than when %s was submitted, and gets its files. zlb undo takes them back"
        log.warning(text, humanize.text(old), folder.job)
    return True


def _follow_part(collected: Collected, root: str, name: str, old: str) -> tuple[str, str]:
    """An included part stays where it is, unless it has moved with the root, as when their parent is renamed."""
    new = os.path.normpath(os.path.join(root, name))
    if os.path.lexists(old) or not os.path.exists(new) or collected.recognises(old, new) is False:
        return name, old
    collected.rename_directory(old, new)
    return name, new


def explain_missing_project(root: str) -> str:
    return f"its project {root} is gone. If it was renamed, run zlb wait in it. Otherwise create that directory again"


def _read_inode(path: str) -> int:
    try:
        return os.stat(path).st_ino
    except FileNotFoundError, NotADirectoryError:
        return 0


def _rebase(path: str, old: str, new: str) -> str:
    if new == old or not Path(path).is_relative_to(old):
        return path
    return os.fspath(new / Path(path).relative_to(old))
