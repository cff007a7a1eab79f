"""Detached jobs on this machine's own cores share them."""

import os
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.waiting import wait_until
from zlb.drivers.system.locks import is_claimed
from zlb.jobs.folder import JobFolder

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="uses taskset")]
HOLD = "touch {}.on; until [ -e {}.go ]; do sleep 0.05; done"


def detach(desk, *words):
    """Submit a job that sees one core. `desk` itself cannot, because it forks a process that is already running."""
    core = str(min(os.sched_getaffinity(0)))
    command = ["taskset", "-c", core, sys.executable, "-m", "zlb", "run", "--detach", *words]
    job = subprocess.check_output(command, env=desk.environment, text=True).strip()
    return JobFolder.locate(desk.state_dir, job)


def list_started():
    return sorted(path.stem for path in Path().glob("*.on"))


def wait_for_cores(folder):
    wait_until(lambda: "cores are in use by other detached jobs" in folder.read_summary().detail)


def test_a_job_waits_for_cores_until_the_other_is_paused(desk):
    first = detach(desk, HOLD, ":::", "a", "b")
    wait_until(lambda: list_started() == ["a"])
    second = detach(desk, HOLD, ":::", "c")
    wait_for_cores(second)
    assert desk("run", "echo", ":::", "attached").out == "attached\n"
    desk("pause", first.job)
    wait_until(lambda: first.read_summary().progress.is_paused)
    assert list_started() == ["a"]
    Path("a.go").touch()
    wait_until(lambda: list_started() == ["a", "c"] and not second.read_summary().detail)

    desk("resume", first.job)
    wait_for_cores(first)
    desk("pause", first.job)
    wait_until(lambda: first.read_summary().progress.is_paused)
    Path("c.go").touch()
    assert "waiting" not in desk("wait", second.job).err
    desk("wait", detach(desk, "true", ":::", "x").job)
    assert list_started() == ["a", "c"]
    Path("b.go").touch()
    desk("resume", first.job)
    desk("wait", first.job)


def test_a_larger_j_raises_the_total_and_a_killed_job_frees_its_cores(desk):
    detach(desk, HOLD, ":::", "a")
    wait_until(lambda: list_started() == ["a"])
    (runner,) = desk.list_runners()
    second = detach(desk, "-j2", HOLD, ":::", "b", "c")
    wait_until(lambda: second.read_summary().running and "b" in list_started())
    assert list_started() == ["a", "b"] and not second.read_summary().detail
    runner.kill()
    wait_until(lambda: list_started() == ["a", "b", "c"])
    for name in "abc":
        Path(f"{name}.go").touch()
    desk("wait", second.job)


def test_an_item_can_wait_for_a_job_of_its_own(desk):
    zlb = f"{shlex.quote(sys.executable)} -m zlb"
    outer = detach(desk, f"{zlb} wait $({zlb} run --detach echo ::: {{}})", ":::", "inner")
    assert desk("wait", outer.job, "--timeout", "120s").out == "inner\n"


@pytest.mark.nightly
def test_jobs_start_in_order_and_those_far_back_have_no_runner(desk):
    detach(desk, HOLD, ":::", "a")
    wait_until(lambda: list_started() == ["a"])
    jobs = {name: detach(desk, "echo {} >> order", ":::", name) for name in "bcdefg"}
    wait_until(lambda: [name for name, job in jobs.items() if job.has_runner()] == ["b", "c", "d"])
    assert "queued behind" in desk("status", jobs["g"].job).out
    assert [jobs["g"].job, "queued"] in [line.split()[:2] for line in desk("jobs").out.splitlines()]
    desk("cancel", jobs["f"].job)
    assert desk.status(jobs["f"].job)["status"] == "cancelled"
    desk("pause", jobs["b"].job)
    wait_until(lambda: [name for name, job in jobs.items() if job.has_runner()] == ["c", "d", "e"])
    Path("a.go").touch()
    desk("wait", jobs["g"].job)
    assert jobs["b"].read_summary().state == "paused"
    assert jobs["b"].read_summary().progress.state == "running"
    desk("resume", jobs["b"].job)
    desk("wait", jobs["b"].job)
    assert Path("order").read_text().split() == list("cdegb")
    (starter,) = desk.state_dir.glob("job-starter-*")
    wait_until(lambda: not is_claimed(starter))
