"""What `zlb feed follow` does with values: write them, or run a command for each."""

import base64
import json
import os
import subprocess
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import Empty, Full, Queue
from typing import TYPE_CHECKING

import click

from zlb.cli.options import command as shared
from zlb.cli.output.writer import Writer, watch_reader
from zlb.core.complaint import Complaint
from zlb.core.errors import ExitCode
from zlb.core.events import FeedUpdated
from zlb.core.humanize import escape_controls
from zlb.core.limits import OUTPUT_LAST_NS, SECOND
from zlb.drivers.system.process_trees import start_foreground

if TYPE_CHECKING:
    from zlb.drivers.stop_token import StopToken


class Printer:
    """Writes values to stdout from a thread of its own: a reader that stalls must not stall those whom we serve."""

    def __init__(self, render: Callable[[FeedUpdated], bytes], stop: StopToken) -> None:
        self.taken = self._dropped = self._code = 0
        self._render, self._stop = render, stop
        self._writer = Writer(self._on_failure)
        self._over = threading.Event()
        watch_reader(self._over, self._on_failure)

    def take(self, update: FeedUpdated) -> None:
        """Write one value."""
        self.taken += 1
        if self._writer.is_stalled:
            self._dropped += 1
        else:
            self._writer.write_bytes(self._render(update))

    def close(self, waits: bool) -> int:
        """Write what is left; return the exit code."""
        self._over.set()
        self._writer.close(None if waits else OUTPUT_LAST_NS)
        if self._dropped:
            complain(f"{self._dropped} values were not printed: the output was stalled")
        return self._code

    def _on_failure(self, error: OSError) -> bool:
        if isinstance(error, BrokenPipeError):
            self._code = shared.PIPE_CLOSED
        else:
            complain(f"output cannot be written: {error.strerror}")
            self._code = ExitCode.FAILED
        self._stop.request()
        return False


class CommandRunner:
    """Runs a command for each value, one after the other. Of values that come meanwhile, the newest waits."""

    def __init__(self, command: str, stop: StopToken) -> None:
        self.taken = self._code = 0
        self._command, self._stop = command, stop
        self._over, self._is_unread = threading.Event(), False
        watch_reader(self._over, self._on_reader_gone)
        self._next: Queue[FeedUpdated | None] = Queue(1)
        self._thread = threading.Thread(target=self._work, daemon=True)
        self._thread.start()

    def take(self, update: FeedUpdated) -> None:
        """Have the command run."""
        self.taken += 1
        self._put(update)

    def close(self, waits: bool) -> int:
        """Return the exit code: that of the command, if it is to run once."""
        self._over.set()
        if self._is_unread:
            return shared.PIPE_CLOSED
        if waits and self.taken:
            self._next.put(None)
            self._thread.join()
        return self._code if waits else 0

    def _on_reader_gone(self, _: OSError) -> None:
        self._is_unread = True
        self._stop.request()

    def _put(self, update: FeedUpdated) -> None:
        while True:
            with suppress(Empty):
                self._next.get_nowait()
            with suppress(Full):
                self._next.put_nowait(update)
                return

    def _work(self) -> None:
        complaint = Complaint(complain)
        while (update := self._next.get()) is not None:
            more = {"ZLB_FEED": update.feed, "ZLB_VERSION": str(update.version)}
            with start_foreground(
                self._command, shell=True, stdin=subprocess.PIPE, env=os.environ | more
            ) as child:
                child.communicate(as_bytes(update))
            self._code = child.returncode
            if not self._stop.requested:  # else Ctrl-C has ended it, or --once passes its code on
                failure = f"--exec ended with exit code {self._code}; it runs again at the next value"
                complaint(failure if self._code else "")


def as_bytes(update: FeedUpdated) -> bytes:
    """Return the bytes that were published, or plain values as JSON."""
    from zlb.feeds.values import read_value

    value = read_value(update)
    return value if isinstance(value, bytes) else json.dumps(value, default=_encode_bytes).encode()


def as_lines(update: FeedUpdated) -> bytes:
    """Return a value with a line end. Files and pipes get its bytes unchanged, terminals only text."""
    value = as_bytes(update).removesuffix(b"\n") + b"\n"
    if not sys.stdout.isatty():
        return value
    return escape_controls(value.decode(errors="backslashreplace")).encode(
        sys.stdout.encoding, "backslashreplace"
    )


def as_json(update: FeedUpdated) -> bytes:
    """A value as a line of JSON; bytes that are no UTF-8 are in base64 under another name."""
    from zlb.feeds.values import read_value

    value = read_value(update)
    name = "value"
    if isinstance(value, bytes):
        try:
            value = value.decode()
        except UnicodeDecodeError:
            name, value = "value_base64", _encode_bytes(value)
    fields = {"event": "update", "feed": update.feed, "version": update.version}
    fields |= {"time": update.published_ns / SECOND, name: value}
    return json.dumps(fields, separators=(",", ":"), default=_encode_bytes).encode() + b"\n"


def _encode_bytes(value: bytes) -> str:
    return base64.b64encode(value).decode()


def complain(text: str) -> None:
    """Say something on stderr."""
    click.echo(f"zlb feed: {text}", err=True)
