"""Lists the jobs of all sources, and finds the job that an id, a name or a checkpoint stands for."""

import heapq
import logging
import os
import re
import sqlite3
import time
from collections.abc import Callable
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Self

from zlb.api.catalog import choice
from zlb.api.catalog.choice import IncompleteList, Purpose
from zlb.api.catalog.handles import (
    POLL_S,
    DirectHandle,
    JobHandle,
    RunHandle,
    describe_note,
    describe_run,
)
from zlb.api.catalog.listing import CatalogEntry, JobListing, Kind, Silence, find_search_kind
from zlb.api.catalog.tracker_source import TrackerSource
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.grid_errors import Unreachable
from zlb.core.held_searches import name_folder
from zlb.core.job_phase import Waiting
from zlb.drivers.random_names import ALPHABET, RUN_PREFIX
from zlb.jobs.control import explain_revocation
from zlb.jobs.folder import JOB_ID, JobFolder, list_jobs_of
from zlb.jobs.views.local_run import CheckpointRunView
from zlb.jobs.views.lookup import JobFinder, KeptRunView, ListedRun
from zlb.search.search_notes import SearchNotes
from zlb.sent.held.keeper import SearchKeeper, find_own_search, list_own_folders
from zlb.tracker.lookup import Endpoints
from zlb.wire.job_messages import NO_SUCH_JOB

if TYPE_CHECKING:
    from zlb.tracker.tracker_client import Trackers

RUN_ID = re.compile(rf"{RUN_PREFIX}[{ALPHABET}]{{6}}|py-[0-9a-f]{{8}}-\d+")
SEARCH_ID = re.compile(r"j-[0-9A-Z]+")
SQLITE_HEADER = b"SQLite format 3\0"

log = logging.getLogger("zlb")


