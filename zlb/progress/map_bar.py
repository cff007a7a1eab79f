"""Draws `map(progress=True)`: a bar on a terminal or in a notebook, and occasional lines in a log.

Each bar has a thread that reads the tally at its own pace, so that drawing costs the same however many calls there are.
"""

import os
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import TextIO

from zlb.core import humanize
from zlb.core.call_progress import CallProgress
from zlb.core.timers import Backoff
from zlb.progress import notebook_bar
from zlb.progress.status_line import STREAM_ERRORS, is_terminal, status_line

TERMINAL_REFRESH_S = 0.25
LOG_FIRST_S, LOG_LAST_S = 2.0, 60.0
"""The time between lines in a log doubles from the first of these to the second."""
BAR_COLUMNS_MIN, BAR_COLUMNS_MAX, NAME_COLUMNS_MIN = 8, 30, 12

_on_terminal: dict[ProgressBar, None] = {}
"""Maps that run at the same time share the line: it shows the oldest."""


class ProgressBar:
    """Shows what `read` returns, from now until `close`."""

    def __init__(self, read: Callable[[], CallProgress]) -> None:
        self._read, self._closed = read, threading.Event()
        self._draw: Callable[[CallProgress], None]
        # The CLI replaces `sys.stderr` by a filter that would escape the styles.
        terminal = sys.__stderr__ if is_terminal(sys.stderr) and is_terminal(sys.__stderr__) else None
        if notebook_bar.is_notebook():
            self._notebook = notebook_bar.NotebookBar()
            self._draw, waits = self._draw_in_notebook, (notebook_bar.REFRESH_S,) * 2
        elif terminal and os.environ.get("TERM") != "dumb":
            self._terminal = terminal
            self._draw, waits = self._draw_on_terminal, (TERMINAL_REFRESH_S,) * 2
        else:
            self._draw, waits = _write_line, (LOG_FIRST_S, LOG_LAST_S)
        if self._draw is not _write_line:
            self._refresh()
        threading.Thread(target=self._follow, args=waits, name="zlb-progress", daemon=True).start()

    def close(self) -> None:
        """Draw the final state. It is there when any call of this has returned."""
        self._refresh(is_last=True)

    def _follow(self, first_s: float, longest_s: float) -> None:
        backoff = Backoff(first_s, longest_s)
        while not self._closed.wait(backoff.take()):
            self._refresh()

    def _refresh(self, is_last: bool = False) -> None:
        progress = self._read()
        with status_line.lock:
            if self._closed.is_set():
                return
            if is_last or progress.state != "running":
                self._closed.set()
            self._draw(progress)

    def _draw_in_notebook(self, progress: CallProgress) -> None:
        fraction = None if progress.total is None else progress.done / max(progress.total, 1)
        self._notebook.draw(progress.name, fraction, _describe(progress))

    def _draw_on_terminal(self, progress: CallProgress) -> None:
        _on_terminal[self] = None
        if self._closed.is_set() or next(iter(_on_terminal)) is self:
            status_line.show(self._terminal, *render_bar(progress, self._terminal))
        if self._closed.is_set():
            del _on_terminal[self]
            status_line.close()


def _describe(progress: CallProgress) -> str:
    return ", ".join([progress.describe_count(), *progress.list_facts()])


def _write_line(progress: CallProgress) -> None:
    with suppress(*STREAM_ERRORS):
        sys.stderr.write(f"{humanize.text(progress.name)}: {_describe(progress)}\n")
        sys.stderr.flush()


def render_bar(progress: CallProgress, terminal: TextIO) -> tuple[str, int]:
    """Return a styled line and its width. It leaves the last column free, where some terminals would wrap."""
    from rich.console import Console
    from rich.progress_bar import ProgressBar as Bar
    from rich.text import Text

    console = Console(file=terminal, force_jupyter=False)
    width = max(console.width - 1, 1)
    facts = Text(progress.describe_count())
    for fact in progress.list_facts():
        facts.append(", ").append(fact, "bold red" if fact.endswith("failed") else None)
    line = Text(humanize.text(progress.name), end="")
    line.truncate(max(width - facts.cell_len - BAR_COLUMNS_MAX // 2, NAME_COLUMNS_MIN), overflow="ellipsis")
    line.stylize("bold")
    columns = min(width - line.cell_len - facts.cell_len - 2, BAR_COLUMNS_MAX)
    if columns >= BAR_COLUMNS_MIN and progress.total:
        bar = Text()
        for text, style, _ in console.render(
            Bar(progress.total, progress.done, columns, complete_style="cyan")
        ):
            bar.append(text, style)
        bar.truncate(columns, pad=True)
        line.append(" ").append(bar)
    line.append(" ").append(facts).truncate(width, overflow="ellipsis", pad=True)
    with console.capture() as capture:
        console.print(line, end="", soft_wrap=True)
    encoding = console.encoding
    styled = line.plain if console.legacy_windows else capture.get()
    return styled.encode(encoding, "replace").decode(encoding), width
