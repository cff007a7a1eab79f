"""The folder of a map or `zlb run` in the state directory: `jobs/ID/`.

    job.json       what it is; only the submitter's copy ever changes, as when the job gets another keeper
    control.json   what people want of it; written by the commands and by a keeper's peer
    summary        how far it has come; written by the process that runs it, which also holds `lock`
    standing.json  of a detached job: where it is in the queue; written by its runner, or by a peer while it has none
    starting       of a detached job: empty; it exists from the request for a runner until that holds `lock`
    log            of a detached job: the output of its runners
    journal.db     its attempts, unless they are in its checkpoint
    partner.json   of a job with a standby: what was last heard of the other copy; written by the peer
    warnings.json  on the submitter of a detached job: the warnings that were collected, or that collecting has caused

Processes meet only through these files, and each replaces a file atomically. So a job looks the same to the commands
whether its process is a script, a keeper's runner, or dead. A detached job has further files: see `keeper_disk.py` for
the keeper's, and `submitter/collected.py` for the submitter's.
"""

import os
import re
import shutil
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO
from urllib.parse import quote, unquote_to_bytes

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from zlb.core.errors import ExitCode, ZlbError
from zlb.core.formats import JOB_FOLDER
from zlb.core.humanize import clip
from zlb.core.ids import Endpoint
from zlb.core.job_phase import Cancelled, Failed, Waiting
from zlb.core.job_summary import JobSummary
from zlb.core.limits import (
    JOB_RECORDS_BYTES_MAX,
    JOB_RECORDS_MAX,
    JOB_WARNINGS_KEPT_MAX,
    JOB_WARNINGS_MAX,
    KEEPER_FREE_BYTES_MIN,
)
from zlb.drivers.random_names import ALPHABET, RUN_PREFIX
from zlb.drivers.system.durable_files import move_into_place, replace_file, sync_file
from zlb.drivers.system.errors import NO_ROOM_ERRORS
from zlb.drivers.system.locks import claim_file, is_claimed, lock_file, lock_folder
from zlb.jobs.stored.file_names import JOURNAL, SPARE
from zlb.protocols.jobs.life import JobControl, find_current
from zlb.protocols.jobs.moving import KeeperState
from zlb.protocols.jobs.queue import Standing, Ticket
from zlb.protocols.jobs.standby import PartnerNote, add_standby
from zlb.workspace.undo import JobDirectories

FORMAT = JOB_FOLDER._replace(version=4)
"""That of an ordinary job. Only jobs that need a later version get it, so that more releases can read them."""
PAIRED_FORMAT = FORMAT._replace(version=5)
"""Format 4 with a standby. A reader of format 4 would run both copies."""
HELD_FORMAT = JOB_FOLDER
"""Format 4 with the kernel of a held search. A reader of format 4 would take it for an empty map, and complete that."""
JOB_ID = re.compile(f"{RUN_PREFIX}[{ALPHABET}]{{6}}")
JOBS = "jobs"
COLLECTED = "collected.db"
COLLECTING = "collecting"
"""The lock of whoever changes what was collected, or from whom."""
LEAVING = "leaving"
MERGING = "merging"
"""The lock with which a mirror asks the runner to exit."""
PARTNER = "partner.json"
CONTROL = "control.json"
STANDING = "standing.json"
WARNINGS = "warnings.json"
STARTING = "starting"
STARTING_S = 20
"""How long a runner may take to load before its job counts as stopped."""
LOG = "log"
LOG_TAIL_BYTES = 4096
QUOTED_PATH = "file://"
LOCK_RETRY_S = 0.02
ABANDONED_S = 24 * 3600


class Partner(Struct, frozen=True):
    """One of the two machines that hold a job with a standby."""

    machine: str
    """The fingerprint in its node ids."""
    host: str
    key: bytes
    state_dir: str
    endpoint: str = ""
    """Where the submitter has reached it directly. The grid's usual peer may be the machine that is lost."""


