"""Checkpoints, as far as inputs leave them out: each result would change all items' keys.

A project includes none, whichever program has written it. A directory that the user sends lacks only those that a map
has open.
"""

import os
import re
import stat
import struct
from contextlib import suppress

HEADER = struct.Struct(">16s44xI4xI")
"""SQLite's mark, `user_version` and `application_id`."""
APPLICATION_ID = int.from_bytes(b"zlbm")
_PAGE_BYTES = 4096
_COMPANION = re.compile(r"(?:-wal|-shm|-journal|\.replaced-\d+)\Z")
_folders: dict[str, set[str]] = {}
"""By the name of a checkpoint or its spool: the real directories that have one."""
_open: dict[object, dict[str, set[str]]] = {}
"""The same for each open checkpoint, by its owner. Several threads change it."""


def note_checkpoint(path: str | os.PathLike[str]) -> None:
    _add(_folders, path, has_spool=True)


def note_opened(owner: object, path: str | os.PathLike[str], has_spool: bool) -> None:
    """Only commands have a spool, which holds their large output."""
    _add(_open.setdefault(owner, {}), path, has_spool)


def note_closed(owner: object) -> None:
    _open.pop(owner, None)


def is_checkpoint(folder: str, name: str) -> bool:
    """Return whether an entry of a directory is a checkpoint, or belongs to one."""
    return _contains(_folders, folder, name)


def has_checkpoint_header(path: str, status: os.stat_result) -> bool:
    """Recognise another program's checkpoint, its journal and its spool. Ask `is_checkpoint` first: see `store.py`."""
    if path.endswith(("-journal", ".output")):
        path = path.removesuffix("-journal").removesuffix(".output")
    elif status.st_size % _PAGE_BYTES or not stat.S_ISREG(status.st_mode):
        return False
    with suppress(OSError, struct.error):
        if os.path.isfile(path):
            with open(path, "rb", buffering=0) as file:
                return bool(HEADER.unpack(file.read(HEADER.size))[2] == APPLICATION_ID)
    return False


def is_open_checkpoint(folder: str, name: str) -> bool:
    return any(_contains(folders, folder, name) for folders in _open.copy().values())


def _add(folders: dict[str, set[str]], path: str | os.PathLike[str], has_spool: bool) -> None:
    forms = [os.path.abspath(path), os.path.realpath(path)]
    if has_spool:
        forms += [f"{form}.output" for form in forms]
    for folder, name in map(os.path.split, forms):
        folders.setdefault(name, set()).add(os.path.realpath(folder))


def _contains(folders: dict[str, set[str]], folder: str, name: str) -> bool:
    known = folders.get(name) or folders.get(_COMPANION.sub("", name))
    return known is not None and os.path.realpath(folder) in known
