"""Where a directory's data really is. Only Linux tells; elsewhere, everything counts as a local disk."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from functools import lru_cache
from typing import Literal

Medium = Literal["disk", "memory", "network"]

BOOT_ID_PATH = "/proc/sys/kernel/random/boot_id"
LOCAL_TYPES = b"ext2", b"ext3", b"ext4", b"xfs", b"btrfs", b"zfs", b"f2fs", b"tmpfs"
"""Only one machine at a time can mount these."""
MEMORY_TYPES = b"tmpfs", b"ramfs"
NETWORK_TYPES = (
    *(b"nfs", b"cifs", b"smb", b"afs", b"9p", b"virtiofs", b"vboxsf", b"fuse.sshfs", b"fuse.glusterfs"),
    *(b"lustre", b"gpfs", b"ceph", b"fuse.ceph", b"beegfs", b"panfs", b"wekafs"),
)
"""How the names of their types begin."""
RENUMBERING_TYPES = b"fuse.", b"cifs", b"smb", b"9p", b"overlay"
"""The same for `renumbers_inodes`."""


def find_medium(directory: str) -> Medium:
    kind = _read_type(directory)
    if kind in MEMORY_TYPES:
        return "memory"
    return "network" if kind.startswith(NETWORK_TYPES) else "disk"


def _read_type(directory: str) -> bytes:
    with suppress(OSError):
        return read_device_type(os.stat(directory).st_dev)
    return b""


def read_device_type(device: int) -> bytes:
    """Return the type of the file system with this `st_dev`; empty if it is unknown."""
    if sys.platform == "linux":
        with suppress(OSError), open("/proc/self/mountinfo", "rb") as mounts:
            wanted = b"%d:%d" % (os.major(device), os.minor(device))
            for fields in map(bytes.split, mounts):
                if fields[2] == wanted:
                    return fields[fields.index(b"-") + 1]
    return b""


@lru_cache
def identify_local_disk(device: int) -> bytes:
    """Return what even a clone of the disk with this `st_dev` lacks. Return nothing unless it is surely local."""
    if read_device_type(device) not in LOCAL_TYPES:
        return b""
    if os.path.ismount(BOOT_ID_PATH):  # a container has made up its own, and may still have the host's disk
        return b""
    return b"%s %d" % (identify_boot()[:13], device)


@lru_cache
def renumbers_inodes(device: int) -> bool:
    """Return whether this `st_dev` is a mount that shows another disk with inode numbers of its own, as sshfs does."""
    if not read_device_type(device).startswith(RENUMBERING_TYPES):
        return False
    return device != os.stat(os.sep).st_dev  # a container's own files are an overlay


def count_free_inodes(directory: str) -> int | None:
    """Return None if the file system has no fixed number of them, like Btrfs and NTFS. Raise `OSError`."""
    if sys.platform != "win32":
        status = os.statvfs(directory)
        if status.f_files:
            return status.f_favail
    return None


def identify_boot() -> bytes:
    """Return what differs after a restart, in which the file systems may have lost data that was not flushed."""
    with suppress(OSError), open(BOOT_ID_PATH, "rb") as file:
        return file.read()
    import psutil

    return b"%d" % psutil.boot_time()
