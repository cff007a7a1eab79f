"""What calls print, shown in this process: all of it while it is little, then a few lines a second."""

from __future__ import annotations

import sys
import time
from contextlib import suppress

from zlb.core.humanize import escape_controls

BURST_LINES = 1_000
LINES_PER_S = 20.0
"""Lines a second that are shown after a burst: more would freeze a terminal or a notebook."""


class PrintedOutput:
    """Writes to `sys.stdout` and `sys.stderr`, as the calls would have done here."""

    def __init__(self) -> None:
        self._room = float(BURST_LINES)
        self._at = 0.0
        self._left_out = 0

    def show(self, stream: int, data: bytes) -> None:
        """Show what was printed to stream 1 or 2, or count it."""
        now = time.monotonic()
        self._room = min(BURST_LINES, self._room + (now - self._at) * LINES_PER_S)
        self._at = now
        lines = data.count(b"\n") or 1
        # once some were left out, there is a message about it no more than once a second
        if lines > self._room or (self._left_out and self._room < LINES_PER_S):
            self._left_out += lines
            return
        self._room -= lines
        self.tell_left_out()
        self._write(stream, data.decode(errors="replace"))

    def tell_left_out(self) -> None:
        """Say how many lines were not shown, if any."""
        left_out, self._left_out = self._left_out, 0
        if left_out:
            self._write(2, f"... {left_out:,} more lines: the end of them is in `output` of the futures\n")

    def _write(self, stream: int, text: str) -> None:
        file = sys.stdout if stream == 1 else sys.stderr
        # closed, or none: then there is nobody to read it
        with suppress(OSError, ValueError, AttributeError):
            if hasattr(file, "isatty") and file.isatty():  # carriage returns stay, for progress bars
                text = "\r".join(map(escape_controls, text.split("\r")))
            file.write(text)
            file.flush()