class Catalog:
    """The jobs that one state directory can reach. It connects only when it has to. Methods raise `ZlbError`.

    `trackers` and `peers` are what the user has named; they replace the grid and what this machine remembers.
    If it `finds_trackers`, none needs to be named. `on_delay` is told when trackers are slow.
    """

    def __init__(
        self,
        state_dir: Path,
        trackers: Endpoints = (),
        peers: Endpoints = (),
        finds_trackers: bool = False,
        on_delay: Callable[[str], None] | None = None,
    ) -> None:
        self._state_dir = state_dir
        self._notes = SearchNotes(state_dir)
        self.trackers = TrackerSource(state_dir, trackers, finds_trackers, on_delay)
        self.finder = JobFinder(state_dir, peers + trackers, self.trackers.find_running)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.close()

    def close(self) -> None:
        for trackers in self.trackers.list_linked():
            self._tidy_kernels(trackers)
        self.finder.close()
        self.trackers.close()

    def _tidy_kernels(self, trackers: Trackers) -> None:
        """Delete the kernels that this machine has submitted, and that no retry can need any more."""
        for folder, search in list_own_folders(self._state_dir).items():
            if self._notes.has_open(search):
                continue
            try:
                SearchKeeper(search, folder, self._state_dir, self.finder).tidy(trackers)
            except (OSError, ZlbError) as error:
                log.warning("cannot tidy up the folder of %s: %s", search, error)
                return

    def _open_keeper(self, search: str) -> SearchKeeper:
        return SearchKeeper(search, name_folder(search), self._state_dir, self.finder)

    def list_jobs(self) -> JobListing:
        notes = self._notes.list_open()
        tracked = self.trackers.list_jobs([note for note in notes if note.trackers])
        runs = self.list_runs()
        direct = {note.job: describe_note(note) for note in notes if not note.trackers}
        # Peers report the calls of a sent kernel as a job too. Its id stays valid.
        distinct = [
            run for run in runs.entries if not (run.summary and run.summary.progress.search in direct)
        ]
        others = [*distinct, *direct.values()]
        has_other_source = others or self.finder.has_answers or self.trackers.is_asked
        if self.trackers.usual and not has_other_source:
            tracked = self.trackers.list_usual()
        holders = {summary.job: summary for summary in runs.holders}
        searches = [replace(entry, holder=holders.get(entry.line.folder)) for entry in tracked.entries]
        entries = heapq.merge(searches, sorted(others, key=_find_age), key=_find_age)
        return JobListing(list(entries), [*tracked.silences, *runs.silences])

    def list_runs(self, with_reported: bool = True) -> JobListing:
        """List only maps and commands. `with_reported` includes those that only their programs report."""
        listed = self.finder.list_jobs(with_reported)
        runs = [run for run in listed if not run.summary.progress.is_held]
        holders = [run.summary for run in listed if run.summary.progress.is_held and not run.is_stale]
        silences = [_describe_silent_keeper(run) for run in runs if run.is_stale and run.summary.is_open]
        # A tracker may well have no peer, and its own silence is named already.
        if self.finder.peers and not (self.finder.has_answers or self.trackers.is_asked):
            error = Unreachable("no peer answers, so the jobs of other machines are missing")
            silences.append(Silence("peers", error, may_hide_own=False))
        return JobListing([_describe_listed(run) for run in runs], silences, holders)

    def find(self, text: str | None, purpose: Purpose = "read") -> JobHandle:
        """Return the job with this id, checkpoint file or name, in that order. Without `text`, return the default."""
        if text is None:
            may_be_search = purpose not in choice.FOR_RUNS or (purpose == "retry" and self._may_mean_search())
            listing = self.list_jobs() if may_be_search else self.list_runs()
            entry = choice.choose_default(listing, purpose)
            _warn_if_foreign(entry)
            return self.open(entry.job)
        if RUN_ID.fullmatch(text) or SEARCH_ID.fullmatch(text):
            return self.open(text)
        if _is_database(text):
            return self._open_checkpoint(Path(text), purpose)
        listing = self.list_jobs()
        if named := choice.choose_named(listing, text, purpose):
            return self.open(named.job)
        if spoken := re.fullmatch(rf"([jr]-)?([{ALPHABET}]{{6}})", text, re.IGNORECASE):
            return self.open((spoken[1] or "j-").lower() + spoken[2].upper())
        if any(entry.job == text for entry in listing.entries):  # other clients choose ids freely
            return self.open(text)
        raise _explain_unknown(text, listing)

    def _may_mean_search(self) -> bool:
        """For a retry without JOB. Trackers are asked only if they may matter."""
        if not self.list_runs().entries and self._notes.has_any():
            return True
        return any(find_search_kind(note.kernel) is Kind.HELD_SEARCH for note in self._notes.list_open())

    def open(self, job: str) -> JobHandle:
        """Return the job with this id. Whether trackers have such a search shows only when they are asked."""
        if JOB_ID.fullmatch(job):  # a keeper's log names a held search by its folder
            job = find_own_search(JobFolder.locate(self._state_dir, job)) or job
        if RUN_ID.fullmatch(job):
            return self.open_run(job)
        note = next((note for note in self._notes.list_open() if note.job == job), None)
        if note is not None and not note.trackers:
            return DirectHandle(note)
        return self.trackers.find(job, note, self._open_keeper(job))

    def open_run(self, job: str) -> RunHandle:
        return RunHandle(job, self.finder.find(job))

    def retry_on(self, run: RunHandle, keeper: str) -> RunHandle:
        """Retry a job on the machine `keeper`, which gets it unless it has it. Return the job's new handle."""
        from zlb.jobs.submitter.moving import JobMove

        folder = run.collectable
        if folder is None:
            raise ZlbError(
                f"{run.job} is not a detached job of this machine, so it cannot be moved from here",
                ExitCode.USAGE,
            )
        move = JobMove(folder, keeper, self.finder.named)
        is_moved = move.is_needed()
        if is_moved:
            move.run()
        run = self.open_run(run.job)
        summary = run.view.read_summary()
        if not is_moved and (summary.progress.failed or summary.state in ("failed", "cancelled")):
            run.control("retry")
        elif isinstance(run.view, KeptRunView):
            run.view.wake()
        elif not is_moved and summary.phase == Waiting("runner"):
            run.control("resume")
        return run

    def list_awaited(
        self, directory: str | None, deadline: float | None, say: Callable[[str], None]
    ) -> list[CatalogEntry]:
        """See `choose_awaited`. This waits for a source that prevents the choice. `say` is told what is left out."""
        said = ""
        while True:
            listing = self.list_jobs()
            if any(entry.is_uncollected for entry in listing.entries):
                listing = listing._replace(entries=list(map(self._add_directory, listing.entries)))
            try:
                awaited = choice.choose_awaited(listing, directory)
            except IncompleteList:
                if not self.trackers.is_outage:
                    raise
            else:
                for silence in listing.silences:
                    # Other silences come up in their jobs' turn.
                    if silence.may_hide_own and not silence.jobs:
                        say(f"{silence.error}; its jobs are left out")
                for sentence in choice.explain_left_out(listing, awaited):
                    say(sentence)
                for entry in awaited:
                    _warn_if_foreign(entry)
                for entry in map(self._add_directory, awaited):
                    if directory and entry.directory not in ("", directory):
                        say(f"{entry.job} was submitted in {humanize.escape_controls(entry.directory)}")
                return awaited
            silence = next(silence for silence in listing.silences if silence.may_hide_own)
            if str(silence.error) != said:
                said = str(silence.error)
                say(f"waiting, because {silence.explain()}")
            if deadline is not None and time.monotonic() >= deadline:
                raise ZlbError(f"{silence.error}; the time is up", ExitCode.TIMEOUT)
            time.sleep(POLL_S)

    def _add_directory(self, entry: CatalogEntry) -> CatalogEntry:
        from zlb.jobs.submitter.collected import Collected
        from zlb.jobs.submitter.renamed_project import locate_directory

        if entry.directory or not JOB_ID.fullmatch(entry.job):
            return entry
        folder = JobFolder.locate(self._state_dir, entry.job)
        if not folder.is_collected_here():
            return entry
        try:
            with closing(Collected(folder)) as collected:
                directory = locate_directory(collected)
        except (OSError, sqlite3.Error, ZlbError) as error:
            log.warning("cannot tell where %s was submitted: %s", entry.job, error)
            return entry
        return replace(entry, directory=os.path.realpath(directory))

    def _open_checkpoint(self, path: Path, purpose: Purpose) -> RunHandle:
        from zlb.jobs.submitter.collected import find_uncollected

        if purpose == "forget":  # it would seem to delete the file
            raise ZlbError(f"name the job instead of its checkpoint; see zlb status {path}", ExitCode.USAGE)
        jobs = list_jobs_of(self._state_dir, path)
        if purpose == "collect" and jobs and jobs[-1].is_collected_here():  # it prints the output again
            return self.open_run(jobs[-1].job)
        if detached := find_uncollected(self._state_dir, path):  # the file knows nothing of it yet
            return self.open_run(detached.job)
        return RunHandle(os.fspath(path), CheckpointRunView(path, self._state_dir))


