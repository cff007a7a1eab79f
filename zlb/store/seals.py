"""Tells whether a file of the store is as it was written, without reading it. Workers import this too.

Hashing before each use would take as long as a transfer, and flushing each entry longer still. Instead, a *sealed*
file has a modification time that is derived from the machine's present boot. Any write breaks the seal, and so does a
restart, which may have lost unflushed data. A file without a seal must be verified again.

`entry_states.py` says how seals come and go.
"""

import os
import time
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import cache

from zlb.drivers.system.file_systems import identify_boot
from zlb.drivers.system.locks import lock_descriptor
from zlb.drivers.system.raw_files import O_BINARY

LENDABLE_MODE = 0o400
PRIVATE_MODE = 0o600


def seal(path: str, is_private: bool = False) -> None:
    """Mark a complete file as unchanged from now on. Raise `OSError`."""
    if os.name != "nt":  # there, a read-only file cannot be removed
        with suppress(PermissionError):  # a file system without modes
            os.chmod(path, PRIVATE_MODE if is_private else LENDABLE_MODE)
    os.utime(path, ns=(time.time_ns(), _find_stamp_ns()))


def write_sealed(path: str, data: bytes) -> None:
    """Create a file. It has no seal until it is complete. Raise `OSError`."""
    mode = PRIVATE_MODE if os.name == "nt" else LENDABLE_MODE
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | O_BINARY, mode)
    try:
        while data:
            data = data[os.write(descriptor, data) :]
    finally:
        os.close(descriptor)
    with suppress(FileNotFoundError):  # a reader has found it incomplete, and removed it
        os.utime(path, ns=(time.time_ns(), _find_stamp_ns()))


def is_sealed(status: os.stat_result) -> bool:
    return status.st_mtime_ns == _find_stamp_ns()


@contextmanager
def lock_attributes(path: str) -> Iterator[os.stat_result]:
    """Yield a file's status. No other process seals or lends it meanwhile."""
    with open(path, "rb", buffering=0) as file:
        if os.name != "nt":  # there, nothing is lent, and a lock would block the readers of a large file
            with suppress(OSError):  # NFS locks only files that are open for writing
                lock_descriptor(file.fileno(), wait=True)
        yield os.fstat(file.fileno())


@cache
def _find_stamp_ns() -> int:
    """Return a time between 1985 and 2020 in even seconds, which every file system can store."""
    try:
        boot = identify_boot()
    except ImportError:  # a worker outside Linux may lack psutil, and then trusts no seal of others
        boot = os.urandom(8)
    seconds = 500_000_000 + 2 * (zlib.crc32(boot) >> 3)
    return seconds * 1_000_000_000
