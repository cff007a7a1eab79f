"""Reads the list of a gateway's servers from a file or a feed. It may change at any time."""

import threading
import time
from functools import lru_cache
from pathlib import Path

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.events import Event, FeedMissing, FeedState, FeedUpdated
from zlb.core.ids import Endpoint
from zlb.core.limits import BACKEND_FILE_BYTES_MAX
from zlb.core.text_input import InputError, decode_lines
from zlb.drivers.input_files import UnreadableInput, read_chunks
from zlb.feeds.following import FeedFollower, log_warning
from zlb.feeds.options import FeedOptions
from zlb.feeds.watched_file import WatchedFile
from zlb.gateway.backend_lines import BackendList, merge_lists, parse_line

FIRST_LIST_S = 5.0
"""How long a gateway waits for the first value of a feed."""


class BackendsFeed:
    """Follows the feed `name` of lists as in a file. Nodes at `peers` know it, or it is found by name.

    Raise `ZlbError` (UNREACHABLE) if there is no such feed.
    """

    def __init__(self, name: str, peers: tuple[Endpoint, ...], state_dir: Path) -> None:
        self._name, self._value, self._news = name, b"", threading.Event()
        self._searched = threading.Event()
        try:
            options = FeedOptions(name, peers, state_dir=state_dir)
        except ValueError as error:
            raise ZlbError(str(error), ExitCode.USAGE) from None
        self._follower = FeedFollower(options, self._on_event)
        self._follower.start()
        while not self._searched.is_set() and self._follower.failure is None:
            self._searched.wait(FIRST_LIST_S)
        if self._follower.failure is not None:
            self.close()
            raise ZlbError(str(self._follower.failure).replace("--peer", "--feed-peer"), ExitCode.UNREACHABLE)
        self._news.wait(FIRST_LIST_S)

    def read(self) -> BackendList:
        """Return the newest list. Raise `ZlbError` as `parse_backends` does."""
        return _decode_backends(self._value, f"feed {self._name}")

    def close(self) -> None:
        """Stop following it."""
        self._follower.close()

    def _on_event(self, event: Event) -> None:
        if isinstance(event, FeedUpdated):
            self._value = event.value
            self._news.set()
        if isinstance(event, FeedState | FeedMissing):
            self._searched.set()
        log_warning(event)


class BackendsFile:
    """Follows a file, but not while it is half written: clients of the missing servers would lose their sessions.

    Raise `ZlbError` as `read_backends` does.
    """

    def __init__(self, path: Path) -> None:
        self._name, self._watched = str(path), WatchedFile(path, BACKEND_FILE_BYTES_MAX)
        self._first = read_backends(path)
        """A gateway cannot start without a list, so this one is not held back."""
        self._content: bytes | None = None

    def look(self, now: int) -> None:
        """Take the file's content if it has changed and is complete."""
        try:
            found = self._watched.look(now, time.time_ns())
        except OSError as error:
            raise UnreadableInput(self._name, error.strerror or str(error)) from error
        if found is not None:
            self._content = found[0]

    def read(self) -> BackendList:
        """Return the newest list. Raise `ZlbError` as `parse_backends` does."""
        return self._first if self._content is None else _decode_backends(self._content, self._name)


def read_backends(path: Path) -> BackendList:
    """Read a file at once. Raise `ZlbError` (USAGE) as `parse_backends` does, or if it cannot be read."""
    return _decode_backends(b"".join(read_chunks(path, BACKEND_FILE_BYTES_MAX)), str(path))


@lru_cache(2)  # the file and the feed are read twice a second
def _decode_backends(content: bytes, source: str) -> BackendList:
    if len(content) > BACKEND_FILE_BYTES_MAX:
        raise InputError(source, f"longer than the limit of {BACKEND_FILE_BYTES_MAX:,} bytes")
    return parse_backends("\n".join(decode_lines([content], source)), source)


def parse_backends(text: str, source: str) -> BackendList:
    """Parse a list, in which `#` begins a comment. Raise `ZlbError` (USAGE) that names the first wrong line."""
    lines = []
    for number, line in enumerate(text.splitlines(), 1):
        place = f"{source}:{number}"
        if content := line.partition("#")[0].strip():
            lines.append((place, parse_line(content, place)))
    return merge_lists(lines)
