"""The progress display of a terminal: a bar, and a line per worker, redrawn in place on stderr."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, TextIO

import click

from zlb.cli.options.job_request import JobRequest
from zlb.cli.output.screen import Screen
from zlb.core import humanize
from zlb.core.events import JobProgress, WorkerView
from zlb.core.ids import NodeId
from zlb.core.limits import MS

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.live import Live

QUIET_NS = 500 * MS
"""Shorter jobs show nothing but their result, and never load rich."""
WORKERS_SHOWN_MAX = 12
BAR_COLUMNS = 32

Row = tuple[str, ...]


class LiveScreen(Screen):
    """Draws once a job has run for a moment. Lines that come meanwhile go above the display, never through it."""

    def __init__(self, request: JobRequest) -> None:
        super().__init__()
        self._request = request
        self._speed = humanize.Speed()
        self._speeds: dict[NodeId, humanize.Speed] = {}
        self._live: Live | None = None
        self._held: list[str] = []
        self._notes: deque[str] = deque()

    def write(self, line: str) -> None:
        """A result; one that would go through the display waits for the next redraw, a tenth of a second at most."""
        if self._live is not None and self._writer.out.isatty():
            self._held.append(line)
        else:
            super().write(line)

    def say(self, line: str) -> None:
        """A line above the display."""
        if self._live is None:
            super().say(line)
        else:
            self._live.console.print(humanize.shorten(line), markup=False, highlight=False, soft_wrap=True)

    def note(self, line: str) -> None:
        """Say a line with the next redraw: from another thread it could come between the display and its removal."""
        self._notes.append(line)

    def update(self, progress: JobProgress) -> None:
        """Redraw."""
        per_s = self._speed.after(progress.elapsed_ns, progress.done)
        rows = [self._row(worker, progress.elapsed_ns) for worker in progress.workers]
        if self._over.is_set() or progress.elapsed_ns < QUIET_NS or self._writer.waiting:
            return
        self._say_notes()
        if self._held:
            self._clear()
            self._write_held()
        if self._live is None:
            self._live = _new_live(self._writer.err)
            self._live.start()
        drawing = _draw(self._request, progress, per_s, rows, self.standing, self.is_paused)
        self._live.update(drawing, refresh=True)

    def close(self) -> None:
        """Take the display away."""
        super().close()
        self._clear()
        self._write_held()
        self._say_notes()

    def _row(self, worker: WorkerView, elapsed_ns: int) -> Row:
        speed = self._speeds.setdefault(worker.node, humanize.Speed())
        return (
            f"  {worker.node}",
            humanize.rate(speed.after(elapsed_ns, worker.tested)),
            f"{humanize.number(worker.tested)} tested",
            humanize.count(worker.leases, "lease"),
        )

    def _clear(self) -> None:
        """Take the display off the terminal, so that stdout can use it; a stopped `Live` would misplace its next."""
        if self._live is not None:
            self._live.stop()
            self._live = None

    def _write_held(self) -> None:
        held, self._held = self._held, []
        for line in held:
            super().write(line)

    def _say_notes(self) -> None:
        while self._notes:
            self.say(self._notes.popleft())


def _new_live(file: TextIO) -> Live:
    from rich.live import Live

    from zlb.cli.output.console import SafeConsole

    context = click.get_current_context(silent=True)
    color = context.color if context is not None else None
    console = SafeConsole(file=file, no_color=None if color is None else not color)
    console.show_cursor = lambda show=True: False  # type: ignore[method-assign]  # Ctrl-Z would leave it hidden
    return Live(
        console=console, auto_refresh=False, transient=True, redirect_stdout=False, redirect_stderr=False
    )


def _draw(
    request: JobRequest, progress: JobProgress, per_s: float, rows: list[Row], standing: str, is_paused: bool
) -> RenderableType:
    """Nothing wraps, however narrow the terminal; names are text, whatever brackets they have."""
    from rich.console import Group
    from rich.progress_bar import ProgressBar
    from rich.table import Table
    from rich.text import Text

    def text(line: str) -> Text:
        return Text(humanize.shorten(line), no_wrap=True, overflow="ellipsis")

    head = Table.grid(padding=(0, 2))
    bar = ProgressBar(total=max(progress.size, 1), completed=progress.done, width=BAR_COLUMNS)
    head.add_row(bar, text(humanize.share(progress.done, progress.size)), text(request.title))
    facts = [humanize.count(progress.hits, "hit")]
    if not is_paused:
        facts += [humanize.rate(per_s), request.describe_time_left(progress, per_s)]
    lines: list[RenderableType] = [head, text(", ".join(filter(None, facts)))]
    if not rows:
        return Group(*lines, text(standing))
    workers = Table.grid(padding=(0, 2))
    for row in rows[:WORKERS_SHOWN_MAX]:
        workers.add_row(*map(text, row))
    lines.append(workers)
    if len(rows) > WORKERS_SHOWN_MAX:
        lines.append(text(f"  and {len(rows) - WORKERS_SHOWN_MAX} more"))
    return Group(*lines)