class JobRecord(Struct, frozen=True):
    """What a job is. It is stored as `job.json`, so fields are only appended."""

    first_summary: JobSummary
    submitter: str = ""
    """The fingerprint in the node ids of the machine that has submitted it; empty outside a grid."""
    is_on_grid: bool = False
    """Whether other members may know of it."""
    checkpoint: str = ""
    """An absolute path on the submitter, from `encode_path`."""
    keeper: str = ""
    """In the submitter's copy of a detached job: the fingerprint of its keeper, unless that is this machine."""
    endpoints: tuple[str, ...] = ()
    """In that copy too: the peers or trackers that the submitter was told to use. Its grid may not know them."""
    store_format: int = 1
    """The format of a detached job's folder on its keeper."""
    shared_disk: str = ""
    """Names the submitter's file system, if the items run only on machines that share it."""
    ticket: Ticket | None = None
    """Only the keeper's record has one."""
    keeper_state: KeeperState = "keeping"
    """Only in the submitter's copy is it ever another."""
    unrecorded_in: str = ""
    """From `encode_path`: the submitter's directory, if the job may change it without a record for `zlb undo`."""
    started_in: str = ""
    """Likewise: that directory, if the job may deliver files."""
    project_root: str = ""
    """Likewise: the root of its project."""
    partner: Partner | None = None
    """On each machine of a job with a standby: the other one."""
    holders: tuple[Partner, ...] = ()
    """In the submitter's copy of such a job: the first keeper and the first standby."""

    @property
    def known_endpoints(self) -> list[Endpoint]:
        """In the submitter's copy: what to dial besides the grid's usual peers."""
        direct = [holder.endpoint for holder in self.holders if holder.endpoint]
        return [Endpoint(one) for one in (*self.endpoints, *direct)]

    @property
    def machines(self) -> list[str]:
        """In the submitter's copy: the fingerprints of the other machines that have the job."""
        return [holder.machine for holder in self.holders] or [self.keeper]

    def with_directories(self, directories: JobDirectories) -> JobRecord:
        return replace(
            self,
            unrecorded_in=encode_path(directories.unrecorded),
            started_in=encode_path(directories.started_in),
            project_root=encode_path(directories.project_root),
        )

    def delivers_to(self, directory: Path) -> bool:
        """Take a real path."""
        if self.project_root:
            return directory.is_relative_to(_decode_path(self.project_root))
        return str(directory) == _decode_path(self.started_in)

    @property
    def checkpoint_path(self) -> str:
        return _decode_path(self.checkpoint)

    @property
    def unrecorded_path(self) -> str:
        return _decode_path(self.unrecorded_in)

    @property
    def began_wall_ns(self) -> int:
        return self.first_summary.progress.began_wall_ns

    @property
    def is_detached(self) -> bool:
        return bool(self.first_summary.keeper)

    @property
    def is_held(self) -> bool:
        return self.first_summary.progress.is_held


class StandingNote(Struct, frozen=True):
    """Where a detached job is in the queue. It is stored as `standing.json`, so fields are only appended."""

    standing: Standing = "unstarted"
    starter: str = ""
    """While it is queued: who starts its runner if it has none. See `jobs/queue/`."""


