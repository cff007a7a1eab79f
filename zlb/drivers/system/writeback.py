"""Lets the disk write a large file while the rest of it is still arriving. Only Linux can be asked to.

The kernel would wait up to 30 s, and the `fsync` after the last piece would then take as long as the whole transfer.
Starting the writeback blocks while the disk's queue is full, so a thread of its own, `zlb-writeback`, does it.
"""

import sys
import threading
from contextlib import suppress

STEP_BYTES = 16 << 20
SYNC_FILE_RANGE_WRITE = 2

_running: set[str] = set()
"""The files that have a thread at present."""


def note_written(path: str, start: int, stop: int) -> None:
    """Called after each piece of a file that is written in order. It returns at once."""
    is_due = start // STEP_BYTES < stop // STEP_BYTES
    if is_due and sys.platform == "linux" and path not in _running:
        _running.add(path)
        try:
            threading.Thread(target=_write_back, args=[path], name="zlb-writeback", daemon=True).start()
        except RuntimeError:  # no more threads, or the interpreter is exiting
            _running.discard(path)


def _write_back(path: str) -> None:
    """This is only a hint, for a file that may be gone. The flush that follows reports any error."""
    import ctypes

    try:
        with suppress(OSError), open(path, "rb", buffering=0) as file:
            whole = ctypes.c_int64(0)
            ctypes.CDLL(None).sync_file_range(file.fileno(), whole, whole, SYNC_FILE_RANGE_WRITE)
    finally:
        _running.discard(path)
