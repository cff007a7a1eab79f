"""Where a directory's data really is. Only Linux tells; elsewhere, everything counts as a local disk."""

import os
import sys
from contextlib import ExitStack, suppress
from functools import lru_cache
from typing import Literal

from zlb.green_threads import close_descriptor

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
MOUNT_ID_COLUMN = 0
DEVICE_COLUMN = 2
"""In `/proc/self/mountinfo`."""

_types: dict[int, bytes] = {}
"""By `st_dev`. Each item asks for those of its directories."""


def find_medium(directory: str) -> Medium:
    try:
        kind = _read_type(directory)
    except OSError:
        return "disk"
    if kind in MEMORY_TYPES:
        return "memory"
    return "network" if kind.startswith(NETWORK_TYPES) else "disk"


def find_type(directory: str) -> bytes:
    """Return the type of its file system; empty if that is unknown. Raise `OSError`."""
    device = os.stat(directory).st_dev
    if device not in _types:
        _types[device] = _read_type(directory)
    return _types[device]


def _read_type(directory: str) -> bytes:
    if kind := read_device_type(os.stat(directory).st_dev):
        return kind
    return _read_mount_type(MOUNT_ID_COLUMN, _read_mount_id(directory))


def read_device_type(device: int) -> bytes:
    """Return the type of the mount with this `st_dev`; empty if there is none, as for a Btrfs subvolume."""
    if sys.platform == "linux":
        return _read_mount_type(DEVICE_COLUMN, b"%d:%d" % (os.major(device), os.minor(device)))
    return b""


def _read_mount_type(column: int, wanted: bytes) -> bytes:
    with suppress(OSError), open("/proc/self/mountinfo", "rb") as mounts:
        for fields in map(bytes.split, mounts):
            if fields[column] == wanted:
                return fields[fields.index(b"-") + 1]
    return b""


def _read_mount_id(directory: str) -> bytes:
    """Return nothing if it does not exist, or this is not Linux."""
    if sys.platform == "linux":
        with suppress(OSError), ExitStack() as opened:
            descriptor = os.open(directory, os.O_PATH)
            opened.callback(close_descriptor, descriptor)
            for line in opened.enter_context(open(f"/proc/self/fdinfo/{descriptor}", "rb")):
                if line.startswith(b"mnt_id"):
                    return line.split()[1]
    return b""


def is_mount_point(directory: str) -> bool:
    """Unlike `os.path.ismount`, this also knows Linux's bind mounts within one disk."""
    if os.path.ismount(directory):
        return True
    mount = _read_mount_id(directory)
    return bool(mount) and mount != _read_mount_id(os.path.dirname(directory))


def identify_local_disk(directory: str) -> bytes:
    """Return what even a clone of its disk lacks. Return nothing unless that is surely local. Raise `OSError`."""
    if find_type(directory) not in LOCAL_TYPES or not _identify_kernel():
        return b""
    return b"%s %d" % (_identify_kernel(), os.stat(directory).st_dev)


@lru_cache
def _identify_kernel() -> bytes:
    if os.path.ismount(BOOT_ID_PATH):  # a container has made up its own, and may still have the host's disk
        return b""
    return identify_boot()[:13]


def may_show_other_disk(directory: str) -> bool:
    """Return whether it is on a network mount, or on a file system that could be one. Raise `OSError`."""
    kind = find_type(directory)
    if kind in LOCAL_TYPES:
        return False
    return kind.startswith(NETWORK_TYPES) or not _is_on_root(directory)


def renumbers_inodes(directory: str) -> bool:
    """Return whether its mount shows another disk with inode numbers of its own, as sshfs does. Raise `OSError`."""
    return find_type(directory).startswith(RENUMBERING_TYPES) and not _is_on_root(directory)


def _is_on_root(directory: str) -> bool:
    """A container's own files are an overlay."""
    return os.stat(directory).st_dev == os.stat(os.sep).st_dev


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
