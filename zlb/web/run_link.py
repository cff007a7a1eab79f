"""The web server's access to maps and `zlb run` that have a journal: on this machine, and on the grid's peers.

It uses the `Catalog` of the job commands, and so has exactly their rights. That blocks, for many seconds if a peer is
gone. Each question therefore gets a daemon thread, which holds up neither other questions nor the server's exit.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TypeVar

from zlb.api.catalog.catalog import Catalog
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.ids import Endpoint
from zlb.core.job_summary import JobSummary
from zlb.drivers.async_waits import in_daemon_thread
from zlb.jobs.folder import JOBS
from zlb.jobs.views.local_run import RunView
from zlb.membership.grid_target import GridTarget
from zlb.nodes.dashboard import Observation

T = TypeVar("T")
BUSY_POLL_S, IDLE_POLL_S = 2, 30
"""How often the peers are asked while a job is open, and while there is no sign of any change."""

log = logging.getLogger(__name__)


class RunLink:
    """A client that reads and controls jobs with a journal. Use it from one event loop."""

    def __init__(self, target: GridTarget) -> None:
        self.summaries: list[JobSummary] = []
        """The answer of the last `poll`. Those of this machine's own jobs name their items."""
        self.uncollected: frozenset[str] = frozenset()
        self._folders = target.state_dir / JOBS
        self._catalog = Catalog(target.state_dir, target.trackers, target.peers)
        try:
            self._peers = self._catalog.finder.peers
        except ZlbError as error:  # peers with --insecure run only searches
            log.debug("listing only this machine's maps and commands: %s", error)
            self._peers = self._catalog.finder.peers = None
        self._views: dict[str, RunView] = {}
        """Finding a job asks all peers, so the result is kept until it fails."""
        self._seen: Observation | None = None
        self._signs: object = None
        self._due_at = 0.0

    def close(self) -> None:
        self._catalog.close()

    def notice(self, seen: Observation) -> None:
        self._seen = seen

    async def poll(self) -> None:
        """List the jobs again, if they may have changed."""
        signs = self._list_signs()
        if signs == self._signs and time.monotonic() < self._due_at:
            return
        self._signs = signs
        if self._peers and self._seen:
            self._peers.dial([Endpoint(peer.endpoint) for peer in self._seen.peers if peer.endpoint])
        try:
            listing = await in_daemon_thread(lambda: self._catalog.list_runs(with_reported=False))
            self.summaries = [entry.summary for entry in listing.entries if entry.summary]
            self.summaries += listing.holders
            self.uncollected = frozenset(entry.job for entry in listing.entries if entry.is_uncollected)
        except OSError as error:
            log.warning("cannot list maps and commands: %s", error)
        is_busy = any(summary.is_open for summary in self.summaries)
        self._due_at = time.monotonic() + (BUSY_POLL_S if is_busy else IDLE_POLL_S)
        listed = {summary.job for summary in self.summaries}
        self._views = {job: view for job, view in self._views.items() if job in listed}

    def _list_signs(self) -> object:
        """Return what changes when a job begins or ends, or a keeper comes or goes. Looking at it costs nothing."""
        changed_at = 0
        with suppress(OSError):  # there has been no job yet
            changed_at = self._folders.stat().st_mtime_ns
        if self._seen is None:
            return changed_at
        reported = {(job.line.job, job.line.status) for job in self._seen.programs if job.progress.job}
        return changed_at, reported, {peer.node for peer in self._seen.peers}

    async def ask(self, job: str, question: Callable[[RunView], T]) -> T:
        """Raise `ZlbError`, which may be the keeper's refusal."""
        try:
            view = self._views.pop(job, None) or await in_daemon_thread(
                lambda: self._catalog.open_run(job).view
            )
            answer = await in_daemon_thread(lambda: question(view))
        except ZlbError:
            raise
        except OSError as error:
            raise ZlbError(f"cannot use the job's folder: {error}", ExitCode.FAILED) from None
        if job in (summary.job for summary in self.summaries):
            self._views[job] = view
        return answer

    def expect_change(self) -> None:
        self._signs = None
