"""What a submitter does on its keeper's disk. These functions run there as ordinary calls, or here for a local keeper.

A keeper runs its submitters' functions unconfined, so this needs no further permission and no transfer of its own.
Each function may be repeated, because a call runs again if its peer restarts.

Besides the files of `folder.py` and `stored_map.py`, the keeper's folder of a job has:

    journal.db    the journal, and the tables of `SCHEMA`
    result-N      results that are large, or that contain output files
    log           what its runners have printed
"""

from __future__ import annotations

import errno
import os
import re
import shutil
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from zlb.calls.map.checkpoint.journal_tables import open_to_read
from zlb.core import humanize
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.job_summary import Attempt, JobSummary
from zlb.core.limits import JOB_PIECE_BYTES, KEEPER_BYTES_MAX, KEEPER_FREE_BYTES_MIN
from zlb.drivers.system.durable_files import sync_file, sync_folder
from zlb.drivers.system.raw_files import O_BINARY, pwrite
from zlb.jobs.folder import JobFolder, JobRecord, list_folders, prune_records
from zlb.membership.bans import Ban
from zlb.protocols.jobs.life import JobControl

LIMIT_VARIABLE = "ZLB_KEEPER_BYTES"
DATA_FILE = re.compile(r"plan|rows|blobs|blob-\d+|result-\w+")
DELIVERIES_PER_PAGE = 2_000
SCHEMA = (
    "CREATE TABLE deliveries (position INTEGER PRIMARY KEY, record BLOB NOT NULL)",
    # The items that have ended, and in which round: see `KeptDelivery`.
    "CREATE TABLE items (number INTEGER PRIMARY KEY, round INTEGER, has_failed INTEGER)",
)


class KeptDelivery(Struct, array_like=True):
    """What has come of one batch. Without `numbers` it is a `notice` of the runner's, or a `ban`."""

    numbers: list[int]
    round: int = 0
    """How many times the job had been retried."""
    failed: list[int] = []
    """Indexes into `numbers`."""
    peer: str = ""
    is_packed: bool = True
    """Whether `results` are as a worker has packed them. Otherwise they are a pickle of the values and errors."""
    results: bytes = b""
    results_file: str = ""
    """Has the results instead, if they are large."""
    has_buffers: bool = False
    """Whether packed results are a container with buffers, rather than a pickle."""
    files: str = ""
    """The name of the file with the batch's output files."""
    has_failed_files: bool = False
    notice: str = ""
    attempts: list[Attempt] = []
    """For the submitter's checkpoint, without the output of those that have succeeded."""
    shared_outputs: list[str] = []
    """Set by the submitter: those of its files that other items write too."""
    ban: Ban | None = None


class DeliveryPage(NamedTuple):
    summary: JobSummary
    """As it was before the deliveries were read."""
    deliveries: list[tuple[int, bytes]]


def measure_room(state_dir: Path) -> int:
    """Return how many more bytes this machine keeps for jobs. Raise `OSError`, or `ZlbError` for an invalid limit."""
    text = os.environ.get(LIMIT_VARIABLE, str(KEEPER_BYTES_MAX))
    if not (text.isascii() and text.isdigit()):
        raise ZlbError(f"{LIMIT_VARIABLE} must be a number of bytes, not {text!r}", ExitCode.USAGE)
    used = sum(folder.measure() for folder in list_folders(state_dir))
    free = shutil.disk_usage(state_dir).free
    return max(0, min(int(text) - used, free - KEEPER_FREE_BYTES_MIN))


def explain_full(room: int) -> str:
    left = f"its keeper has only {humanize.number(room)} bytes left for jobs"
    return f"{left}: make room on its disk, or with zlb forget"


def begin_job(state_dir: str, job: str) -> int:
    """Create the empty folder, and return how many bytes may be written to it."""
    folder = JobFolder.locate(Path(state_dir), job)
    if folder.exists():
        raise FileExistsError(errno.EEXIST, f"there is a job {job} already")
    prune_records(folder.state_dir)  # which also frees what an interrupted submission has left
    folder.make()
    return measure_room(folder.state_dir)


def write_pieces(state_dir: str, job: str, pieces: list[tuple[str, int, bytes]]) -> None:
    """Each piece has the name of its file and its offset. They are durable afterwards."""
    folder = JobFolder.locate(Path(state_dir), job)
    if folder.is_disk_full():  # another job has taken the room
        raise OSError(errno.ENOSPC, explain_full(0))
    for name, offset, data in pieces:
        descriptor = os.open(_locate_data(folder, name), os.O_WRONLY | os.O_CREAT | O_BINARY, 0o600)
        try:
            pwrite(descriptor, data, offset)
            sync_file(descriptor)
        finally:
            os.close(descriptor)


def commit_job(state_dir: str, job: str, record: JobRecord, control: JobControl) -> None:
    """Make the folder a job. From then on it survives a power failure."""
    folder = JobFolder.locate(Path(state_dir), job)
    if not folder.exists():
        folder.change_control(lambda _: control)
        folder.write_record(record)
        sync_folder(folder.path.parent)
        sync_folder(folder.state_dir)


def discard_job(state_dir: str, job: str) -> None:
    JobFolder.locate(Path(state_dir), job).remove()


def read_deliveries(state_dir: str, job: str, after: int) -> DeliveryPage | None:
    """Return the next deliveries, each with its position; None if there is no such job."""
    folder = JobFolder.locate(Path(state_dir), job)
    if not folder.exists():
        return None
    page = DeliveryPage(folder.read_summary(), [])
    if not (folder.path / "journal.db").exists():
        return page
    query = f"SELECT position, record FROM deliveries WHERE position > ? ORDER BY position LIMIT {DELIVERIES_PER_PAGE}"
    size = 0
    with open_to_read(folder.path / "journal.db") as db:
        for position, record in db.execute(query, [after]) if db else ():
            page.deliveries.append((position, record))
            size += len(record)
            if size > JOB_PIECE_BYTES:
                break
    return page


def read_pieces(state_dir: str, job: str, names: list[str], offset: int) -> list[tuple[bytes, bool]]:
    """Read these files in turn, the first from `offset`, up to a limit. Each piece says whether it ends its file."""
    folder = JobFolder.locate(Path(state_dir), job)
    pieces, room = [], JOB_PIECE_BYTES
    for name in names:
        with _locate_data(folder, name).open("rb") as file:
            file.seek(offset)
            data = file.read(room)
            pieces.append((data, not file.read(1)))
        offset = 0
        room -= len(data)
        if not room:
            break
    return pieces


def release_job(state_dir: str, job: str) -> None:
    """Delete all but the record of a job whose items have all succeeded and were collected, and end its grant."""
    folder = JobFolder.locate(Path(state_dir), job)
    for path in folder.path.iterdir():
        if DATA_FILE.fullmatch(path.name):
            with suppress(PermissionError):  # Windows: its runner has not quite exited
                path.unlink(missing_ok=True)
    # Last, because a full disk has no room for it before.
    folder.change_control(lambda control: replace(control, grant=None, is_released=True))


def decode_delivery(record: bytes) -> KeptDelivery:
    return _decoder.decode(record)


_decoder = msgspec.msgpack.Decoder(KeptDelivery)


def _locate_data(folder: JobFolder, name: str) -> Path:
    if not DATA_FILE.fullmatch(name):
        raise ValueError(f"{name!r} is not one of a job's files")
    return folder.path / name
