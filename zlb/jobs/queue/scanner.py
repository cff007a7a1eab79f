"""Reads the folders of the jobs that this machine keeps, often enough for a queue of hundreds to move."""

import os
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from zlb.core.errors import ZlbError
from zlb.core.limits import SECOND
from zlb.jobs.folder import CONTROL, JOB_ID, JOBS, STANDING, JobFolder, is_starter_alive
from zlb.jobs.stored.file_names import PLANS
from zlb.protocols.jobs.keeper import KeptJob
from zlb.protocols.jobs.queue import Place
from zlb.wire.job_grant import JobGrant

PEER_STARTER = "peer"
SETTLED_NS = 2 * SECOND
"""A folder that has changed more recently may change again within one tick of the file system's clock."""


class ScannedJob(NamedTuple):
    """What the folder of a job says."""

    job: KeptJob
    grant: JobGrant | None
    starter: str
    """The name of the starter that it was left to. It is empty unless the job is queued."""


class FolderScanner:
    """A reader of all folders. It remembers those of ended and queued jobs without a runner, until they change.

    `on_error` is told why a folder was skipped.
    """

    def __init__(self, state_dir: Path, on_error: Callable[[str], None] | None = None) -> None:
        self._state_dir = state_dir
        self._jobs_path = os.path.join(state_dir, JOBS)
        self._on_error = on_error
        self._resting: dict[str, tuple[int, ScannedJob]] = {}
        """Each with the time of its folder's last change."""

    def scan(self, needed_file: str = CONTROL) -> list[ScannedJob]:
        """Return the jobs whose folders have this file."""
        known, self._resting = self._resting, {}
        found = []
        for name in self._list_names():
            try:
                changed_at = self._find_last_change(name, needed_file)
                known_at, scanned = known.get(name, (0, None))
                if known_at != changed_at:
                    scanned = read_job(JobFolder.locate(self._state_dir, name))
            except FileNotFoundError:  # it is being stored or forgotten
                continue
            except (OSError, ZlbError) as error:
                if self._on_error:
                    self._on_error(str(error))
                continue
            if scanned:
                found.append(scanned)
                if _is_resting(scanned) and time.time_ns() - changed_at > SETTLED_NS:
                    self._resting[name] = changed_at, scanned
        return found

    def scan_queue(self, starter: str) -> list[ScannedJob]:
        """Return the jobs in the queue that have a runner, or will get one from a live starter or from `starter`."""
        found = [scanned for scanned in self.scan(STANDING) if scanned.job.place]
        starters = {starter, *self.list_live_starters(found)}
        return [scanned for scanned in found if scanned.job.has_runner or scanned.starter in starters]

    def list_live_starters(self, jobs: list[ScannedJob]) -> set[str]:
        names = {scanned.starter for scanned in jobs if scanned.starter}
        return {name for name in names if is_starter_alive(self._state_dir, name)}

    def _list_names(self) -> list[str]:
        with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
            return sorted(filter(JOB_ID.fullmatch, os.listdir(self._jobs_path)))
        return []

    def _find_last_change(self, name: str, needed_file: str) -> int:
        """Files are replaced, which changes their folder. Only the control is overwritten, on a full disk."""
        folder = f"{self._jobs_path}/{name}"
        return max(
            os.stat(f"{folder}/{file}").st_mtime_ns for file in dict.fromkeys([needed_file, CONTROL, "."])
        )


def list_places(jobs: list[ScannedJob]) -> list[Place]:
    return [place for scanned in jobs if (place := scanned.job.place)]


def read_job(folder: JobFolder) -> ScannedJob | None:
    """Return None unless this machine has the items of the job. Raise `OSError` or `ZlbError`."""
    if not any((folder.path / name).exists() for name in PLANS.values()):
        return None
    if folder.read_record().keeper:  # it is still being moved here
        return None
    standing = folder.read_standing()  # first, because a runner changes it only after it has claimed the job
    summary = folder.read_summary()
    control = folder.read_control()
    job = KeptJob.describe(summary, control, folder.has_runner(), not folder.is_disk_full())
    job = job._replace(ticket=folder.read_record().ticket, standing=standing.standing)
    return ScannedJob(job, control.grant, standing.starter)


def _is_resting(scanned: ScannedJob) -> bool:
    job = scanned.job
    if not job.is_open:
        return True
    return bool(scanned.starter) and job.has_room and not job.has_runner
