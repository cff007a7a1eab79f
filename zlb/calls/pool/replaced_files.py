"""Notices that zlb was upgraded while this process has been running.

Workers start from the files on disk, but their parent has the code that it loaded. The requests between the two are
no stable format, and a worker that misread one would fail as if the user's function had. So a process that finds
other files starts no further worker. A parent of an earlier release cannot know that, and the worker refuses it.
"""

import logging
import zlib
from functools import cache

from zlb.calls.exchange.own_files import list_own_files
from zlb.wire.call_batches import REPLACED

log = logging.getLogger(__name__)


def _checksum_files() -> int:
    checksum = 0
    for path in list_own_files():
        try:
            with open(path, "rb", buffering=0) as file:
                checksum = zlib.crc32(file.read(), checksum)
        except FileNotFoundError, NotADirectoryError:
            continue
    return checksum


_LOADED = _checksum_files()


def explain_replacement() -> str:
    """Return why this process must not start a worker; empty if it may."""
    try:
        if _checksum_files() == _LOADED:
            return ""
    except OSError:  # for example too many open files, which starting the worker reports better
        return ""
    _warn()
    return REPLACED


@cache  # once per process
def _warn() -> None:
    text = "%s. Until then it starts no more functions, commands or named tasks"
    log.warning(text, REPLACED, extra={"is_event": True})  # a job's runner restarts by itself
