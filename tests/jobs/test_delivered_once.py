"""An item of a detached job changes the user's files once, whatever other runs and `zlb undo` have done."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.deliveries import read_tree, shell

pytestmark = pytest.mark.slow
RUN = "run", "--local", "--project", "-j1"
INTERRUPT = """
import os, runpy
from zlb.workspace.outputs.output_drafts import Drafts
write = Drafts.write
def interrupt(self, output, target, folder):
    if target.name == "f":
        %s
    return write(self, output, target, folder)
Drafts.write = interrupt
runpy.run_module("zlb", run_name="__main__")
"""


@pytest.fixture
def run(desk, tmp_path):
    """Items other than 1 fail until the file `../go` exists."""
    Path("log").write_text("h\n")

    def start(*items, options=(), mark="", code=0):
        line = f"test {{}} = 1 || test -e {tmp_path}/go || exit 1; echo {mark}{{}} >>log"
        return desk(*RUN, "--checkpoint", "../c.db", *options, line, ":::", *items, code=code).out.strip()

    return start


def fail_detached(desk, run, *items):
    job = run(*items, options=["--detach"])
    assert f"zlb retry {job}" in desk("wait", job, code=6).err
    Path("../go").touch()
    return job


def read_log():
    return " ".join(Path("log").read_text().split())


def test_job_is_replaced_until_the_later_run_is_undone(desk, run):
    old = fail_detached(desk, run, "1", "2")
    new = run("1", "2", options=["--detach"])
    assert f"{new} has taken over" in desk("wait", old, code=6).err
    desk("wait", new)
    assert "zlb retry" not in desk("wait", old, code=6).err + desk("status", old).out
    assert read_log() == "h 1 2"
    desk("undo", new)
    desk("retry", old)
    desk("wait", old)
    assert read_log() == "h 1 2"


def test_corrected_command_replaces_the_job(desk, run):
    old = fail_detached(desk, run, "1", "2")
    run("1", "2", mark="x", options=["--if-changed", "reuse"])
    assert "was replaced" in desk("wait", old, code=6).err
    assert "has completed 1 item" in desk("retry", old).err
    desk("wait", old)
    assert read_log() == "h 1 x2"


def test_of_two_uncollected_jobs_only_the_first_to_be_collected_delivers(desk, run):
    old = fail_detached(desk, run, "1", "2")
    new = run("1", "2", options=["--detach"])
    assert f"{new} may run the same items" in desk("retry", old).err
    desk("wait", old)
    desk("wait", new)
    assert read_log() == "h 1 2"


def test_retry_delivers_only_what_no_later_run_has(desk, run):
    old = fail_detached(desk, run, "1", "2", "2", "3")
    run("2", "4")
    assert "has completed 1 item" in desk("retry", old).err
    desk("wait", old)
    assert read_log() == "h 1 2 4 2 3"
    run("1", "2", "2", "3", "4")
    assert read_log() == "h 1 2 4 2 3"


def test_another_command_takes_nothing_over(desk, run):
    old = fail_detached(desk, run, "2")
    run("2", mark="x", options=["--if-changed", "restart"])
    desk("retry", old)
    desk("wait", old)
    assert read_log() == "h x2 2"


@pytest.mark.sampled(2)
@pytest.mark.parametrize("how", ["os._exit(9)", "raise PermissionError(13, 'Permission denied', target)"])
def test_undone_items_of_an_interrupted_wait_stay_undone(desk, how):
    shell("echo h >log; echo a >a")
    before = read_tree()
    items = "gzip a", "echo 1 >>log", "echo n >f", "echo 2 >>log"
    job = desk(*RUN, "--detach", ":::", *items).out.strip()
    command = [sys.executable, "-c", INTERRUPT % how, "wait"]
    stopped = subprocess.run(command, env=desk.environment, capture_output=True, text=True, check=False)
    if how.startswith("raise"):
        assert f"/f: Permission denied. Once that obstacle is removed, zlb wait {job} goes" in stopped.stderr
    assert read_log() == "h 1"
    desk("undo")
    assert read_tree() == before
    desk("wait")
    assert (read_log(), sorted(read_tree())) == ("h 2", ["a", "f", "log"])
