"""Decides whether a call has failed because the store's disk is full, in which case it may run again."""

import errno
import os
import shutil
import tempfile

from zlb.drivers.system.errors import NO_ROOM_ERRORS

FREE_BYTES_MIN = 16 << 20
"""File systems may refuse a write somewhat before they report no free space."""
PROBE_BYTES = 1 << 20


def has_lacked_room(error: bytes, traceback: str, scratch: str, has_started: bool) -> bool:
    """A command's error includes its stderr. That alone is no evidence, because it may concern any disk.

    It suffices if the call has not started: its half-placed inputs may be gone by now, and it has had no effects.
    """
    # The text of EDQUOT on Windows is "Unknown error".
    numbers = (errno.ENOSPC,) if os.name == "nt" else NO_ROOM_ERRORS
    is_reported = any(
        f"[Errno {number}]" in traceback or os.strerror(number).encode() in error for number in numbers
    )
    return is_reported and (not has_started or _is_full(scratch))


def _is_full(directory: str) -> bool:
    try:
        if shutil.disk_usage(directory).free < FREE_BYTES_MIN:
            return True
        # The free space shows neither a quota nor a lack of inodes.
        with tempfile.TemporaryFile(dir=directory) as probe:
            probe.write(os.urandom(PROBE_BYTES))
    except OSError as error:
        return error.errno in NO_ROOM_ERRORS
    return False
