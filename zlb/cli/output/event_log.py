"""The life of a process that serves others, on stdout: a line an event, for people or as JSON."""

import time
from types import TracebackType
from typing import Any, Self

import click

from zlb.cli.options.command import as_json
from zlb.cli.output.writer import Writer, retry
from zlb.core import humanize
from zlb.core.events import (
    MESH_CHANGES,
    REMOVED,
    Event,
    NeighbourLost,
    NeighbourRefused,
    NeighbourUp,
    Notice,
    NoTracker,
)
from zlb.core.limits import NEIGHBOURS_MAX, OUTPUT_LAST_NS
from zlb.core.refusals import RefusalFilter


class EventLog:
    """What peers and trackers have in common: who comes and goes, who is refused, notices.

    Writing never blocks. While the reader stalls, lines beyond `OUTPUT_LINES_MAX` are dropped, and later counted.
    """

    def __init__(self, as_json: bool, quiet: bool, verbose: bool) -> None:
        self.as_json, self.quiet, self.verbose = as_json, quiet, verbose
        self._refusals = RefusalFilter()
        self._closed_to_us: set[str] = set()
        """The nodes that have told us of our removal from the grid. Each new attempt links for a moment."""
        self._joined: dict[str, None] = {}
        """Those whose arrival was logged, and whose departure was not. The oldest comes first."""
        self._logs_each_link = as_json or verbose
        self._writer = Writer(retry)
        self._dropped = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._writer.close(OUTPUT_LAST_NS)

    def on_event(self, event: Event | Any) -> None:
        """Write what people or programs may want to know."""
        if self._refusals.is_repeated(event):
            return
        match event:
            case NeighbourUp(node) | NeighbourRefused(node) if node in self._closed_to_us:
                pass
            case NeighbourLost(node) if node in self._closed_to_us and node not in self._joined:
                pass
            case NeighbourUp(node) if node in self._joined and not self._logs_each_link:
                pass
            case NeighbourLost(_, reason) if reason in MESH_CHANGES and not self._logs_each_link:
                pass
            case NeighbourUp(node):
                self._joined[node] = None
                if len(self._joined) > NEIGHBOURS_MAX:  # former neighbours may have left unnoticed
                    del self._joined[next(iter(self._joined))]
                self.write("joined", f"{node} joined", node=node)
            case NeighbourLost(node, reason):
                self._joined.pop(node, None)
                self.write("left", f"{node} left: {reason}", node=node, reason=reason)
            case NeighbourRefused(where, code, detail):
                self.warn("refused", f"{where} refused: {detail}", where=where, code=int(code), detail=detail)
                if detail == f"this machine {REMOVED}":
                    self._closed_to_us.add(where)
            case NoTracker(text) | Notice(text):
                self.write("notice", text, text=text)

    def bye(self) -> None:
        """The last line."""
        self.write("stopped", "bye")

    def write(self, event: str, line: str, **fields: int | str) -> None:
        """A line, or the same with its fields as JSON."""
        if self.quiet:
            return
        if self._writer.is_stalled:
            self._dropped += 1
            return
        if dropped := self._dropped:
            self._dropped = 0
            self.write("dropped", f"{dropped} lines dropped: the output was stalled", lines=dropped)
        if self.as_json:
            line = as_json({"event": event, **fields})
        else:
            line = self._timestamp(humanize.shorten(line))
        self._writer.out.write(line + "\n")

    def warn(self, event: str, line: str, **fields: int | str) -> None:
        """Like `write`, but with `--quiet` the line goes to stderr."""
        if not self.quiet:
            self.write(event, line, **fields)
        elif not self._writer.is_stalled:
            self.say(humanize.shorten(line))

    def say(self, line: str) -> None:
        """Write a line to stderr."""
        click.echo(self._timestamp(line), file=self._writer.err)

    def _timestamp(self, line: str) -> str:
        return f"{time.strftime('%Y-%m-%dT%H:%M:%SZ', time.gmtime())} {line}" if self.verbose else line
