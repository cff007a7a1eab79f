"""Whoever opens a checkpoint first collects the detached jobs that compute it, so that no item runs twice."""

import logging
import os
from contextlib import closing, suppress
from pathlib import Path

from zlb.calls.runners.run_records import end_earlier_runs
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.job_phase import Stopping
from zlb.core.job_summary import JobSummary
from zlb.jobs.dismissals import give_up
from zlb.jobs.folder import JobFolder, list_jobs_of
from zlb.maps.checkpoint.journal_tables import has_journal, open_to_read, read_summary

log = logging.getLogger("zlb")


def collect_for_writing(state_dir: Path, checkpoint: Path) -> list[JobFolder]:
    """Also end what a crashed run of the checkpoint has left on peers.

    Return the jobs that could not be collected from their keepers. Pass them to `replace_jobs` once the new run is sure
    to start. Raise `ZlbError` while a job is open, as for a checkpoint that another program is using.
    """
    lost = []
    for folder in _list_detached(state_dir, checkpoint):
        job = folder.job
        try:
            summary = _collect(folder)
        except ZlbError as error:
            if folder.read_record().keeper:
                log.warning("%s", error)
                lost.append(folder)
            else:
                _warn_of_uncollected(checkpoint, folder, error)
            continue
        if summary and summary.is_open:
            remedy = f"zlb wait {job} collects it, and zlb cancel {job} ends it"
            raise ZlbError(
                f"the checkpoint {checkpoint} is in use by the detached job {job}: {remedy}", ExitCode.USAGE
            )
    end_earlier_runs(state_dir, os.path.realpath(checkpoint))
    return lost


def replace_jobs(folders: list[JobFolder]) -> None:
    """Give up jobs in favour of a new run of their checkpoint. Raise `OSError`.

    It may have other items. So they can still be moved, as far as `takeover.py` allows.
    """
    for folder in folders:
        give_up(folder)
        folder.add_warnings([f"a later run of its checkpoint has replaced {folder.job}"])
        log.warning("this run replaces %s, and computes again what was not collected of it", folder.job)


def collect_for_reading(state_dir: Path, checkpoint: Path) -> None:
    """Warn if the checkpoint is not complete afterwards."""
    for folder in _list_detached(state_dir, checkpoint):
        try:
            summary = _collect(folder)
        except ZlbError as error:
            _warn_of_uncollected(checkpoint, folder, error)
            continue
        if summary and summary.is_open:
            text = "%s lacks the results that %s is still computing: it has done %s"
            log.warning(text, checkpoint, summary.job, summary.progress.describe_count())


def _list_detached(state_dir: Path, checkpoint: Path) -> list[JobFolder]:
    folders = [folder for folder in list_jobs_of(state_dir, checkpoint) if folder.is_collected_here()]
    _warn_of_unknown_job(checkpoint, [folder.job for folder in folders])
    return folders


def _collect(folder: JobFolder) -> JobSummary | None:
    """Return None if there is nothing to collect. Raise `ZlbError`."""
    from zlb.jobs.submitter.collected import Collected, is_uncollected
    from zlb.jobs.submitter.collection import Collection

    with closing(Collected(folder)) as collected:
        has_unexported = bool(collected.list_unexported(0))
    if not (has_unexported or is_uncollected(folder)):
        return None
    with closing(Collection(folder)) as collection:
        collection.collect(waits=False, deadline=None)
        if collection.summary.phase == Stopping():
            collection.collect(waits=True, deadline=None)
        return collection.summary


def _warn_of_uncollected(checkpoint: Path, folder: JobFolder, error: ZlbError) -> None:
    text = "%s lacks what was not collected of %s, which zlb forget %s gives up: %s"
    log.warning(text, checkpoint, folder.job, folder.job, error)


def _warn_of_unknown_job(checkpoint: Path, known: list[str]) -> None:
    """The checkpoint was copied or moved, or its job is in another state directory, or was forgotten."""
    latest = None
    # If it cannot be read, whoever opens it next reports why.
    with suppress(ZlbError), open_to_read(checkpoint) as db:
        if db is not None and has_journal(db):
            latest = read_summary(db)
    if latest and latest.keeper and latest.is_open and latest.job not in known:
        text = "%s may lack results of the detached job %s: run zlb wait %s where it was submitted"
        log.warning(text, checkpoint, latest.job, latest.job)
