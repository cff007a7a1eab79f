"""Where lines go: results to stdout at once, words to stderr, and perhaps a progress display between the two."""

from __future__ import annotations

import signal
import sys
import threading
from types import TracebackType
from typing import Self

import click

from zlb.cli.options.command import OutputOptions
from zlb.cli.options.job_request import JobRequest
from zlb.cli.output.status_line import is_terminal
from zlb.cli.output.terminal import Styled, unfiltered
from zlb.cli.output.writer import Writer, is_pipe, watch_reader
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import JobProgress
from zlb.core.limits import OUTPUT_LAST_NS, SECOND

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


def interrupt() -> None:
    """Send SIGINT to the main thread, as Ctrl-C does."""
    main = threading.main_thread().ident
    assert main is not None
    signal.pthread_kill(main, signal.SIGINT)


class PlainScreen(Screen):
    """A line about the progress every few seconds: for logs."""

    def __init__(self, request: JobRequest) -> None:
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


def progress_line(
    request: JobRequest, progress: JobProgress, per_s: float, standing: str, is_paused: bool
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
        parts += [humanize.rate(per_s), request.describe_time_left(progress, per_s)]
        if not request.tracked:
            parts.insert(-1, humanize.count(len(progress.workers), "peer"))
    return f"{request.title}: {', '.join(filter(None, parts))}"


def open_screen(request: JobRequest, output: OutputOptions) -> Screen:
    """Return the screen for `--progress`: a bar needs a terminal, elsewhere it is plain lines.

    Results for a pipe may come back to this terminal (`| tee`), where a bar would erase them: then it is lines, too.
    """
    terminal, kind = is_terminal(sys.stderr), output.progress
    if kind == "auto":
        kind = "none" if output.quiet or not terminal else "plain" if is_pipe(sys.stdout) else "bar"
    if kind == "bar" and terminal:
        from zlb.cli.output.progress_bar import LiveScreen

        return LiveScreen(request)
    return Screen() if kind == "none" else PlainScreen(request)
