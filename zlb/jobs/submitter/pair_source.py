"""Which of a job's two machines the submitter collects from.

One is enough at a time: the keeper has, or will compute, each result that was not collected. But the lead can change
while `zlb wait` runs, so the choice is checked every few seconds.
"""

import logging
import math
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from zlb.core import humanize
from zlb.core.ids import Endpoint
from zlb.core.job_summary import JobSummary
from zlb.jobs.folder import JobFolder, Partner
from zlb.jobs.job_peers import JobPeers
from zlb.jobs.submitter.job_warnings import show_warnings
from zlb.jobs.submitter.keeper_link import KeeperDiskError, KeeperLink, open_calls
from zlb.jobs.views.job_pair import JobPair, warn_of_untold
from zlb.protocols.jobs.standby import is_provisional

CHECK_S = 10.0

log = logging.getLogger("zlb")


class PairSource:
    """The choice of one `Collection`. Methods raise `OSError` or `ZlbError`.

    `connect` chooses the machine, so it must precede `note_damage`, `release_other` and `confirm_end`.
    """

    def __init__(
        self, folder: JobFolder, list_endpoints: Callable[[], Sequence[Endpoint]], damaged: set[Partner]
    ) -> None:
        self._damaged = damaged
        """The machines whose disks have failed during this collection. They come last."""
        self._folder = folder
        self._list_endpoints = list_endpoints
        self._holder: Partner | None = None
        self._checked_at = 0.0

    def connect(self, on_delay: Callable[[], None]) -> KeeperLink:
        self._holder = self._list_holders()[0]
        return self._open(self._holder, on_delay)

    def note_summary(self, summary: JobSummary) -> None:
        """A keeper that hears its standby needs no check."""
        status = summary.standby
        if status and status.is_from_keeper and status.is_linked:
            self._checked_at = time.monotonic()

    def note_damage(self, error: KeeperDiskError) -> None:
        assert self._holder is not None
        self._damaged.add(self._holder)
        log.warning(
            "cannot collect %s from %s: %s", self._folder.job, humanize.text(self._holder.host), error
        )

    def is_outdated(self) -> bool:
        """`has_changed`, if it is time to check."""
        return time.monotonic() - self._checked_at >= CHECK_S and self.has_changed()

    def has_changed(self) -> bool:
        """Return whether the other machine now speaks for the job."""
        return self._list_holders()[0] != self._holder

    def connect_other(self) -> KeeperLink | None:
        """Return None if the machine that was not chosen does not answer."""
        for holder in self._list_holders():
            if holder != self._holder:
                return self._open(holder, on_delay=None)
        return None

    def release_other(self) -> None:
        assert self._holder is not None
        with self._open_pair() as pair:
            for untold in pair.dismiss_all_but(self._holder.machine):
                warn_of_untold(self._folder.job, "forget", untold.host, self._holder.host)

    def confirm_end(self, summary: JobSummary) -> bool:
        """Return False if the other machine's attempts may still change the job's outcome or its shared outputs."""
        assert self._holder is not None
        job = self._folder.job
        status = summary.standby
        if summary.state == "complete":
            with self._open_pair() as pair:
                busy = pair.list_undrained(self._holder.machine)
            show_warnings(job, [f"{job} waits for the repeats that {one.host} has started" for one in busy])
            return not busy
        if status and status.is_from_keeper and is_provisional(summary) and not status.is_linked:
            if self.has_changed():
                self._checked_at = -math.inf  # so `is_outdated` says so at once
                return False
            text = "%s does not answer. If it returns, it may run the failed items of %s again: then repeat zlb wait"
            log.warning(text, humanize.text(status.host), job)
        return True

    def _list_holders(self) -> list[Partner]:
        with self._open_pair() as pair:
            answers = pair.ask_both()
        self._checked_at = time.monotonic()
        return sorted((answer.holder for answer in answers), key=self._damaged.__contains__)

    @contextmanager
    def _open_pair(self) -> Iterator[JobPair]:
        with JobPeers(self._list_endpoints(), self._folder.state_dir) as peers:
            yield JobPair(self._folder, peers)

    def _open(self, holder: Partner, on_delay: Callable[[], None] | None) -> KeeperLink:
        calls = open_calls(holder.machine, self._list_endpoints(), self._folder.state_dir)
        return KeeperLink(calls, holder.state_dir, self._folder.job, on_delay)
