"""Results that were not collected are neither overlooked nor deleted by accident."""

import os
import subprocess
import sys
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from tests.support.commands import zlb_run
from tests.support.skips import require_command
from tests.support.waiting import wait_until
from zlb.cli.commands import jobs, runs
from zlb.jobs.folder import JobFolder
from zlb.jobs.submitter import pending_files

pytestmark = pytest.mark.slow
WITH_FILE = "--return", "{}", "touch", ":::", "a"


def finish(desk, *words):
    folder = JobFolder.locate(desk.state_dir, desk("run", "--detach", *words).out.strip())
    wait_until(lambda: not (folder.read_summary().is_open or folder.has_runner()))
    return folder


def test_a_run_is_warned_until_the_files_for_its_directory_are_collected(desk, tmp_path, monkeypatch):
    job = finish(desk, *WITH_FILE).job
    assert f"{job} still has files" in desk("run", "--detach", "echo", ":::", "b").err
    assert f"{job} still has files" in zlb_run("echo", ":::", "b").err
    with monkeypatch.context() as elsewhere:
        elsewhere.chdir(tmp_path)
        assert "still has files" not in zlb_run("echo", ":::", "b").err
    desk("wait", job)
    assert "still has files" not in zlb_run("echo", ":::", "b").err


@pytest.mark.sampled(2)
@pytest.mark.parametrize("words", [WITH_FILE, ("--project", "touch", ":::", "a")], ids=["output", "project"])
def test_a_run_is_warned_of_files_for_any_part_of_its_project(desk, tmp_path, monkeypatch, words):
    desk.environment.pop("VIRTUAL_ENV", None)
    for name in ("stages/first/results", "second"):
        (tmp_path / name).mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "stages/first")
    warning = f"{finish(desk, *words).job} still has files"
    monkeypatch.chdir(tmp_path / "second")

    def is_warned(*options):
        return warning in desk("run", "--project", *options, "echo", ":::", "b").err

    assert not is_warned()
    assert is_warned("--include", "../stages")
    if "--project" in words:
        assert is_warned("--include", "../stages/first/results", "--detach")


def test_warning_names_no_single_job_if_several_have_files(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(
        pending_files, "list_folders", lambda _: [Mock(read_control=lambda: Mock(is_released=False))] * 3
    )
    monkeypatch.setattr(pending_files, "_has_files", lambda *_: True)
    pending_files.warn_of_pending_files(tmp_path, None)
    [warning] = caplog.messages
    assert warning.endswith("first run zlb wait")


def test_forget_asks_on_a_terminal(desk, monkeypatch):
    monkeypatch.setattr(jobs, "is_interactive", lambda: True)
    folder = finish(desk, *WITH_FILE)
    for answer, code, exists in (("\n", 6, True), ("y\n", 0, False)):
        assert CliRunner().invoke(runs.forget, [folder.job], input=answer).exit_code == code
        assert folder.exists() == exists


@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    ("words", "is_typed"), [(["-ic", "%s; :"], True), (["-c", "%s; :"], False), (["-c", "exec %s"], False)]
)
def test_a_script_on_a_terminal_is_not_asked(words, is_typed):
    require_command("setsid", "--version")
    check = f"{sys.executable} -c 'from zlb.cli.commands.jobs import *; print(is_interactive())'"
    command = ["setsid", "--ctty", "--wait", "sh", words[0], words[1] % check]
    ours, theirs = os.openpty()
    with open(ours, "rb"), open(theirs, "wb"):
        printed = subprocess.check_output(command, stdin=theirs, stderr=theirs, text=True)
    assert printed == f"{is_typed}\n"
