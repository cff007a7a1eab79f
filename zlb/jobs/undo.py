"""Chooses the job that `zlb undo` means, and takes its changes back. It asks no other machine."""

import logging
import os
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import NamedTuple

from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import SECOND
from zlb.drivers.system.locks import lock_file, lock_folder
from zlb.jobs.folder import COLLECTING, JOBS, JobFolder, JobRecord, list_folders
from zlb.maps.checkpoint.resumption import undo_job
from zlb.protocols.undo.retention import KEPT_DAYS
from zlb.workspace import is_undo_wanted
from zlb.workspace.undo.record import History, UndoRecord, list_records, read_jobs
from zlb.workspace.undo.recorder import record_undoing
from zlb.workspace.undo.reversal import CHANGED, Reversal

log = logging.getLogger("zlb")


class Undone(NamedTuple):
    """What `zlb undo` has done, or would do."""

    reversal: Reversal
    kept_as: str
    """The id of the record that has what was removed; empty if there is none."""


def choose_record(state_dir: Path, name: str | None) -> UndoRecord:
    """Return that of the job with this id or name, or else of the last job here. Raise `ZlbError` or `OSError`."""
    if name is not None:
        return _find_named(state_dir, name)
    here = Path(os.path.realpath(os.curdir))
    changed_ns, record = _find_last(state_dir, here, skips_undone=True)
    for _, job in _list_jobs(state_dir):
        if job.unrecorded_path and here == Path(job.unrecorded_path) and job.began_wall_ns > changed_ns:
            raise ZlbError(_explain_no_record(job) + _name_earlier(record), ExitCode.FAILED)
    if record and (idle := _find_idle_run(state_dir, here)):
        text = f"the last run here, {idle}, has delivered no files"
        raise ZlbError(text + _name_earlier(record), ExitCode.FAILED)
    if record is None:
        _, record = _find_last(state_dir, here, skips_undone=False)
    if record is None:
        text = f"zlb has no record of a job that has changed files here in the last {KEPT_DAYS} days"
        moves = [move for job, history in read_jobs(state_dir) if (move := _explain_move(job, history))]
        raise ZlbError(". ".join([text, *moves[-1:]]), ExitCode.FAILED)
    return record


def _name_earlier(record: UndoRecord | None) -> str:
    if record is None:
        return ""
    return f". The last job with a record is {record.job}: name it to undo it"


def _find_idle_run(state_dir: Path, here: Path) -> str | None:
    """Return a job without deliveries, if nothing was delivered or undone here since it began.

    After a mistyped command the user means that one, and must not lose the results of the run before it.
    """
    for folder, job in _list_jobs(state_dir):
        if not job.delivers_to(here) or UndoRecord(state_dir, folder.job).exists():
            continue
        if _has_only_resumed(folder):  # its results are those of the run before it
            continue
        if _was_active_since(state_dir, here, job.began_wall_ns):
            return None
        return folder.job
    return None


def _has_only_resumed(folder: JobFolder) -> bool:
    """Return whether a run has taken all its items from its checkpoint."""
    summary = folder.read_summary()
    return summary.state == "complete" and 0 < summary.progress.resumed == summary.progress.done


def _was_active_since(state_dir: Path, here: Path, wall_ns: int) -> bool:
    """Both a delivery and an undo write to the job's record."""
    recent = (record for written_s, record in list_records(state_dir) if written_s * SECOND > wall_ns)
    return any(_find_last_delivery(record.read_history(), here) for record in recent)


def _find_last(state_dir: Path, here: Path, skips_undone: bool) -> tuple[int, UndoRecord | None]:
    """Return the time of the latest delivery to a directory, and its record."""
    latest_ns = 0
    latest = None
    for written_s, record in reversed(list(list_records(state_dir))):
        if (written_s + 1) * SECOND < latest_ns:
            break
        header = record.read_header()
        if header.is_reversal or header.is_temporary:
            continue
        history = record.read_history()
        if skips_undone and history.is_undone:
            continue
        if (delivered_ns := _find_last_delivery(history, here)) > latest_ns:
            latest_ns = delivered_ns
            latest = record
    return latest_ns, latest


def _find_last_delivery(history: History, here: Path) -> int:
    inside = os.path.join(here, "")
    for delivery in reversed(history.deliveries):
        line = delivery.line
        if not any(map(here.is_relative_to, (line.place, *line.parts))):
            continue
        has_changed_here = any(step.path.startswith(inside) for step in delivery.steps.values())
        is_in_root = line.is_project and here.is_relative_to(line.place)
        if is_in_root or here == Path(line.place) or has_changed_here:
            return line.wall_ns
    return 0


