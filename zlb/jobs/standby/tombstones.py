"""Notes that a job with a standby is over, for a partner that was off when it was collected or forgotten.

Without one, that partner could not tell this from a lost disk, and would continue the job. Each is an empty file
`forgotten-jobs/JOB.MACHINE` in the state directory. It lasts as long as the partner's grant can.
"""

import time
from contextlib import suppress
from pathlib import Path

from zlb.core.errors import ZlbError
from zlb.core.limits import GRANT_NS
from zlb.drivers.system.durable_files import replace_file
from zlb.jobs.folder import JobFolder
from zlb.protocols.jobs.life import has_broken_down

FOLDER = "forgotten-jobs"


def prepare_tombstones(state_dir: Path) -> None:
    """Make their directory while the disk has room, and delete those that have expired. Raise `OSError`."""
    (state_dir / FOLDER).mkdir(0o700, exist_ok=True)
    for path in (state_dir / FOLDER).iterdir():
        with suppress(FileNotFoundError):
            if time.time_ns() - path.stat().st_mtime_ns > GRANT_NS:
                path.unlink()


def leave_tombstone(folder: JobFolder) -> None:
    """Do nothing unless this is one of a job's two copies, and speaks for both. Raise `OSError`."""
    try:
        partner = folder.read_record().partner
        if partner is None or has_broken_down(
            folder.read_summary()
        ):  # its partner may have continued the job
            return
    except FileNotFoundError, ZlbError:  # a damaged job can be forgotten too
        return
    prepare_tombstones(folder.state_dir)
    replace_file(_locate(folder, partner.machine), b"", 0o600)


def has_tombstone(folder: JobFolder, machine: str) -> bool:
    return machine.isalnum() and _locate(folder, machine).exists()


def _locate(folder: JobFolder, machine: str) -> Path:
    return folder.state_dir / FOLDER / f"{folder.job}.{machine}"
