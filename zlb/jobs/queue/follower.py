"""Tells the queue how a job stands once it has had its turn."""

import threading
from contextlib import suppress

from zlb.core.errors import ZlbError
from zlb.core.job_phase import Paused, Waiting
from zlb.jobs.folder import JobFolder
from zlb.maps.journal import Journal
from zlb.maps.map_calls import MapCalls
from zlb.protocols.jobs.queue import Standing, find_standing

UNSTARTED_POLL_S = 0.05
"""The next job is waiting to see this one start."""
POLL_S = 0.5
WITHDRAWN = Waiting("machine", "it was paused before its first item, and returns to the queue")


class StandingFollower:
    """A thread beside one round of a job, from `start` to `close`.

    A job that is paused before its first item is withdrawn: its round ends, and it stays open. Otherwise, pausing the
    jobs of a queue one by one would leave a runner for each.
    """

    def __init__(self, folder: JobFolder) -> None:
        self.has_withdrawn = False
        self._folder = folder
        self._has_started = False
        self._is_closed = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self, journal: Journal, calls: MapCalls) -> None:
        """Call this before the map starts."""
        arguments = journal, calls, calls.buffer.tally.read().done
        self._thread = threading.Thread(target=self._run, args=arguments, name="zlb-standing", daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._is_closed.set()
        if self._thread:
            self._thread.join()

    def _run(self, journal: Journal, calls: MapCalls, done_before: int) -> None:
        written: Standing | None = None
        while not self._is_closed.wait(POLL_S if self._has_started else UNSTARTED_POLL_S):
            standing = self._find_standing(calls, done_before)
            with suppress(OSError, ZlbError):  # the recorder warns of a folder that cannot be used
                if standing != written and self._folder.write_standing(standing):
                    written = standing
                self._follow_pause(journal, calls)

    def _find_standing(self, calls: MapCalls, done_before: int) -> Standing:
        progress = calls.buffer.tally.read()
        batches = calls.count_running()
        self._has_started |= bool(batches) or progress.done > done_before
        has_more = progress.done + sum(batches) != progress.total
        wants_slots = has_more and (not batches or len(batches) < calls.queue.count_slots())
        return find_standing(self._has_started, wants_slots, calls.queue.is_hindered())

    def _follow_pause(self, journal: Journal, calls: MapCalls) -> None:
        if journal.phase == Paused() and not self._has_started:
            self.has_withdrawn = True
            journal.phase = WITHDRAWN
            calls.cancel(running=False)
        elif self.has_withdrawn and self._folder.read_control().wanted == "cancelled":
            calls.cancel(running=True)  # an item has started at the last moment
