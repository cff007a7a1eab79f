"""Provides the submitter's path as a mount point on a machine that does not have it.

Where the account may write, as in its home, the directories are really made: covering their parent would keep items
from writing there. Removing a mount point would end the overlays on it, even those of other hosts with the same home.
So each worker puts a token into it, and whoever removes the last token can remove the directories (`leftovers.py`).
"""

import errno
import os
import re
import stat
import sys
from contextlib import suppress
from pathlib import Path

from zlb.workspace.directory.leftovers import count_made, note_token

assert sys.platform == "linux"

_TOKEN = re.compile(r"\.zlb-mount-[0-9a-f]+-\d+")
SYSTEM_PARENTS = "/", "/home"
"""Not even root makes directories in these."""


def reserve_mount_point(path: Path, work_path: str, may_be_empty: bool) -> str:
    """Return the parent that has to be covered, or nothing if `path` exists now. Raise `OSError`.

    With `may_be_empty`, an empty directory can be the project itself, and is left alone.
    """
    chain = [path, *path.parents]
    missing = next(count for count, folder in enumerate(chain) if os.path.exists(folder))
    nearest = str(chain[missing])
    _refuse_foreign(chain[missing:])
    is_writable = os.access(nearest, os.W_OK | os.X_OK)
    if missing and (nearest in SYSTEM_PARENTS or not is_writable):
        return nearest
    if not is_writable or path.is_file():
        return ""
    names = []
    with suppress(FileNotFoundError):
        names = os.listdir(path)
    made = [count_made(name) for name in names if _TOKEN.fullmatch(name)]
    is_wrongly_empty = not names and not may_be_empty
    if missing or made or is_wrongly_empty:
        token = path / f".zlb-mount-{os.urandom(6).hex()}-{max([missing, *made])}"
        note_token(work_path, token)
        token.mkdir(parents=True)
        _refuse_foreign(chain)
    return ""


def is_vacant(path: str) -> bool:
    """Return whether a mount at `path` would hide nothing. Raise `OSError`."""
    try:
        return all(map(_TOKEN.fullmatch, os.listdir(path)))
    except FileNotFoundError:
        return True


def _refuse_foreign(folders: list[Path]) -> None:
    """In a place like /tmp, any account could have made a directory, and swap it for one with other programs."""
    for folder in folders:
        if folder.parent.stat().st_mode & stat.S_IWOTH and folder.lstat().st_uid not in (0, os.geteuid()):
            raise PermissionError(errno.EACCES, f"{folder} belongs to another account")