def _find_named(state_dir: Path, name: str) -> UndoRecord:
    """Of several jobs with one name, take the latest that is not undone."""
    records = [record for _, record in list_records(state_dir)]
    with_id = [record for record in records if record.job.upper() == name.upper()]
    headers = ((record, record.read_header()) for record in with_id or records)
    named = [
        record for record, header in headers if (with_id or header.name == name) and not header.is_temporary
    ]
    if named:
        return max(named, key=_rank)
    for folder, job in _list_jobs(state_dir):
        if folder.job.upper() == name.upper() or job.first_summary.name == name:
            raise ZlbError(_explain_no_record(job), ExitCode.FAILED)
    raise ZlbError(f"this machine has no record of a job {humanize.text(name)}", ExitCode.FAILED)


def _rank(record: UndoRecord) -> tuple[bool, int]:
    history = record.read_history()
    return not history.is_undone, max((delivery.line.wall_ns for delivery in history.deliveries), default=0)


def _list_jobs(state_dir: Path) -> Iterator[tuple[JobFolder, JobRecord]]:
    """The latest comes first."""
    for folder in reversed(list_folders(state_dir)):
        with suppress(OSError, ZlbError):  # it is being deleted, or `zlb jobs` reports its damage
            yield folder, folder.read_record()


def _explain_no_record(job: JobRecord) -> str:
    why = f"it has delivered no files here in the last {KEPT_DAYS} days"
    if job.unrecorded_in:
        why = "its commands ran in your own directory, or it ran with --no-undo"
    return f"zlb has no record of what {job.first_summary.job} has changed: {why}"


def undo(record: UndoRecord, is_dry_run: bool) -> Undone:
    """Raise `ZlbError` or `OSError`."""
    folder = JobFolder(record.state_dir / JOBS / record.job)
    is_detached = folder.is_collected_here()
    if not is_detached and folder.has_runner():
        text = f"{record.job} is still running: wait for its end, or stop it with zlb cancel {record.job}"
        raise ZlbError(text, ExitCode.USAGE)
    history = record.read_history()
    if text := _explain_move(record.job, history):
        raise ZlbError(text, ExitCode.FAILED)
    if is_dry_run or history.is_undone:
        reversal = Reversal(record, history.deliveries).run_whole_job()
        _explain_left(record, history, reversal)
        return Undone(reversal, "")
    recorder = record_undoing(record, is_undo_wanted())
    with ExitStack() as locks:
        locks.enter_context(lock_folder(record.path.parent))  # against other undos
        if is_detached:
            locks.enter_context(lock_file(folder.path / COLLECTING))
            _withdraw_collected(folder)
        reversal = undo_job(record, recorder)
    _explain_left(record, history, reversal)
    is_kept = reversal.restored and recorder.record.exists()
    return Undone(reversal, recorder.record.job if is_kept else "")


def _explain_left(record: UndoRecord, history: History, reversal: Reversal) -> None:
    """Name the last job that has changed a file after this one, and is not undone."""
    changed_ns = {
        step.path: delivery.line.wall_ns
        for delivery in history.deliveries
        for step in delivery.steps.values()
        if reversal.left.get(step.path) == CHANGED
    }
    if not changed_ns:
        return
    for job, other in read_jobs(record.state_dir):
        for delivery in other.deliveries if job != record.job else ():
            for path in changed_ns.keys() & {step.path for step in delivery.steps.values()}:
                if delivery.line.wall_ns > changed_ns[path]:
                    changed_ns[path] = delivery.line.wall_ns
                    reversal.left[path] = f"{CHANGED}, by {job}: undo that job first"


def _explain_move(job: str, history: History) -> str:
    """Return nothing unless the job's project is gone. One that was renamed between two collections has two paths."""
    places = [one.line.place for one in history.deliveries if one.steps and one.line.is_project]
    if not places or any(map(os.path.isdir, set(places))):
        return ""
    return f"{job} has changed {humanize.text(places[-1])}, which is gone: if you have moved it, move it back first"


def _withdraw_collected(folder: JobFolder) -> None:
    """Results that have not reached the job's checkpoint yet must never do so. Later ones are collected as usual."""
    from zlb.jobs.submitter.collected import Collected, is_uncollected

    with closing(Collected(folder)) as collected:
        for arrival in collected.list_with_files(0):
            collected.mark_exported(arrival, ())
        collected.commit()
    if is_uncollected(folder):
        text = "%s is not completely collected: zlb wait would deliver the files of its other items"
        log.warning(text, folder.job)