def _warn_if_foreign(entry: CatalogEntry) -> None:
    """Without a job of one's own, commands that only read default to somebody else's."""
    if not entry.is_own:
        log.warning("%s was submitted by another account or machine", humanize.text(entry.job))


def _find_age(entry: CatalogEntry) -> int:
    return entry.line.submitted_wall_ns


def _describe_listed(run: ListedRun) -> CatalogEntry:
    """A damaged folder hides no other job."""
    try:
        return describe_run(run.summary, run.folder, run.is_own, run.is_stale)
    except (OSError, sqlite3.Error, ZlbError) as error:
        log.warning("cannot tell whether %s was collected: %s", run.summary.job, error)
        return describe_run(run.summary, None, run.is_own, run.is_stale)


def _describe_silent_keeper(run: ListedRun) -> Silence:
    assert run.folder is not None
    job = run.summary.job
    keeper = humanize.text(run.summary.keeper)
    text = explain_revocation(run.folder) or f"{keeper}, the keeper of {job}, does not answer"
    remedy = f"move it, with zlb retry {job} --keeper NAME" if run.folder.has_spare() else ""
    return Silence("keeper", Unreachable(text), may_hide_own=True, jobs=(job,), remedy=remedy)


def _is_database(text: str) -> bool:
    """A job may well be named like a script or a data file beside it, so only a database goes before a name."""
    with suppress(OSError, ValueError):
        if os.path.isfile(text):
            with open(text, "rb") as file:
                return file.read(len(SQLITE_HEADER)) == SQLITE_HEADER
    return False


def _explain_unknown(text: str, listing: JobListing) -> ZlbError:
    shown = humanize.text(text)
    if os.path.isfile(text):
        why = "it is not the checkpoint of a map or of zlb run, and no job has that name"
        return ZlbError(f"{shown} cannot be read: {why}", ExitCode.USAGE)
    if re.search(r"[./\\]", text):
        return ZlbError(f"there is no checkpoint {shown}, and no job has that name", ExitCode.USAGE)
    for silence in listing.silences:
        if silence.may_hide_own and not silence.jobs:
            return ZlbError(
                f"no job that could be listed is called {shown}: {silence.error}", ExitCode.UNREACHABLE
            )
    return ZlbError(f"{NO_SUCH_JOB}: {shown}", ExitCode.FAILED)
