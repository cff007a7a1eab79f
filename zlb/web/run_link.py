"""The web server's access to maps and `zlb run` that have a journal: on this machine, and on the grid's peers.

It uses the `Catalog` of the job commands, and so has exactly their rights. That blocks, for many seconds if a peer is
gone. Each question therefore gets a daemon thread, which holds up neither other questions nor the server's exit.
"""

import logging
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from zlb.api.catalog.catalog import Catalog
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.held_searches import is_held
from zlb.core.ids import Endpoint
from zlb.core.job_summary import JobSummary
from zlb.drivers.async_waits import in_daemon_thread
from zlb.jobs.folder import JOBS
from zlb.jobs.views.local_run import RunView
from zlb.membership.grid_target import GridTarget
from zlb.nodes.dashboard import Observation
from zlb.protocols.tracker.commands import Status
from zlb.protocols.tracker.queries import JobLine

BUSY_POLL_S, IDLE_POLL_S = 2, 30
"""How often the peers are asked while a job is open, and while there is no sign of any change."""

log = logging.getLogger(__name__)


class RunLink:
    """A client that reads and controls jobs with a journal. Use it from one event loop."""

    def __init__(self, target: GridTarget) -> None:
        self.summaries: list[JobSummary] = []
        """The answer of the last `poll`. Those of this machine's own jobs name their items."""
        self.uncollected: frozenset[str] = frozenset()
        self.dismissed: frozenset[str] = frozenset()
        """See `JobFinder.list_dismissed`."""
        self._target = target
        self._folders = target.state_dir / JOBS
        self._catalog = Catalog(target.state_dir, target.trackers, target.peers)
        self._peers = self._catalog.finder.peers
        self._views: dict[str, RunView] = {}
        """Finding a job asks all peers, so the result is kept until it fails."""
        self._seen: Observation | None = None
        self._held: set[tuple[str, Status, str]] = set()
        """What the trackers say of held searches."""
        self._signs: object = None
        self._due_at = 0.0

    def close(self) -> None:
        self._catalog.close()

    def notice(self, seen: Observation, tracked: Sequence[JobLine]) -> None:
        self._seen = seen
        self._held = {(line.job, line.status, line.coordinator) for line in tracked if is_held(line.kernel)}

    async def poll(self) -> None:
        """List the jobs again, if they may have changed."""
        signs = self._list_signs()
        has_changed = signs != self._signs
        if not has_changed and time.monotonic() < self._due_at:
            return
        self._signs = signs
        if self._peers and self._seen:
            self._peers.dial([Endpoint(peer.endpoint) for peer in self._seen.peers if peer.endpoint])
        try:
            listing = await in_daemon_thread(lambda: self._catalog.list_runs(with_reported=False))
            self.summaries = [entry.summary for entry in listing.entries if entry.summary]
            self.summaries += listing.holders
            self.dismissed = self._catalog.finder.list_dismissed()
            self.uncollected = frozenset(entry.job for entry in listing.entries if entry.is_uncollected)
        except OSError as error:
            log.warning("cannot list maps and commands: %s", error)
        # A job's folder appears before its record.
        is_busy = has_changed or any(summary.is_open for summary in self.summaries)
        self._due_at = time.monotonic() + (BUSY_POLL_S if is_busy else IDLE_POLL_S)
        listed = {summary.job for summary in self.summaries}
        self._views = {job: view for job, view in self._views.items() if job in listed}

    def _list_signs(self) -> object:
        """Return what changes when a job begins, ends or is retried, or a keeper comes or goes. It asks nobody."""
        resting = [self._folders / summary.job for summary in self.summaries if not summary.is_open]
        changed_at = list(map(_read_change_time, [self._folders, *resting]))
        if self._seen is None:
            return changed_at
        reported = {(job.line.job, job.line.status) for job in self._seen.programs if job.progress.job}
        return changed_at, reported, self._held, {peer.node for peer in self._seen.peers}

    async def ask[T](self, job: str, question: Callable[[RunView], T]) -> T:
        """Raise `ZlbError`, which may be the keeper's refusal."""
        with _explaining_folder_errors():
            view = self._views.pop(job, None) or await in_daemon_thread(
                lambda: self._catalog.open_run(job).view
            )
            answer = await in_daemon_thread(lambda: question(view))
        if job in (summary.job for summary in self.summaries):
            self._views[job] = view
        return answer

    async def retry_search(self, job: str, trackers: tuple[Endpoint, ...]) -> None:
        """Raise `ZlbError`. A catalog of its own, because its trackers take one request at a time."""

        def retry() -> None:
            with Catalog(self._target.state_dir, trackers, self._target.peers) as catalog:
                catalog.open(job).identify().control("retry")

        with _explaining_folder_errors():
            await in_daemon_thread(retry)

    def expect_change(self) -> None:
        self._signs = None


def _read_change_time(folder: Path) -> int:
    try:
        return folder.stat().st_mtime_ns
    except OSError:  # there has been no job yet, or another machine has it
        return 0


@contextmanager
def _explaining_folder_errors() -> Iterator[None]:
    try:
        yield
    except ZlbError:
        raise
    except OSError as error:
        raise ZlbError(f"cannot use the job's folder: {error}", ExitCode.FAILED) from None
