"""Where lines go: results to stdout at once, words to stderr, and perhaps a progress display between the two."""

import select
import sys
import threading
from collections import deque
from collections.abc import Callable, Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Self, TextIO

import click

from zlb.cli.options.command import OutputOptions
from zlb.cli.output.status_line import is_terminal
from zlb.cli.output.terminal import Styled, unfiltered
from zlb.cli.output.writer import Writer, find_stdout, is_file, is_pipe, watch_reader
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import JobProgress, WorkerView
from zlb.core.ids import NodeId
from zlb.core.limits import MS, OUTPUT_BYTES_MAX, OUTPUT_LAST_NS, SECOND
from zlb.core.machine_names import short_name
from zlb.drivers.system.signals import interrupt
from zlb.search.request import SearchRequest

if TYPE_CHECKING:
    from rich.console import RenderableType
    from rich.live import Live

QUIET_NS = 500 * MS
"""Shorter jobs show nothing but their result, and never load rich."""
WORKERS_SHOWN_MAX = 12
BAR_COLUMNS = 32
ATOMIC_BYTES = getattr(select, "PIPE_BUF", 512)
"""A pipe takes this much in one piece, so the lines of programs that share it do not mix."""

Row = tuple[str, ...]
SPEED_KNOWN_NS = 10 * SECOND
"""Until then, or until `DONE_KNOWN` of the job is done, compiling and joining peers distort the rate."""
DONE_KNOWN = 0.01

PLAIN_EVERY_NS = 5 * SECOND


class Screen:
    """Writes results and messages, without any progress. Its methods never block.

    If stdout cannot be written, the job is interrupted as by Ctrl-C. Leaving the screen waits until everything is
    written, after a `KeyboardInterrupt` only for a moment, and raises the error of stdout, if there was one.
    """

    def __init__(self) -> None:
        self.failure: OSError | None = None
        self.standing = "waiting for workers"
        """Shown while no peer is known to work for the job."""
        self.is_paused = False
        """Whether the job is paused."""
        self.on_congested: Callable[[bool], None] = lambda is_congested: None
        """Gets True once `OUTPUT_BYTES_MAX` of results wait, and False from another thread when they are written."""
        self._is_congested = False
        self._is_file = is_file(find_stdout())
        self._over = threading.Event()
        self._writer = Writer(self._fail)
        watch_reader(self._over, self._fail)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        try:
            self.close()
            self._writer.close(OUTPUT_LAST_NS if kind is KeyboardInterrupt else None)
        finally:
            if isinstance(self.failure, BrokenPipeError):
                raise self.failure
            if self.failure is not None:
                raise ZlbError(f"results cannot be written: {self.failure.strerror}", ExitCode.FAILED)

    def write(self, line: str) -> None:
        """A result, for stdout."""
        self._writer.out.write(line + "\n")

    def write_all(self, lines: str) -> None:
        """Results that have arrived together, as whole lines. A system call for each would slow a search."""
        for piece in [lines] if self._is_file else _cut_atomic(lines):
            self.write(piece.removesuffix("\n"))
        if self._count_waiting_bytes() >= OUTPUT_BYTES_MAX and not self._is_congested:
            self._is_congested = True
            self.on_congested(True)
            self._writer.call_when_written(self._end_congestion)

    def _count_waiting_bytes(self) -> int:
        return self._writer.waiting_bytes

    def _end_congestion(self) -> None:
        if not self._over.is_set():
            self.on_congested(False)
        self._is_congested = False  # last, or the next True could overtake that False

    def say(self, line: str) -> None:
        """Write a line for the user to stderr."""
        stream = unfiltered(self._writer.err) if isinstance(line, Styled) else self._writer.err
        click.echo(humanize.shorten(line), file=stream)

    def note(self, line: str) -> None:
        """Say a line, from any thread."""
        self.say(line)

    def update(self, progress: JobProgress) -> None:
        """How far the job is now."""

    def close(self) -> None:
        """The job is over: no progress any more; lines may still come."""
        self._over.set()

    def _fail(self, error: OSError) -> bool:
        """Interrupt the job, as its hits cannot be read any more."""
        self.failure = error
        if not self._over.is_set():
            interrupt()
        return False