class JobFolder:
    """The folder of one job. Methods raise `OSError`, and `ZlbError` for a file that is damaged or too new."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self.job = path.name
        self.state_dir = path.parent.parent

    @classmethod
    def locate(cls, state_dir: Path, job: str) -> JobFolder:
        """Raise `ValueError` for a text that is no id, and so might be a path."""
        if not JOB_ID.fullmatch(job):
            raise ValueError(f"{job!a} is not the id of a map or of zlb run")
        return cls(Path(state_dir).absolute() / JOBS / job)

    def exists(self) -> bool:
        return (self.path / "job.json").exists()

    def is_collected_here(self) -> bool:
        """Return whether it is a detached job that this machine has submitted."""
        return self.exists() and (self.path / COLLECTED).exists()

    def make(self) -> None:
        """Create the empty folder. It is not a job until it has a record."""
        self.state_dir.mkdir(parents=True, exist_ok=True)
        self.path.parent.mkdir(0o700, exist_ok=True)
        self.path.mkdir(0o700, exist_ok=True)

    def write_record(self, record: JobRecord) -> None:
        """It gets the lowest version that describes the folder. Version 1 has no submitter's copy."""
        stored = FORMAT._replace(version=max(record.store_format, 2 if record.keeper else 1))
        if record.partner or record.holders:
            stored = PAIRED_FORMAT
        if record.is_held:
            stored = HELD_FORMAT
        self._write("job.json", stored.encode_json(record), is_durable=True)

    def read_record(self) -> JobRecord:
        text = (self.path / "job.json").read_bytes()
        HELD_FORMAT.check_json(text, self.path)
        return self._decode("job.json", lambda: msgspec.json.decode(text, type=JobRecord))

    def read_control(self) -> JobControl:
        try:
            text = (self.path / CONTROL).read_bytes()
        except FileNotFoundError:
            return JobControl()
        return self._decode(CONTROL, lambda: msgspec.json.decode(text, type=JobControl))

    def change_control(self, change: Callable[[JobControl], JobControl]) -> None:
        """On a full disk the file is overwritten, because a job has to be cancelled before its room can be freed."""
        path = self.path / CONTROL
        with lock_folder(self.path):
            content = msgspec.json.encode(change(self.read_control()))
            try:
                self._write(path.name, content, is_durable=True)
            except OSError as error:
                if error.errno not in NO_ROOM_ERRORS or not path.exists():
                    raise
                _overwrite_json(path, content)

    def write_summary(self, summary: JobSummary) -> None:
        """Only the end of a job has to survive a power failure. The journal has the rest."""
        encoded = msgspec.msgpack.encode(summary)
        with suppress(FileNotFoundError):
            if (self.path / "summary").read_bytes() == encoded:  # as after most polls of a keeper
                return
        self._write("summary", encoded, is_durable=not summary.is_open)

    def read_summary(self) -> JobSummary:
        """Return what its process has written last, corrected by what has happened since."""
        record = self.read_record()
        is_alive = self.has_runner()  # before the summary, which a process writes before it ends
        try:
            summary = msgspec.msgpack.decode((self.path / "summary").read_bytes(), type=JobSummary)
        except FileNotFoundError, msgspec.MsgspecError:  # not written yet, or lost in a power failure
            summary = record.first_summary
        if record.is_detached:
            summary = self.add_local_facts(summary)
        if record.keeper_state == "dismissed":
            return replace(summary.in_phase(Cancelled()), running=())
        if summary.standby and self.read_control().is_released:
            summary = replace(summary, standby=None)
        if record.keeper:
            return summary
        if record.is_detached:
            starter = self.read_standing().starter
            is_queued = bool(starter) and (is_alive or is_starter_alive(self.state_dir, starter))
            control = self.read_control()
            current = find_current(summary, control, is_alive, not self.is_disk_full(), is_queued)
            if current.phase == Waiting("runner"):
                current = self._describe_start(current)
            if record.partner and control.pair:
                hosts = record.first_summary.keeper, record.partner.host
                return add_standby(current, control, hosts, self.read_partner_note())
            return current
        if summary.is_open and not is_alive:
            return mark_ended_early(summary)
        return summary

    def _describe_start(self, summary: JobSummary) -> JobSummary:
        """For a job without a runner: tell one that is loading from one that has never come up."""
        try:
            waited_s = time.time() - (self.path / STARTING).stat().st_mtime
        except FileNotFoundError:
            return replace(summary, is_starting=self.has_runner())  # it has just come up
        if abs(waited_s) < STARTING_S:
            return replace(summary, is_starting=True)
        return replace(summary, detail=self.add_last_output(summary.detail))

    def mark_starting(self) -> None:
        try:
            (self.path / STARTING).touch(0o600)
        except OSError as error:  # the job then waits for room anyway
            if error.errno not in NO_ROOM_ERRORS:
                raise

    def add_last_output(self, text: str) -> str:
        """Return `text`, and the last line that a runner has printed, if any has."""
        try:
            with (self.path / LOG).open("rb") as file:
                file.seek(max(0, file.seek(0, os.SEEK_END) - LOG_TAIL_BYTES))
                lines = file.read().decode(errors="replace").strip().splitlines()
        except FileNotFoundError:
            return text
        return clip(f"{text}; its last output: {lines[-1].strip()}") if lines else text

    def read_partner_note(self) -> PartnerNote:
        try:
            return msgspec.json.decode((self.path / PARTNER).read_bytes(), type=PartnerNote)
        except FileNotFoundError, msgspec.MsgspecError:  # not written yet, or lost in a power failure
            return PartnerNote()

    def write_partner_note(self, note: PartnerNote) -> None:
        if note != self.read_partner_note():
            self._write(PARTNER, msgspec.json.encode(note), is_durable=False)

    def must_yield(self) -> bool:
        """Return whether the job's other copy leads, or has results that this runner must not compute again."""
        return not self.read_control().leads or _is_held(self.path / MERGING)

    def read_standing(self) -> StandingNote:
        try:
            return msgspec.json.decode((self.path / STANDING).read_bytes(), type=StandingNote)
        except FileNotFoundError, msgspec.MsgspecError:  # not written yet, or lost in a power failure
            return StandingNote()

    def write_standing(self, standing: Standing, starter: str = "") -> bool:
        """Return False if the disk is full. The job then has no standing, rather than an outdated one."""
        try:
            self._write(STANDING, msgspec.json.encode(StandingNote(standing, starter)), is_durable=False)
        except OSError as error:
            if error.errno not in NO_ROOM_ERRORS:
                raise
            self.leave_queue()
            return False
        return True

    def leave_queue(self) -> None:
        (self.path / STANDING).unlink(missing_ok=True)

    def read_warnings(self) -> list[str]:
        try:
            text = (self.path / WARNINGS).read_bytes()
        except FileNotFoundError:
            return []
        return self._decode(WARNINGS, lambda: msgspec.json.decode(text, type=list[str]))

    def add_warnings(self, texts: Iterable[str]) -> None:
        added = list(map(clip, texts))
        if not added:
            return
        with lock_folder(self.path):
            known = self.read_warnings()
            merged = list(dict.fromkeys([*known, *added]))[:JOB_WARNINGS_KEPT_MAX]
            if merged != known:
                self._write(WARNINGS, msgspec.json.encode(merged), is_durable=True)

    def add_local_facts(self, summary: JobSummary) -> JobSummary:
        """Return a keeper's summary with the submitter's warnings, and the name, which its record may lack."""
        merged = dict.fromkeys([*summary.warnings, *self.read_warnings()])
        name = self.read_record().first_summary.name
        return replace(summary, name=name, warnings=tuple(merged)[:JOB_WARNINGS_MAX])

    def is_disk_full(self) -> bool:
        """Return whether a keeper may store nothing more here."""
        return shutil.disk_usage(self.path).free < KEEPER_FREE_BYTES_MIN

    def find_journal(self) -> Path:
        record = self.read_record()
        if record.checkpoint and not record.is_detached:
            return Path(record.checkpoint_path)
        return self.path / JOURNAL

    def claim(self, patience_s: float = 1.0) -> IO[str] | None:
        """Become the job's process until the result is closed. Return None if another one is."""
        claimed = _claim(self.path / "lock", patience_s)
        if claimed is not None:
            (self.path / STARTING).unlink(missing_ok=True)
        return claimed

    def has_runner(self, patience_s: float = 0.0) -> bool:
        """Return False as soon as no process runs the job, or else True after `patience_s`."""
        deadline = time.monotonic() + patience_s
        while (is_alive := _is_held(self.path / "lock")) and time.monotonic() < deadline:
            time.sleep(LOCK_RETRY_S)
        return is_alive

    def measure(self) -> int:
        """Return the bytes of its files."""
        size = 0
        for parent, _, names in os.walk(self.path):
            for name in names:
                with suppress(FileNotFoundError):
                    size += os.lstat(os.path.join(parent, name)).st_size
        return size

    def remove(self) -> None:
        (self.path / "job.json").unlink(missing_ok=True)  # first, so that no reader finds half a job
        # A runner may be writing a last file, or deleting the folder too.
        shutil.rmtree(self.path, ignore_errors=True)
        with suppress(FileNotFoundError):
            shutil.rmtree(self.path)

    @contextmanager
    def suspend_collecting(self) -> Iterator[None]:
        """Hold the lock of collecting, which a collector that is waiting for the keeper gives up for this."""
        with lock_file(self.path / LEAVING), lock_file(self.path / COLLECTING):
            yield

    def is_collecting_suspended(self) -> bool:
        return _is_held(self.path / LEAVING)

    def has_spare(self) -> bool:
        """Return whether the job can move to another keeper: see `submitter/spare_copy.py`."""
        return (self.path / SPARE).exists()

    def remove_spare(self) -> None:
        with suppress(FileNotFoundError):
            shutil.rmtree(self.path / SPARE)

    def _write(self, name: str, content: bytes, is_durable: bool) -> None:
        if is_durable:
            replace_file(self.path / name, content, 0o600)
        else:
            draft = self.path / f"{name}.{os.getpid()}"
            draft.write_bytes(content)
            move_into_place(draft, self.path / name)

    def _decode[T](self, name: str, decode: Callable[[], T]) -> T:
        try:
            return decode()
        except msgspec.MsgspecError as error:
            raise ZlbError(f"{self.path / name} is damaged: {error}", ExitCode.USAGE) from None


