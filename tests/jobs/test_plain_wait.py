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
