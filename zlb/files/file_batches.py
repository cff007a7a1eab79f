"""Reads and writes many small files in one request. A round trip and an fsync for each would dominate a copy."""

import os
import stat
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext, suppress

from zlb.core.files import FileBatch, ReadFiles, SmallFile, WriteFiles
from zlb.core.limits import FILE_PIECE_BYTES
from zlb.drivers.file_names import check_name, partial_name
from zlb.drivers.system.durable_files import CAN_SYNC_FILE_SYSTEM, sync_file, sync_file_system
from zlb.drivers.system.raw_files import (
    O_BINARY,
    O_NOFOLLOW,
    O_NONBLOCK,
)
from zlb.files.file_contents import write_whole
from zlb.files.permissions import narrow_mode, partial_mode, settle_mode
from zlb.files.quota import Quota
from zlb.membership.key_filter import KeyFilter

OpenDirectory = Callable[[bytes], AbstractContextManager[int]]
FSYNCS_MAX = 8
"""Up to this many files are synced one by one, because syncfs also waits for the writes of other programs."""


def read_small_file(path: bytes, size: int, directory: int | None = None) -> tuple[bytes, int] | None:
    """Return content and modification time, or None unless it is a readable regular file of exactly `size` bytes.

    After None, callers copy the file on its own, which reports the cause.
    """
    try:
        fd = os.open(path, os.O_RDONLY | O_BINARY | O_NOFOLLOW | O_NONBLOCK, dir_fd=directory)
        try:
            found = os.fstat(fd)
            if stat.S_ISREG(found.st_mode) and len(data := os.read(fd, size + 1)) == size:
                return data, found.st_mtime_ns
            return None
        finally:
            os.close(fd)
    except OSError:
        return None


def read_batch(request: ReadFiles, open_directory: OpenDirectory, keys: KeyFilter) -> FileBatch:
    """Return those of the requested files that are readable, have the expected size, fit and are no keys."""
    sizes = dict(request.files)
    found, room = [], FILE_PIECE_BYTES
    for parent, members in _by_directory(list(sizes)).items():
        with open_directory(parent) as directory:
            for name, path in members:
                room -= sizes[path] + len(path)
                if room < 0 or keys.is_key_name(name, directory):
                    continue
                content = read_small_file(name, sizes[path], directory)
                if content is not None and not keys.is_key(content[0]):
                    found.append(SmallFile(path, *content))
    return FileBatch(tuple(found))


def write_batch(request: WriteFiles, open_directory: OpenDirectory, quota: Quota | None) -> None:
    """Replace each file atomically and durably. After an error, each has its old or its new content."""
    contents = {file.path: file for file in request.files}
    groups = _by_directory(list(contents))
    partials = {path: partial_name(f"{request.nonce} {path!r}") for path in contents}
    sync_each = len(contents) <= FSYNCS_MAX or not CAN_SYNC_FILE_SYSTEM
    devices: dict[int, bytes] = {}  # a directory on each file system that was written to

    def sync_devices() -> None:
        for path in devices.values():
            with open_directory(path) as fd:
                sync_file_system(fd)

    try:
        for parent, members in groups.items():
            with open_directory(parent) as directory:
                for name, path in members:
                    write_partial(partials[path], name, contents[path], directory, quota, sync_each)
                if not sync_each:
                    devices[os.fstat(directory).st_dev] = parent
        sync_devices()
        for parent, members in groups.items():
            with open_directory(parent) as directory:
                for name, path in members:
                    settle_mode(partials[path], name, contents[path].mode, directory)
                    os.rename(partials[path], name, src_dir_fd=directory, dst_dir_fd=directory)
                if sync_each:
                    sync_file(directory)
        sync_devices()
    except OSError:
        for path, partial in partials.items():
            with suppress(OSError), open_directory(path.rpartition(b"/")[0]) as directory:
                os.unlink(partial, dir_fd=directory)
        raise


def write_partial(
    partial: bytes,
    target: bytes,
    file: SmallFile,
    directory: int | None = None,
    quota: Quota | None = None,
    sync: bool = False,
) -> None:
    """Store `file` for `target` under a temporary name, which must be specific to its content and mode."""
    flags = os.O_WRONLY | os.O_CREAT | O_BINARY | O_NOFOLLOW | O_NONBLOCK
    fd = os.open(partial, flags, partial_mode(narrow_mode(file.mode, target, directory)), dir_fd=directory)
    try:
        with nullcontext() if quota is None else quota.grow(fd, len(file.data)):
            write_whole(fd, file.data, 0)
        os.utime(fd if os.utime in os.supports_fd else partial, ns=(file.modified_ns, file.modified_ns))
        if sync:
            sync_file(fd)
    finally:
        os.close(fd)


def _by_directory(paths: list[bytes]) -> dict[bytes, list[tuple[bytes, bytes]]]:
    """Return the validated last name and the path of each file, by parent directory."""
    groups: dict[bytes, list[tuple[bytes, bytes]]] = {}
    for path in paths:
        parent, _, name = path.rpartition(b"/")
        check_name(name)
        groups.setdefault(parent, []).append((name, path))
    return groups
