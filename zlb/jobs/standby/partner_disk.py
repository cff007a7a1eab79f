"""What a mirror does on its partner's disk. As in `keeper_disk.py`, these are calls, and their names are protocol."""

import os
from pathlib import Path

from zlb.core.job_summary import Attempt
from zlb.core.limits import JOB_PIECE_BYTES, MIRROR_BATCH_BYTES
from zlb.drivers.system.durable_files import sync_folder
from zlb.jobs.folder import JobFolder
from zlb.jobs.stored.commit_log import ResultCommit, read_commit_log
from zlb.jobs.stored.file_names import INPUT_FILE, RESULT_FILE
from zlb.jobs.stored.formats import Record, encode


class SentCommit(Record):
    """A commit with all that it has stored, except the files that its pages name."""

    commit: ResultCommit
    attempts: list[Attempt]
    pages: dict[str, bytes]
    """By name, without those that were collected."""


def list_inputs(state_dir: str, job: str) -> list[tuple[str, int]]:
    """Return the name and the size of each file that was submitted."""
    with os.scandir(JobFolder.locate(Path(state_dir), job).path) as entries:
        return [(entry.name, entry.stat().st_size) for entry in entries if INPUT_FILE.fullmatch(entry.name)]


def read_commits(state_dir: str, job: str, after: str, held: list[str]) -> tuple[list[bytes], list[str]]:
    """Return the next `SentCommit`s of this machine's runners, and those of the pages `held` that were collected."""
    folder = JobFolder.locate(Path(state_dir), job).path
    sent = []
    reply_bytes = 0
    file_bytes = 0
    with read_commit_log(folder) as commits:
        listed = commits.list_own(after)
    for commit in listed:
        with read_commit_log(folder) as commits:
            attempts = commits.list_attempts(commit)
        sent.append(encode(SentCommit(commit, attempts, _read_uncollected(folder, commit.pages))))
        reply_bytes += len(sent[-1])
        file_bytes += commit.size
        if reply_bytes >= JOB_PIECE_BYTES or file_bytes >= MIRROR_BATCH_BYTES:
            break
    return sent, [page for page in held if _locate_receipt(folder, page).exists()]


def _read_uncollected(folder: Path, names: list[str]) -> dict[str, bytes]:
    pages = {}
    for name in names:
        try:
            pages[name] = (folder / name).read_bytes()
        except FileNotFoundError:
            if not _locate_receipt(folder, name).exists():
                raise
    return pages


def mark_collected(state_dir: str, job: str, pages: list[str]) -> None:
    """Leave an empty receipt for each page that is about to be deleted, because the submitter has it.

    That a page is missing proves nothing: this disk may be failing, or be erased while the partner reads it.
    """
    folder = JobFolder.locate(Path(state_dir), job).path
    for page in pages:
        _locate_receipt(folder, page).touch(0o600)
    sync_folder(folder)


def _locate_receipt(folder: Path, page: str) -> Path:
    return folder / f"{check_result_name(page)}_collected"


def check_result_name(name: str) -> str:
    """Return a name that another machine has sent. Raise `OSError` unless it is that of a result."""
    if not RESULT_FILE.fullmatch(name):
        raise OSError(f"{name!r} is not one of a job's files")
    return name
