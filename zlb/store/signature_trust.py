"""Says how long a user's file can be recognised by its `sign_file`, so that what was read from it stays valid.

A write through a memory map changes a file's times only if it causes a page fault. On a disk, that is the first write
to each page after it was mapped or flushed. So a program with a `numpy.memmap` can change a file unnoticed for about
30 s. On a tmpfs, a page that has been read causes no fault at all.

Flushing a file before reading it makes the next write visible. But flushing thousands of new files would take seconds,
so Linux is asked first whether any process has the file open or mapped for writing. Usually none has. Other systems
cannot tell, and there the signature is trusted.
"""

import errno
import os
import sys
import time
from enum import IntEnum
from functools import cache

from zlb.core import limits
from zlb.drivers.system.file_systems import MEMORY_TYPES, read_device_type
from zlb.drivers.system.locks import is_open_for_writing
from zlb.store.versions import is_settled

RECENT_NS = 60 * limits.SECOND
"""A file that was changed longer ago has usually been written back, so flushing it costs little."""
UNSURE_TYPES = b"overlay", b""
"""An overlay forgets a writer that has closed its descriptor and kept its map. So may an unknown file system."""

_find_type = cache(read_device_type)


class SignatureTrust(IntEnum):
    """How long a signature vouches for the contents that are read next. The trust in several files is the least."""

    MAPPABLE = 0
    """Not at all: a process has the file open on a tmpfs, and may write at any time without a trace."""
    UNSETTLED = 1
    """Not yet: see `versions.py`."""
    THIS_PROGRAM = 2
    """No writer is known, but one cannot be ruled out. A program need not read the file again for each call."""
    LASTING = 3
    """Any later write changes the signature, so facts about the file may be stored under it."""


def secure_signature(descriptor: int, status: os.stat_result) -> SignatureTrust:
    """Make later writes to an open file visible, where that is necessary and possible. Call this before reading it."""
    best = SignatureTrust.LASTING if is_settled(status) else SignatureTrust.UNSETTLED
    if sys.platform == "linux":
        best = min(best, _expose_writes(descriptor, status))
    return best


def secure_path(path: str | os.PathLike[str], status: os.stat_result) -> SignatureTrust:
    """Like `secure_signature`. Raise `OSError`."""
    with open(path, "rb", buffering=0) as file:
        return secure_signature(file.fileno(), status)


def is_in_memory(status: os.stat_result) -> bool:
    """Return whether a file is on a tmpfs, where a stored signature proves nothing."""
    return _find_type(status.st_dev) in MEMORY_TYPES


def _expose_writes(descriptor: int, status: os.stat_result) -> SignatureTrust:
    has_writer = is_open_for_writing(descriptor)
    if is_in_memory(status):
        return SignatureTrust.MAPPABLE if has_writer else SignatureTrust.THIS_PROGRAM
    if has_writer is False and _find_type(status.st_dev) not in UNSURE_TYPES:
        return SignatureTrust.LASTING
    if not has_writer and time.time_ns() - status.st_ctime_ns < RECENT_NS:
        return (
            SignatureTrust.THIS_PROGRAM
        )  # reading it again in the next program is faster than flushing it now
    try:
        os.fsync(descriptor)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.EROFS):  # else it is read-only, like squashfs
            return SignatureTrust.THIS_PROGRAM
    return SignatureTrust.LASTING
