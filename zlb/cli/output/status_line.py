"""One line on a terminal that says how far something is: written anew again and again, and taken away at the end."""

import os
import shutil
import sys
import time
from collections.abc import Callable
from typing import TextIO

from zlb.cli.output.terminal import unfiltered
from zlb.core.humanize import escape_controls

FIRST_AFTER_S = 0.5
"""What ends sooner says nothing."""
EVERY_S = 0.1


def is_terminal(stream: TextIO) -> bool:
    """Return whether this is a terminal on which a line can be written anew."""
    return stream.isatty() and os.environ.get("TERM", "dumb") != "dumb"


def replace_line(terminal: TextIO, text: str) -> None:
    """Write over the cursor's line. The text is cut to fit, because a line that has wrapped cannot be replaced."""
    from rich.cells import set_cell_size

    line = set_cell_size(escape_controls(text), shutil.get_terminal_size().columns - 1).rstrip()
    # Not `click.echo`: with --no-color it would drop the code that erases the rest of the old line.
    print(f"\r{line}\x1b[K", end="", file=unfiltered(terminal), flush=True)


class StatusLine:
    """Writes to stderr, if that is a terminal, and unless `quiet`."""

    def __init__(self, quiet: bool) -> None:
        self._is_wanted = not quiet and is_terminal(sys.stderr)
        self._next_s = time.monotonic() + FIRST_AFTER_S
        self._is_shown = False

    def show(self, describe: Callable[[], str]) -> None:
        """Write what `describe` returns, unless a line was written a moment ago."""
        if self._is_wanted and time.monotonic() >= self._next_s:
            replace_line(sys.stderr, describe())
            self._next_s = time.monotonic() + EVERY_S
            self._is_shown = True

    def clear(self) -> None:
        """Take the line away."""
        if self._is_shown:
            replace_line(sys.stderr, "")
            self._is_shown = False
