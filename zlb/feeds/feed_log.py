"""Keeps in the trackers' log which server of a pushed feed serves whom."""

import queue
import threading
from collections.abc import Callable, Sequence
from pathlib import Path

import msgspec

from zlb.core.errors import ZlbError
from zlb.core.events import Event, Notice
from zlb.core.ids import Endpoint
from zlb.core.limits import NEIGHBOURS_MAX
from zlb.green_threads import make_queue
from zlb.protocols.tracker.commands import ShareFeed
from zlb.protocols.tracker.queries import ListSinks
from zlb.tracker.tracker_client import Trackers
from zlb.wire.feed_messages import Subscription

Rows = tuple[Subscription, ...]
OnRows = Callable[[Sequence[Subscription], bool], None]
"""Called with rows that the log has, and whether these are all."""
RETRY_S = 1.0
"""Until trackers that did not answer are asked again."""


class FeedLog:
    """Writes and reads the table of `feed` in a thread of its own. Raise `ZlbError` if no tracker answers at first.

    If all trackers fall silent later, servers go on. The log gets the missing rows when a tracker is back.
    """

    def __init__(
        self,
        feed: str,
        trackers: tuple[Endpoint, ...],
        state_dir: Path,
        on_rows: OnRows,
        on_event: Callable[[Event], None],
    ) -> None:
        self._feed, self._on_rows, self._on_event = feed, on_rows, on_event
        self._queue: queue.SimpleQueue[tuple[Rows, bool]] = make_queue()
        self._is_closing = False
        self._trackers = Trackers(trackers, state_dir=state_dir, unwanted=lambda: self._is_closing)
        try:
            self._trackers.ask(ListSinks(feed))
        except ZlbError:
            self._trackers.close()
            raise
        self._thread = threading.Thread(target=self._work, name="feed log", daemon=True)
        self._thread.start()

    def put(self, rows: Rows, wants_all: bool) -> None:
        """Put rows into the log; read all of it if they are wanted. `on_rows` hears what is there then."""
        if rows or wants_all:
            self._queue.put((rows, wants_all))

    def close(self) -> None:
        """End the thread. What it has not written is lost."""
        self._is_closing = True
        self._queue.put(((), False))
        self._thread.join()
        self._trackers.close()

    def _work(self) -> None:
        unwritten: dict[str, Subscription] = {}
        wants_all, why = False, ""
        while not self._is_closing:
            try:
                rows, wanted = self._queue.get(timeout=RETRY_S if unwritten or wants_all else None)
                unwritten.update((row.sink, row) for row in rows)
                wants_all = wants_all or wanted
                if not self._queue.empty():  # they share an entry
                    continue
            except queue.Empty:
                pass
            try:
                self._write(unwritten)
                if wants_all:
                    self._on_rows(self._trackers.ask(ListSinks(self._feed)), True)
                wants_all, why = False, ""
            except ZlbError as error:
                if why != str(error) and not self._is_closing:
                    why = str(error)
                    self._on_event(Notice(f"follower assignments were not saved in the log: {why}"))

    def _write(self, unwritten: dict[str, Subscription]) -> None:
        """Put rows into the log, and take them out of `unwritten`."""
        while unwritten:
            rows = tuple(unwritten.values())[:NEIGHBOURS_MAX]
            told = self._trackers.tell(ShareFeed(self._feed, rows))
            for row in rows:
                del unwritten[row.sink]
            self._on_rows(msgspec.convert(told, Rows), False)
