"""Starts the runner of a detached job while `zlb run` is still loading. It therefore imports little."""

import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

from zlb.core.held_searches import RUNNER_MODULE
from zlb.drivers.random_names import RUN_PREFIX, draw_job_id
from zlb.drivers.system.process_trees import start_detached
from zlb.jobs.folder import JobFolder


class EarlyRunner:
    """A held runner for a job that does not exist yet, and that job's id.

    Loading the submitter and loading the runner take about equally long, so they overlap. The process touches nothing
    until `control.holding` releases it. `close` ends it, unless it was taken. With `local_slots`, the job is
    expected to run on so many of this machine's cores, and the runner starts its first worker early too.
    """

    def __init__(self, state_dir: Path, local_slots: int = 0) -> None:
        self.folder = JobFolder.locate(state_dir, draw_job_id(RUN_PREFIX))
        self._variables = dict(os.environ)
        self._process: subprocess.Popen[bytes] | None = None
        options = ["--slots", str(local_slots)] if local_slots else []
        with suppress(OSError):  # the submission then starts one itself, and reports why it cannot
            self._process = start_detached(
                make_runner_command(sys.executable, self.folder, "--held", *options),
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                cwd=self.folder.path.anchor,
            )

    def take(self, folder: JobFolder) -> subprocess.Popen[bytes] | None:
        """Return the process, once, if it is alive and would be started in the same way now. Otherwise end it."""
        is_same = folder.path == self.folder.path and os.environ == self._variables
        if not is_same or (self._process and self._process.poll() is not None):
            self.close()
        process, self._process = self._process, None
        return process

    def close(self) -> None:
        process, self._process = self._process, None
        if process:
            process.kill()
            process.communicate()


def make_runner_command(python: str, folder: JobFolder, *options: str) -> list[str]:
    is_held = folder.exists() and folder.read_record().is_held
    module = RUNNER_MODULE if is_held else "zlb.jobs.runner"
    return [python, "-P", "-m", module, os.fspath(folder.path), *options]