def encode_path(path: str) -> str:
    """A record cannot hold a path that is not UTF-8, so that becomes a URL."""
    try:
        path.encode()
    except UnicodeEncodeError:
        return QUOTED_PATH + quote(os.fsencode(path))
    return path


def _decode_path(text: str) -> str:
    if text.startswith(QUOTED_PATH):
        return os.fsdecode(unquote_to_bytes(text.removeprefix(QUOTED_PATH)))
    return text


def claim_starter(state_dir: Path, name: str) -> IO[str] | None:
    """Become the starter of that name until the result is closed. Return None if another process is."""
    return _claim(_locate_starter(state_dir, name), 5 * LOCK_RETRY_S)


def is_starter_alive(state_dir: Path, name: str) -> bool:
    return _is_held(_locate_starter(state_dir, name))


def _locate_starter(state_dir: Path, name: str) -> Path:
    return state_dir / f"job-starter-{name}.lock"


def _claim(lock: Path, patience_s: float) -> IO[str] | None:
    deadline = time.monotonic() + patience_s
    while (claimed := claim_file(lock)) is None and time.monotonic() < deadline:
        time.sleep(LOCK_RETRY_S)  # `_is_held` takes the lock for a moment
    return claimed


def _is_held(lock: Path) -> bool:
    try:
        return is_claimed(lock)
    except FileNotFoundError:
        return False


