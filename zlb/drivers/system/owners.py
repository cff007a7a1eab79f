"""Compares the owners of files. In a user namespace, those of all other accounts seem to belong to `nobody`."""

import os
import sys

NOBODY = 65534


def is_own(path: str | os.PathLike[str]) -> bool:
    """Return whether it certainly belongs to this process's account. Raise `OSError`."""
    if sys.platform == "win32":
        return False
    owner = os.stat(path).st_uid
    if sys.platform == "linux" and owner == os.geteuid() == NOBODY:
        try:
            os.close(os.open(path, os.O_RDONLY | os.O_NOATIME))  # only its real owner may
        except PermissionError:
            return False
    return owner == os.geteuid()


def have_same_owner(one: str, other: str) -> bool:
    """Return whether that is certain. Raise `OSError`."""
    owner = os.stat(one).st_uid
    return sys.platform != "win32" and owner != NOBODY and owner == os.stat(other).st_uid
