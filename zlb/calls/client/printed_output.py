"""Shows what calls print in the submitter's process."""

from __future__ import annotations

import sys
from contextlib import suppress

from zlb.core.humanize import escape_controls


def show_output(stream: int, data: bytes) -> None:
    """Write to `sys.stdout` (1) or `sys.stderr` (2), as the call would have done here."""
    file, text = sys.stdout if stream == 1 else sys.stderr, data.decode(errors="replace")
    with suppress(OSError, ValueError, AttributeError):  # the stream is closed or None, so it has no reader
        if hasattr(file, "isatty") and file.isatty():  # carriage returns stay, for progress bars
            text = "\r".join(map(escape_controls, text.split("\r")))
        try:
            file.write(text)
        except UnicodeEncodeError:
            file.write(text.encode(file.encoding, "backslashreplace").decode(file.encoding))
        file.flush()
