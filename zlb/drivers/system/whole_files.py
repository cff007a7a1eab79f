"""Clones and removes files, and lists those that this process is writing."""

import os
import stat
import sys
from contextlib import suppress

from zlb.drivers.system.raw_files import file_type

FICLONE = 0x40049409


def clone_file(source: str, target: str) -> bool:
    """Create a copy that shares its blocks, as Btrfs, XFS and APFS can. Otherwise return False, and create nothing."""
    if sys.platform == "linux":
        import fcntl

        with open(source, "rb", 0) as original, open(target, "xb", 0) as clone, suppress(OSError):
            fcntl.ioctl(clone, FICLONE, original.fileno())
            return True
        os.unlink(target)
    elif sys.platform == "darwin":
        import ctypes

        return not ctypes.CDLL(None).clonefile(os.fsencode(source), os.fsencode(target), 0)
    return False


def remove_entry(path: str) -> None:
    """Remove a file, a link or a whole directory, whatever their modes. It need not exist. Raise `OSError`."""
    try:
        status = os.lstat(path)
    except FileNotFoundError:
        return
    if file_type(status) == stat.S_IFDIR:
        if ~status.st_mode & stat.S_IRWXU:
            os.chmod(path, stat.S_IRWXU)
        for name in os.listdir(path):
            remove_entry(os.path.join(path, name))
    if stat.S_ISDIR(status.st_mode):
        os.rmdir(path)
        return
    if sys.platform == "win32" and file_type(status) == stat.S_IFREG:
        os.chmod(path, stat.S_IWRITE)
    os.unlink(path)


def list_descriptors_for_writing() -> dict[int, str]:
    """Return the path of each descriptor that this process has open for writing. Only Linux tells."""
    paths = {}
    with suppress(FileNotFoundError):
        for descriptor in os.listdir("/proc/self/fd"):
            link = f"/proc/self/fd/{descriptor}"
            with suppress(FileNotFoundError):  # it was closed meanwhile
                path = os.readlink(link)
                if path.startswith("/") and os.lstat(link).st_mode & stat.S_IWUSR:
                    paths[int(descriptor)] = path
    return paths


def list_open_for_writing(directory: str) -> list[str]:
    """Return the files below a directory that this process has open for writing, relative to it."""
    paths = list_descriptors_for_writing().values()
    return [path[len(directory) + 1 :] for path in paths if path.startswith(f"{directory}/")]
