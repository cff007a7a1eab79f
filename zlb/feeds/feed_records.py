"""Where the feeds of this machine are served: a file for each publisher, and for each server that pushes.

Its process holds a lock on the file as long as it lives, so that followers can tell living ones from dead ones.
"""

import os
from contextlib import suppress
from pathlib import Path
from typing import IO
from urllib.parse import quote

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import FEED_SERVERS_MAX
from zlb.drivers.directory_versions import STATE_FORMAT, check_directory
from zlb.drivers.system.directories import default_state_dir, distinct_name
from zlb.drivers.system.locks import claim_file, is_claimed, release_claimed, rewrite_claimed


class FeedRecord:
    """The node, the endpoint and the incarnation of one process that serves `feed`. Only one process can hold it.

    `slot` tells servers of one feed apart; None is for its publisher. `state_dir`: None means the default.
    """

    def __init__(self, feed: str, state_dir: Path | None, slot: int | None = None) -> None:
        # quoted names have two digits after a %
        name = quote(feed, safe="") + ("" if slot is None else f"%{slot:x}")
        state_dir = state_dir or default_state_dir()
        check_directory(state_dir, STATE_FORMAT)
        self.path = state_dir / "feeds" / distinct_name(name)
        self._open_mark = state_dir / "feeds" / distinct_name(f"{name}%open")
        self._held: IO[str] | None = None

    def read(self) -> tuple[NodeId, Endpoint, int] | None:
        """Return what was noted last; None if there is nothing."""
        try:
            node, endpoint, incarnation = self.path.read_text().split()
            return NodeId(node), Endpoint(endpoint), int(incarnation)
        except OSError, ValueError:
            return None

    def find_living(self) -> Endpoint | None:
        """Return the endpoint if its process still runs."""
        noted = self.read()
        with suppress(FileNotFoundError):
            if noted is not None and is_claimed(self.path):
                return noted[1]
        return None

    def claim(self) -> bool:
        """Hold the record until `release`, or the end of this process. Return false if another process does."""
        with suppress(OSError):  # without the file only followers that name a peer find us
            self.path.parent.mkdir(parents=True, exist_ok=True)
            self._held = claim_file(self.path)
            while self._held is None and not is_claimed(self.path):  # a follower was only testing the lock
                self._held = claim_file(self.path)
            return self._held is not None
        return True

    def write(self, node: NodeId, endpoint: Endpoint, incarnation: int) -> None:
        """Note where we listen. Raise `ZlbError` if the disk is full."""
        if self._held is not None:
            try:
                rewrite_claimed(self._held, f"{node} {endpoint} {incarnation}\n")
            except OSError as error:
                raise ZlbError(f"{self.path} cannot be written: {error.strerror}", ExitCode.FAILED) from None

    def mark_open(self) -> bool:
        """Leave a mark until `release`. Return whether one was left by a process that has crashed."""
        if self._held is None:
            return False
        was_open = self._open_mark.exists()
        self._open_mark.touch()
        return was_open

    def release(self) -> None:
        """Let another process serve the feed."""
        if self._held is not None:
            self._open_mark.unlink(missing_ok=True)
            release_claimed(self._held)
            self._held = None


def claim_slot(feed: str, state_dir: Path | None) -> FeedRecord | None:
    """Return the first free record for a server that pushes `feed`; None if all are held."""
    for slot in range(FEED_SERVERS_MAX):
        record = FeedRecord(feed, state_dir, slot)
        if record.claim():
            return record
    return None


def find_servers(feed: str, state_dir: Path | None) -> tuple[Endpoint, ...]:
    """Return where the living servers of this machine listen that push `feed`."""
    found = []
    for slot in range(FEED_SERVERS_MAX):
        record = FeedRecord(feed, state_dir, slot)
        if not os.path.exists(record.path):  # slots are claimed in order, and their files stay
            break
        if endpoint := record.find_living():
            found.append(endpoint)
    return tuple(found)
