"""What `zlb top` cannot learn from the reports of programs: a job's name, whether it was collected, and what failed.

The catalog knows that, and applies the rights of the job commands. It blocks for seconds if a peer is gone, so a daemon
thread asks it, and the screen shows the latest answer.
"""

import os
import threading
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self

from zlb.api.catalog.catalog import Catalog
from zlb.api.catalog.listing import CatalogEntry
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint
from zlb.core.job_summary import Attempt, JobSummary, PageQuery
from zlb.jobs.folder import JOBS

POLL_S = 3.0
FIRST_ANSWER_S = 5.0


class WatchedRun(NamedTuple):
    """A map or `zlb run`, and its first failed command if this machine may read that."""

    entry: CatalogEntry
    failure: Attempt | None = None


class RunWatch:
    """The latest `runs` by id, and the `problem` if they could not be listed. Its thread replaces them."""

    def __init__(self, state_dir: Path, peers: tuple[Endpoint, ...]) -> None:
        self.runs: Mapping[str, WatchedRun] = {}
        self.holders: Mapping[str, JobSummary] = {}
        """What the keepers of held searches say, by folder."""
        self.problem = ""
        self._state_dir = state_dir
        self._peers = peers
        self._reported: frozenset[str] = frozenset()
        self._has_answer = threading.Event()
        self._is_closed = threading.Event()
        self._thread = threading.Thread(target=self._repeat, name="runs", daemon=True)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self._is_closed.set()

    def follow(self, reported: frozenset[str], has_held_search: bool, wait: bool) -> None:
        """Name the jobs that programs report. Nobody is asked until there is one, or this machine has run one."""
        self._reported = reported
        if self._thread.ident is None and (
            reported or has_held_search or os.path.isdir(self._state_dir / JOBS)
        ):
            self._thread.start()
            self._has_answer.wait(FIRST_ANSWER_S if wait else 0)

    def _repeat(self) -> None:
        with Catalog(self._state_dir, peers=self._peers) as catalog:
            while not self._is_closed.is_set():
                try:
                    self.runs, self.problem = self._list_runs(catalog), ""
                except (OSError, ZlbError) as error:
                    self.problem = str(error)
                self._has_answer.set()
                self._is_closed.wait(POLL_S)

    def _list_runs(self, catalog: Catalog) -> dict[str, WatchedRun]:
        listing = catalog.list_runs(with_reported=False)
        self.holders = {summary.job: summary for summary in listing.holders}
        return {
            entry.job: WatchedRun(entry, self._read_failure(catalog, entry))
            for entry in listing.entries
            if entry.is_open or entry.is_uncollected or entry.job in self._reported
        }

    def _read_failure(self, catalog: Catalog, entry: CatalogEntry) -> Attempt | None:
        summary = entry.summary
        known = self.runs.get(entry.job)
        if summary is None or summary.kind != "commands" or not summary.progress.failed or entry.is_stale:
            return None
        if known and known.failure and known.entry.summary == summary:
            return known.failure
        with suppress(ZlbError):  # it is another member's job, or its machine has just left
            page = catalog.open_run(entry.job).view.read_attempts(0, "failed", PageQuery(1))
            return next(iter(page), None)
        return None
