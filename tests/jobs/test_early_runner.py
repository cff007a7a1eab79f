"""The runner that `zlb run --detach` starts before its job exists."""

import subprocess
import sys
from contextlib import closing

import pytest

from tests.support.waiting import is_alive, wait_until
from zlb.jobs.early_runner import EarlyRunner
from zlb.jobs.folder import JobFolder

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("change", ["variable", "folder", "death"])
def test_a_runner_that_would_differ_is_ended(change, desk, tmp_path, monkeypatch):
    with closing(EarlyRunner(desk.state_dir)) as early:
        folder = early.folder
        wait_until(desk.list_runners)
        (runner,) = desk.list_runners()
        if change == "variable":
            monkeypatch.setenv("STAGE", "final")
        elif change == "folder":
            folder = JobFolder.locate(tmp_path, folder.job)
        else:
            runner.kill()
            wait_until(lambda: not is_alive(runner.pid))
        assert early.take(folder) is None
        assert not runner.is_running()


def test_a_runner_whose_submitter_has_died_leaves_nothing(desk):
    with closing(EarlyRunner(desk.state_dir)) as early:
        runner = early.take(early.folder)
    runner.communicate()
    assert runner.returncode == 0 and not early.folder.path.exists()


def test_a_local_job_runs_in_the_worker_that_was_started_before_it(desk):
    command = [sys.executable, "-m", "zlb", "run", "--detach", "-j1", "echo $PPID {}"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as submitter:
        wait_until(lambda: any(runner.children() for runner in desk.list_runners()))
        (worker,) = desk.list_runners()[0].children()
        submitter.communicate(b"a\n")
    assert desk("wait").out == f"{worker.pid} a\n"


def test_a_refused_run_leaves_no_runner(desk):
    assert desk("run", "--detach", "echo {}", "::::", "missing", code=2).err
    assert not desk.list_runners()


def test_the_runner_moves_to_the_log_and_the_directory_of_its_job(desk):
    job = desk("run", "--detach", "sleep {}", ":::", "100").out.strip()
    (runner,) = desk.list_runners()
    folder = JobFolder.locate(desk.state_dir, job)
    try:
        logs = {file.fd for file in runner.open_files() if file.path == str(folder.path / "log")}
        assert (logs, runner.cwd()) == ({1, 2}, str(desk.state_dir))
    finally:
        desk("cancel", job)
