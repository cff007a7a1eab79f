"""Gives a job the names of the other jobs' files, without their contents.

Snakefiles list files while they are parsed, as with `glob_wildcards`, and would otherwise find other samples on the
peer. A placeholder cannot be opened, so a rule that reads an undeclared file fails instead of seeing no data.
"""

import os
import stat
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress

from zlb.store.versions import Signature, sign_contents


@contextmanager
def place_names(sizes: Mapping[str, int]) -> Iterator[None]:
    """Create a placeholder for each of these paths that does not exist, and remove them afterwards."""
    created: dict[str, Signature] = {}
    folders: list[str] = []
    try:
        for path, size in sizes.items():
            if not os.path.lexists(path):
                _make_parents(path, folders)
                _create(path, size)
                created[path] = sign_contents(os.lstat(path))
        yield
    finally:
        for path, signature in created.items():
            _remove(path, signature)
        for folder in reversed(folders):
            with suppress(OSError):  # the job has written there
                os.rmdir(folder)


def _make_parents(path: str, folders: list[str]) -> None:
    parent = os.path.dirname(path)
    if parent and not os.path.isdir(parent):
        _make_parents(parent, folders)
        os.mkdir(parent)
        folders.append(parent)


def _create(path: str, size: int) -> None:
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0), "wb") as file:
        file.truncate(size)  # sparse
    if os.access(path, os.R_OK):  # root would read zeros, as would anybody on a file system without modes
        os.unlink(path)
        if sys.platform == "linux":
            os.mknod(path, stat.S_IFSOCK)
        else:
            os.symlink("not an input of this job", path)
    os.utime(path, (0, 0), follow_symlinks=False)


def _remove(path: str, signature: Signature) -> None:
    try:
        if sign_contents(os.lstat(path)) == signature:
            os.unlink(path)
    except FileNotFoundError:
        sys.stderr.write(f"zlb: the job has deleted {path!r}, which is not its input, so yours stays\n")
