"""In a worker's parent: removes what the worker has left outside its directory. Workers are killed, so they cannot."""

import os
from contextlib import suppress
from pathlib import Path

from zlb.drivers.system.locks import claim_file
from zlb.drivers.system.whole_files import remove_entry
from zlb.workspace.moved_in import MOVES_NOTE

SLOT_NOTE = "slot"
"""A file in the worker's directory, with the path of its portable copy of a project."""
TREE = "tree"
TOKEN_NOTE = "mount-token"
"""Begins the names of others, each with the path of its token in a mount point: see `mount_points.py`."""


def remove_leftovers(work_path: str, was_busy: bool) -> None:
    """The copy of a worker that `was_busy` may hold any amount of unfinished output, and is not kept."""
    _rescue_moved_in(work_path)
    release_mount_points(work_path)
    if not was_busy:
        return
    with suppress(OSError):  # it had no copy, or the next worker cleans that
        slot = _read_path(work_path, SLOT_NOTE)
        if lock := claim_file(slot / "lock"):
            with lock:
                remove_entry(str(slot / TREE))


def _rescue_moved_in(work_path: str) -> None:
    note = Path(work_path, MOVES_NOTE)
    if not (note.exists() and note.stat().st_size):
        return
    from zlb.workspace.moved_in.spares import rescue_unsurveyed
    from zlb.workspace.moved_in.watch import MoveWatch
    from zlb.workspace.warned import warn_once

    watch = MoveWatch(work_path)
    watch.read_note()
    for text in rescue_unsurveyed(watch):
        warn_once(text, text)


def note_token(work_path: str, token: Path) -> None:
    count = len(_list_token_notes(work_path))
    name = f"{TOKEN_NOTE}-{count:06}" if count else TOKEN_NOTE
    Path(work_path, name).write_bytes(os.fsencode(token))


def release_mount_points(work_path: str) -> None:
    """The latest goes first, because an earlier one has made the parents that they share."""
    for name in reversed(_list_token_notes(work_path)):
        with suppress(OSError):  # other workers still have their tokens
            token = _read_path(work_path, name)
            for folder in (token, *token.parents[: count_made(token.name)]):
                folder.rmdir()


def _list_token_notes(work_path: str) -> list[str]:
    try:
        return sorted(name for name in os.listdir(work_path) if name.startswith(TOKEN_NOTE))
    except OSError:  # the worker has made no directory
        return []


def count_made(token: str) -> int:
    """Return how many directories were made for the mount point that has this token."""
    return int(token.rpartition("-")[2])


def _read_path(work_path: str, name: str) -> Path:
    if not (path := Path(work_path, name).read_bytes()):
        raise FileNotFoundError("the worker was killed before it had written the path")
    return Path(os.fsdecode(path))
