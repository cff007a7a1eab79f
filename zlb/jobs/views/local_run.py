"""A map or `zlb run` as the commands see it, and the two kinds that they read from this machine's disk."""

from pathlib import Path
from typing import Protocol

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.job_summary import WHOLE_PAGE, Attempt, JobAction, JobSummary, PageQuery
from zlb.jobs.control import control_job, sign_grant, start_runner
from zlb.jobs.folder import JobFolder, mark_ended_early
from zlb.maps.checkpoint.journal_tables import (
    has_journal,
    is_being_written,
    open_to_read,
    read_attempts,
    read_summary,
)
from zlb.wire.job_messages import AttemptFilter


class RunView(Protocol):
    """A map or `zlb run`, as the job commands see it.

    Methods raise `ZlbError`, which says why where something makes no sense for this kind of job.
    """

    folder: JobFolder | None
    """This machine's record of it, if it has one."""

    def read_summary(self) -> JobSummary: ...

    def read_attempts(self, after: int, only: AttemptFilter, query: PageQuery = WHOLE_PAGE) -> list[Attempt]:
        """Return the next page of the journal; nothing at its present end."""

    def control(self, action: JobAction) -> None: ...


class FolderRunView:
    """A job that runs, or has run, in a process of this machine."""

    def __init__(self, folder: JobFolder) -> None:
        self.folder: JobFolder | None = folder
        self._folder = folder

    def read_summary(self) -> JobSummary:
        return self._folder.read_summary()

    def read_attempts(self, after: int, only: AttemptFilter, query: PageQuery = WHOLE_PAGE) -> list[Attempt]:
        path = self._folder.find_journal()
        if path.parent == self._folder.path and not path.exists():  # nothing has ended yet
            return []
        with open_to_read(path) as db:
            return read_attempts(db, self._folder.job, after, only, query) if db and has_journal(db) else []

    def control(self, action: JobAction) -> None:
        old = self._folder.read_control().grant
        is_own_grant = old is not None and old.keeper == old.submitter  # the job was moved to its submitter
        renewed = None
        if old and is_own_grant and action == "retry":
            renewed = sign_grant(self._folder, old.keeper)
        control_job(self._folder, action, renewed)
        is_wanted = action in ("resume", "retry") and self._folder.read_record().is_detached
        if is_wanted and (action == "retry" or not self._folder.has_runner()):
            start_runner(self._folder)


class CheckpointRunView:
    """A checkpoint file: the state of its latest run, and the attempts of all its runs."""

    folder: JobFolder | None = None

    def __init__(self, path: Path, state_dir: Path) -> None:
        self._path = path
        self._state_dir = state_dir

    def read_summary(self) -> JobSummary:
        with open_to_read(self._path) as db:
            summary = read_summary(db) if db and has_journal(db) else None
        if summary is None:
            why = "it has format 1. zlb.read_checkpoint() lists its results"
            raise ZlbError(f"{self._path} has no journal, because {why}", ExitCode.FAILED)
        folder = JobFolder.locate(self._state_dir, summary.job)
        if folder.exists() and not folder.read_record().keeper:
            return folder.read_summary()
        if summary.is_open and not summary.keeper and not is_being_written(self._path):
            return mark_ended_early(summary)
        return summary

    def read_attempts(self, after: int, only: AttemptFilter, query: PageQuery = WHOLE_PAGE) -> list[Attempt]:
        with open_to_read(self._path) as db:
            return read_attempts(db, "", after, only, query) if db and has_journal(db) else []

    def control(self, action: JobAction) -> None:
        raise ZlbError(f"name the job instead of its checkpoint: {self.read_summary().job}", ExitCode.USAGE)