def _overwrite_json(path: Path, content: bytes) -> None:
    """Reuse a small file's disk block. This is one write, but it is not atomic. JSON allows the trailing spaces."""
    with path.open("r+b") as file:
        size = file.seek(0, os.SEEK_END)
        file.write(b" " * max(0, len(content) - size))  # if it cannot grow, the former content stays valid
        file.flush()
        file.seek(0)
        file.write(content.ljust(size))
        file.flush()
        sync_file(file.fileno())


def mark_ended_early(summary: JobSummary) -> JobSummary:
    """For the last summary of a program that was killed."""
    progress = replace(summary.progress, state="cancelled")  # so that it has no ETA
    return replace(summary.in_phase(Failed("its program ended early")), running=(), progress=progress)


def list_folders(state_dir: Path) -> list[JobFolder]:
    """Return the folders of all jobs, also unfinished ones without a record, the oldest first."""
    found = []
    with (
        suppress(FileNotFoundError, NotADirectoryError, PermissionError),
        os.scandir(Path(state_dir).absolute() / JOBS) as entries,
    ):
        for entry in entries:
            with suppress(FileNotFoundError):
                if JOB_ID.fullmatch(entry.name):
                    found.append((entry.stat().st_mtime_ns, JobFolder(Path(entry.path))))
    return [folder for _, folder in sorted(found, key=lambda pair: pair[0])]


def list_jobs_of(state_dir: Path, checkpoint: Path) -> list[JobFolder]:
    """Return the folders of the jobs that have used a checkpoint, the oldest first."""
    path = os.path.realpath(checkpoint)
    jobs = []
    for folder in list_folders(state_dir):
        with suppress(OSError, ZlbError):  # it is being stored or deleted
            record = folder.read_record()
            if record.checkpoint and os.path.realpath(record.checkpoint_path) == path:
                jobs.append((record.began_wall_ns, folder))
    return [folder for _, folder in sorted(jobs, key=lambda pair: pair[0])]


def prune_records(state_dir: Path) -> None:
    """Delete the oldest records beyond the limits. Jobs that run, or still hold results, are not records yet."""
    count = size = 0
    for folder in reversed(list_folders(state_dir)):
        with suppress(OSError, ZlbError):  # another process is deleting it, or it is not ours to judge
            if not folder.exists():
                _remove_if_abandoned(folder)
            elif _is_only_record(folder):
                count += 1
                size += folder.measure()
                if count > JOB_RECORDS_MAX or (count > 1 and size > JOB_RECORDS_BYTES_MAX):
                    folder.remove()


def _remove_if_abandoned(folder: JobFolder) -> None:
    """A folder without a record is being filled, unless its submitter has died meanwhile."""
    newest = max(entry.stat().st_mtime for entry in (folder.path, *folder.path.iterdir()))
    if time.time() - newest > ABANDONED_S:
        folder.remove()


def _is_only_record(folder: JobFolder) -> bool:
    """What was collected here may be the last copy, which only `zlb forget` deletes."""
    if folder.has_runner() or folder.is_collected_here():
        return False
    return not folder.read_record().is_detached or folder.read_control().is_released
