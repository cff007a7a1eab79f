"""Numbers the starts of a node, so that others can tell a new process from the one before it."""

from __future__ import annotations

import time
from pathlib import Path

from zlb.core import ids
from zlb.core.errors import ExitCode, ZlbError
from zlb.drivers.durable_files import replace_file

FILE = "incarnation"


def next_incarnation(directory: Path) -> int:
    """Return the incarnation of a new process, and save it. It is the time in ns, and more than the last one.

    A clock may be behind after a start: a Raspberry Pi has none that runs on. `directory` is the node's own, and only
    one process may use it. Raises `ZlbError` (FAILED) if it cannot be written.
    """
    file = directory / FILE
    try:
        last = int(file.read_text()) if file.exists() else 0
    except ValueError:  # damaged: then the clock has to do
        last = 0
    incarnation = ids.next_incarnation(time.time_ns(), last)
    try:
        replace_file(file, f"{incarnation}\n".encode())
    except OSError as error:
        raise ZlbError(f"cannot save to {file}: {error.strerror}", ExitCode.FAILED) from None
    return incarnation
