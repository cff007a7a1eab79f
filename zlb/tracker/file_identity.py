"""Tells a file from a copy of it, across reboots and remounts.

Device numbers change with the order in which disks are found. The file system id is persistent on ext4 and btrfs, but
XFS and f2fs report the device number, and NFS reports 0. The inode number and birth time live in the file system, so
they survive a remount. A block-level clone has them too, and is not detected.
"""

import os
from pathlib import Path
from typing import NamedTuple

from zlb.drivers.system.birth_times import birth_time_ns
from zlb.drivers.system.raw_files import file_system_id


class FileIdentity(NamedTuple):
    """The first three numbers are strings, because they may exceed SQLite's integers."""

    device: str
    filesystem: str
    inode: str
    birth_ns: int
    """0 if the file system has no birth times, or an older release recorded the identity."""

    def matches(self, recorded: FileIdentity, existed_at_ns: int) -> bool:
        """Return whether this is the `recorded` file, which is known to have existed at the given time."""
        has_births = self.birth_ns and recorded.birth_ns
        if self.inode != recorded.inode or (has_births and self.birth_ns != recorded.birth_ns):
            return False
        if self.device == recorded.device:
            return True
        if recorded.filesystem not in ("0", recorded.device):
            return self.filesystem == recorded.filesystem
        # Two fresh file systems hand out the same inode numbers, but a copy is younger than the original.
        return bool(has_births) or self.birth_ns <= existed_at_ns


def identify_file(file: Path) -> FileIdentity:
    """Read the identity without opening the file: closing it again would drop this process's POSIX locks on it."""
    file = file.resolve()
    status = file.stat()
    birth_ns = birth_time_ns(None, os.fsencode(file))
    return FileIdentity(str(status.st_dev), str(file_system_id(file)), str(status.st_ino), birth_ns)
