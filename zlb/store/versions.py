"""Answers "is this file unchanged?" from its status, without reading it. Workers import this too, so it stays light.

A *signature* is a few fields of a file's status. Each further field notices more changes, but also takes more harmless
events for one. So the choice depends on what may happen to the file between two looks:

    signature        fields                            stays the same after
    sign_file        mode, inode, size, mtime, ctime   reading
    sign_contents    device, inode, size, mtime        also a new link, a rename or chmod
    sign_copy        size, mtime                       also copying with its time, as to another machine

The `format_` functions give the texts that checkpoints, jobs and partial copies store. Those must never change.

No signature shows a second write within one tick of the file system's clock, which Git calls "racily clean". A file is
*settled* once that clock has advanced since its last change. Until then, only its contents can be compared. A
signature can also miss writes through a memory map, which `signature_trust.py` deals with.
"""

import os
import time

Signature = tuple[int, ...]
"""A plain tuple, because its text is part of the keys in `file_memory.py`."""

TICK_NS = 11_000_000
"""The clock of most file systems advances within this time."""
FINE_NS = 50_000_000
"""By then it certainly has."""
COARSE_NS = 2_000_000_000
"""The same for a file system that rounds its times to hundredths of a second or more."""


def sign_file(status: os.stat_result) -> Signature:
    """Return what stays the same while nobody touches the file at a path. Use this to skip reading a file.

    Only the ctime shows an edit whose author has restored the mtime. The inode shows a replacement where the ctime is
    the time of creation, as on Windows. The device is left out, because its number may differ after a restart.
    """
    return status.st_mode, status.st_ino, status.st_size, status.st_mtime_ns, status.st_ctime_ns


def sign_contents(status: os.stat_result) -> Signature:
    """Return what identifies one version of one file on this machine, under any of its names.

    It lacks the ctime, which zlb itself changes when it links or renames a file. The mtime also tells a new file from
    a deleted one whose inode it has got.
    """
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns


def sign_copy(status: os.stat_result) -> tuple[int, int]:
    """Return what a file has in common with its copies: the size and mtime, which manifests carry."""
    return status.st_size, status.st_mtime_ns


def sign_foreign_copy(status: os.stat_result) -> tuple[int, int]:
    """Return `sign_copy` in whole seconds, which is all that `tar` and some versions of `rsync -a` preserve."""
    return status.st_size, int(status.st_mtime)


# -- stored forms


def format_file(status: os.stat_result) -> str:
    """Return the stored form of `sign_file`, for an input whose digest is stored with it."""
    return f"{status.st_mode} {status.st_ino} {status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}"


def format_copy(status: os.stat_result) -> str:
    """Return the stored form of `sign_copy`, for a file without a digest, whose copy must count as unchanged."""
    return f"{status.st_size} {status.st_mtime_ns}"


def format_output(status: os.stat_result) -> str:
    """Return the stored signature of an output. Items choose its mtime, so only the ctime tells deliveries apart."""
    return f"{status.st_size} {status.st_mtime_ns} {status.st_ctime_ns}"


# -- two writes within one tick


def is_settled_at(changed_ns: int, clock_ns: int) -> bool:
    """Return whether a write would get another time than the last change, given the file system's clock."""
    return changed_ns < clock_ns


def read_clock(own_directory: str) -> int:
    """Return the time that a write would get now, by touching a directory of zlb's. Raise `OSError`."""
    os.utime(own_directory)
    return os.stat(own_directory).st_mtime_ns


def is_settled(status: os.stat_result) -> bool:
    """Return whether a user's file is settled. zlb must not touch its directory, so it allows for the longest tick."""
    changed_ns = max(status.st_mtime_ns, status.st_ctime_ns)
    is_rounded = status.st_ctime_ns % 10_000_000 == 0
    lag_ns = COARSE_NS if is_rounded else FINE_NS
    return is_settled_at(changed_ns, time.time_ns() - lag_ns)
