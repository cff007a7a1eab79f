"""`zlb wait` without JOB."""

import pytest

from tests.support.waiting import wait_until
from zlb.jobs.folder import list_folders


@pytest.mark.slow
def test_wait_collects_every_job_and_reports_any_failure(desk):
    for code in "30":
        desk("run", "--detach", "echo did {}; exit {}", ":::", code)
    wait_until(lambda: not any(folder.read_summary().is_open for folder in list_folders(desk.state_dir)))
    assert desk("jobs").out.count(", not collected") == 2
    assert desk("wait", code=6).out == "did 3\ndid 0\n"
    assert [job["uncollected"] for job in desk("jobs", "--json").events] == [False, False]


@pytest.mark.slow
def test_wait_names_the_jobs_of_other_directories_and_collects_them_with_all(desk, tmp_path, monkeypatch):
    old = desk("run", "--detach", "echo {}; false", ":::", "old").out.strip()
    monkeypatch.chdir(tmp_path)
    desk("run", "--detach", "echo", ":::", "new")
    answer = desk("wait")
    assert answer.out == "new\n"
    assert f"Pass --all, or name one of: {old}" in answer.err
    desk("run", "--detach", "echo", ":::", "newer")
    assert sorted(desk("wait", "--all", code=6).out.split()) == ["newer", "old"]
    monkeypatch.chdir("work")
    assert f"was submitted in {tmp_path}\n" in desk("wait").err
    assert "takes no JOB" in desk("wait", "--all", old, code=2).err
