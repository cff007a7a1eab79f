"""The keepers that must drop a job of this machine, but could not be told yet.

Each is an empty file `dismissed-keepers/JOB.MACHINE` in the state directory, because it has to outlast `zlb forget`.
The job commands pass it on when that machine answers.
"""

import os
import time
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec.structs import replace

from zlb.core.errors import ZlbError
from zlb.core.ids import NodeId
from zlb.core.limits import GRANT_NS
from zlb.drivers.system.durable_files import replace_file
from zlb.jobs.folder import JOB_ID, JobFolder
from zlb.protocols.jobs.moving import is_dismissal_due
from zlb.wire.job_messages import ControlRun, JobRefused, ListRuns, RefusalCode

if TYPE_CHECKING:
    from zlb.jobs.job_peers import JobPeers

FOLDER = "dismissed-keepers"
POLL_S = 0.2
PAUSE_S = 2.0
"""By then, a runner has noticed a pause and listed its last start."""
DISMISS_S = 3.0
"""How long a command waits for a former keeper to stop. If that takes longer, the next one deletes its copy."""


def add_dismissal(folder: JobFolder, machine: str) -> None:
    """Raise `OSError`."""
    path = _locate(folder, machine)
    path.parent.mkdir(0o700, exist_ok=True)
    replace_file(path, b"", 0o600)


def remove_dismissal(folder: JobFolder, machine: str) -> None:
    _locate(folder, machine).unlink(missing_ok=True)


def _locate(folder: JobFolder, machine: str) -> Path:
    return folder.state_dir / FOLDER / f"{folder.job}.{machine}"


def list_dismissals(state_dir: Path) -> list[tuple[JobFolder, str]]:
    """Return the job and the machine of each that is due. One that has outlasted the keeper's grant is deleted."""
    due = []
    with suppress(FileNotFoundError, NotADirectoryError, PermissionError):
        for name in os.listdir(state_dir / FOLDER):
            job, _, machine = name.partition(".")
            if not (JOB_ID.fullmatch(job) and machine.isalnum()):  # it is being written
                continue
            folder = JobFolder.locate(state_dir, job)
            with suppress(
                OSError, ZlbError
            ):  # another process has passed it on, or `zlb jobs` reports the damage
                if time.time_ns() - _locate(folder, machine).stat().st_mtime_ns > GRANT_NS:
                    remove_dismissal(folder, machine)
                elif _is_due(folder, machine):
                    due.append((folder, machine))
    return due


def _is_due(folder: JobFolder, machine: str) -> bool:
    if not folder.exists():
        return True
    record = folder.read_record()
    if machine in (holder.machine for holder in record.holders):
        return record.keeper_state == "dismissed" or folder.read_control().is_released
    return is_dismissal_due(machine, record.keeper, record.keeper_state)


def give_up(folder: JobFolder) -> None:
    """End a job without its keeper. What was collected stays, and nothing more arrives. Raise `OSError`."""
    with folder.suspend_collecting():
        record = folder.read_record()
        for machine in record.machines:
            add_dismissal(folder, machine)
        folder.write_record(replace(record, keeper_state="dismissed"))


def drain(peers: JobPeers, node: NodeId, job: str) -> bool:
    """Pause the other copy of a complete job, and return whether its attempts have ended. Raise `ZlbError`."""
    for summary in peers.ask(node, ListRuns(job)).jobs:
        leads = summary.standby is not None and summary.standby.is_from_keeper
        if not (leads and summary.state == "running"):
            return not summary.running
        _order(peers, node, ControlRun(job, "pause"))
        time.sleep(PAUSE_S)
        return not any(paused.running for paused in peers.ask(node, ListRuns(job)).jobs)
    return True


def dismiss(peers: JobPeers, node: NodeId, job: str, patience_s: float) -> None:
    """Make a keeper stop a job and delete it. Raise `ZlbError` if it has not done so within `patience_s`."""
    deadline = time.monotonic() + patience_s
    _order(peers, node, ControlRun(job, "cancel"))  # which it refuses if the job has ended
    while refusal := _order(peers, node, ControlRun(job, "forget")):
        if refusal.code == RefusalCode.NO_SUCH_JOB:
            return
        if time.monotonic() > deadline:
            raise refusal
        time.sleep(POLL_S)


def _order(peers: JobPeers, node: NodeId, order: ControlRun) -> JobRefused | None:
    """Return the keeper's refusal."""
    try:
        peers.ask(node, order)
    except JobRefused as refusal:
        return refusal
    return None
