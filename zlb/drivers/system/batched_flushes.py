"""Flushes a batch of named files, with as few calls as their number allows."""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from zlb.drivers.system.durable_files import (
    CAN_SYNC_FILE_SYSTEM,
    sync_file,
    sync_file_system,
    sync_folder,
    sync_path,
)

FSYNCS_MAX = 32
"""For more files, one flush of their file system is faster."""


def sync_outputs(directory: str, names: Iterable[str]) -> None:
    """Make files and their names survive a power failure; also links, directories and deletions. Raise `OSError`."""
    names = set(names)
    folders: set[Path] = set()
    for parent in set(map(os.path.dirname, names)):
        folder = Path(directory, parent)
        folders.update((folder, *folder.parents[: len(Path(parent).parts)]))
    # The program may have moved an output already. Above an absolute path, we may be unable to read, or to change.
    unreachable = FileNotFoundError, NotADirectoryError, PermissionError
    if len(names) > FSYNCS_MAX and CAN_SYNC_FILE_SYSTEM:
        devices = set()
        for folder in folders:
            with suppress(*unreachable):
                if (device := folder.stat().st_dev) not in devices:
                    sync_path(folder, sync_file_system)
                    devices.add(device)
        return
    for path in filter(os.path.isfile, (Path(directory, name) for name in names)):
        with suppress(*unreachable):
            sync_path(path, sync_file)
    for folder in folders:
        with suppress(*unreachable):
            sync_folder(folder)
