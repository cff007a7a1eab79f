"""The process that starts queued jobs without a peer: `python -m zlb.jobs.queue.starter STATE_DIR NAME`.

A runner launches it when its job is far back, and it exits when no job is left to it. It holds a lock, by which the
commands tell a job that is queued from one that nothing will start.
"""

import hashlib
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from zlb.core.errors import ZlbError
from zlb.core.limits import SECOND
from zlb.drivers.account_locks import find_lock_directory
from zlb.drivers.system.process_trees import start_detached
from zlb.drivers.system.this_process import list_inherited_limits
from zlb.jobs.control import ChildRunners
from zlb.jobs.folder import JobFolder, claim_starter
from zlb.jobs.queue.scanner import FolderScanner, list_places
from zlb.protocols.jobs.keeper import QUEUE_SCAN_NS
from zlb.protocols.jobs.queue import Turn, find_turns


def name_starter() -> str:
    """Runners inherit their starter's host and limits, so a job is left only to one that has those of this process."""
    inherited = find_lock_directory(), list_inherited_limits()
    return hashlib.sha256(ascii(inherited).encode()).hexdigest()[:16]


def launch_starter(state_dir: Path, name: str) -> subprocess.Popen[bytes]:
    """Raise `OSError`."""
    command = [sys.executable, "-P", "-m", "zlb.jobs.queue.starter", str(state_dir), name]
    quiet = subprocess.DEVNULL
    return start_detached(command, stdin=quiet, stdout=quiet, stderr=quiet, cwd=state_dir)


class Starter:
    """The starter with this `name`."""

    def __init__(self, state_dir: Path, name: str) -> None:
        self._state_dir = state_dir
        self._name = name
        self._scanner = FolderScanner(state_dir)
        self._runners = ChildRunners(ends_with_us=False)

    def run(self) -> None:
        # A job may be left to it just before it gives up the lock, so it looks again afterwards.
        while self._has_jobs() and (claimed := claim_starter(self._state_dir, self._name)):
            with claimed:
                while self._start_due():
                    time.sleep(QUEUE_SCAN_NS / SECOND)

    def _has_jobs(self) -> bool:
        return any(scanned.starter == self._name for scanned in self._scanner.scan_queue(self._name))

    def _start_due(self) -> bool:
        """Start the runners that are due. Return whether any job is still queued."""
        alive = self._runners.list_alive()
        found = self._scanner.scan_queue(self._name)
        turns = find_turns(list_places(found))
        own = [scanned.job for scanned in found if scanned.starter == self._name]
        for job in own:
            if turns[job.job] is not Turn.LATER and not (job.has_runner or job.job in alive):
                with suppress(
                    OSError, ZlbError
                ):  # the job has left the queue, and `zlb wait` meets the same error
                    self._runners.start(JobFolder.locate(self._state_dir, job.job))
        return bool(own)


if __name__ == "__main__":
    Starter(Path(sys.argv[1]), sys.argv[2]).run()