class PlainScreen(Screen):
    """A line about the progress every few seconds: for logs."""

    def __init__(self, request: SearchRequest) -> None:
        super().__init__()
        self._request = request
        self._speed = humanize.Speed()
        self._next_ns = PLAIN_EVERY_NS

    def update(self, progress: JobProgress) -> None:
        """A line, if it is time for one."""
        per_s = self._speed.after(progress.elapsed_ns, progress.done)
        if progress.elapsed_ns >= self._next_ns and not self._writer.is_stalled:
            self._next_ns = progress.elapsed_ns + PLAIN_EVERY_NS
            self.say(progress_line(self._request, progress, per_s, self.standing, self.is_paused))


def _cut_atomic(lines: str) -> Iterator[str]:
    """Cut whole lines into pieces of at most `ATOMIC_BYTES`, unless a line is longer."""
    size = ATOMIC_BYTES if lines.isascii() else 0  # otherwise their size depends on the encoding
    start = 0
    while start < len(lines):
        stop = lines.rfind("\n", start, start + size) + 1 or lines.index("\n", start) + 1
        yield lines[start:stop]
        start = stop


def _describe_time_left(request: SearchRequest, progress: JobProgress, per_s: float) -> str:
    """Return how long it still takes at that speed, in words; empty while the speed is not known well.

    When the next hit comes is a matter of chance, however long the search has lasted: that is no time left.
    """
    is_early = progress.elapsed_ns < SPEED_KNOWN_NS and progress.done < progress.size * DONE_KNOWN
    if per_s <= 0 or is_early:
        return ""
    left_s = (progress.size - progress.done) / per_s
    wanted, tries = request.job.hits_wanted - progress.hits, request.tests_per_hit
    searches_all = wanted <= 0
    ends_before_hits = tries is not None and wanted * tries / per_s >= left_s
    if searches_all or ends_before_hits:
        return f"about {humanize.seconds(left_s)} left"
    if tries is None:
        return f"at most {humanize.seconds(left_s)} left"
    return f"a hit every {humanize.seconds(tries / per_s)} on average"


def progress_line(
    request: SearchRequest, progress: JobProgress, per_s: float, standing: str, is_paused: bool
) -> str:
    """One line: share, counts, speed, time left."""
    parts = [
        humanize.share(progress.done, progress.size),
        f"{humanize.number(progress.done)} of {humanize.number(progress.size)}",
        humanize.count(progress.hits, "hit"),
    ]
    if is_paused or per_s <= 0:
        parts.append(standing)
    else:
        parts += [humanize.rate(per_s), _describe_time_left(request, progress, per_s)]
        if request.names_workers:
            parts.insert(-1, humanize.count(len(progress.workers), "peer"))
    return f"{request.title}: {', '.join(filter(None, parts))}"


def open_screen(request: SearchRequest, output: OutputOptions) -> Screen:
    """Return the screen for `--progress`: a bar needs a terminal, elsewhere it is plain lines.

    Results for a pipe may come back to this terminal (`| tee`), where a bar would erase them: then it is lines, too.
    """
    terminal, kind = is_terminal(sys.stderr), output.progress
    if kind == "auto":
        if output.quiet or not terminal:
            return Screen()
        kind = "plain" if is_pipe(find_stdout()) else "bar"
    if kind == "bar" and terminal:
        return LiveScreen(request)
    return Screen() if kind == "none" else PlainScreen(request)


class LiveScreen(Screen):
    """Draws once a job has run for a moment. Lines that come meanwhile go above the display, never through it."""

    def __init__(self, request: SearchRequest) -> None:
        super().__init__()
        self._request = request
        self._speed = humanize.Speed()
        self._speeds: dict[NodeId, humanize.Speed] = {}
        self._live: Live | None = None
        self._held: list[str] = []
        self._held_bytes = 0
        self._notes: deque[str] = deque()

    def write(self, line: str) -> None:
        """A result; one that would go through the display waits for the next redraw, a tenth of a second at most."""
        if self._live is not None and self._writer.out.isatty():
            self._held.append(line)
            self._held_bytes += len(line)
        else:
            super().write(line)

    def _count_waiting_bytes(self) -> int:
        return super()._count_waiting_bytes() + self._held_bytes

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
            f"  {short_name(worker.node)}",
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
        held, self._held, self._held_bytes = self._held, [], 0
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
    request: SearchRequest,
    progress: JobProgress,
    per_s: float,
    rows: list[Row],
    standing: str,
    is_paused: bool,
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
        facts += [humanize.rate(per_s), _describe_time_left(request, progress, per_s)]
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
