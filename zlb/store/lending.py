"""Gives items hard links to large files of the store. Workers import this too.

An item expects the submitter's mode and time, so lending a file breaks its seal. That is right: root can write to it,
and put the time back.
"""

import os
import stat
from contextlib import suppress

from zlb.store.digests import has_digest, read_digest
from zlb.store.entry_states import read_state
from zlb.store.seals import is_sealed, lock_attributes


def lend(source: str, target: str, mode: int, mtime_ns: int, is_below_overlay: bool = False) -> bool:
    """Make `target` a read-only hard link to a run's pin, with this mode and time.

    Return False if the caller needs a copy instead. Raise `OSError` if an item has changed the file.
    """
    if not is_below_overlay:  # there, a write goes to a copy
        mode = mode & 0o555 | stat.S_IRUSR
    with lock_attributes(source) as status:
        if read_state(status).is_lendable:
            os.utime(source, ns=(mtime_ns, mtime_ns))
            os.chmod(source, mode)
            suits = True
        else:
            suits = (stat.S_IMODE(status.st_mode), status.st_mtime_ns) == (mode, mtime_ns)
    if suits:
        with suppress(OSError):  # the file system has no hard links
            os.link(source, target)
            return True
    require_intact(source, mtime_ns)
    return False


def require_intact(source: str, mtime_ns: int) -> None:
    """Raise `OSError` if an item, perhaps of another run, has written to a pin that stands for a file of this time."""
    digest = read_digest(source)
    status = os.stat(source)
    if digest and not is_sealed(status) and status.st_mtime_ns != mtime_ns and not has_digest(source, digest):
        raise OSError("an earlier call has changed this machine's shared copy of an input file")
