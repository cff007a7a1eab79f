"""What `zlb submit` says of a job at trackers that gets no results."""

from contextlib import nullcontext
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from zlb.core.errors import ZlbError
from zlb.core.limits import SECOND
from zlb.membership.grid_target import GridTarget
from zlb.protocols.tracker.commands import Status
from zlb.protocols.tracker.queries import JobLine
from zlb.search import tracked_search
from zlb.search.request import SearchRequest
from zlb.search.tracked_search import TrackedSearch
from zlb.tracker.tracker_client import Trackers

LINE = JobLine("j-1", "", "sha256", Status.RUNNING, "", 5, "p-1", 1, 100, 10, 0, 10, 0, 0, 0)


class Ask:
    def __init__(self, *jobs: JobLine) -> None:
        self.jobs = list(jobs)

    def giving_up_when(self, unwanted):
        return nullcontext()

    def list_jobs(self) -> list[JobLine]:
        return self.jobs

    def list_peers(self) -> list:
        return []


@pytest.mark.parametrize(
    ("changed", "after_s", "culprit"),
    [
        ({}, 2, ""),
        ({}, 30, ""),
        ({}, 61, "p-1"),
        ({"coordinator": ""}, 2, ""),
        ({"coordinator": ""}, 4, "no peer"),
        ({"kernel": "task:count"}, 4, "count"),
        ({"priority": 3}, 4, "j-2"),
        ({"status": Status.PAUSED}, 61, ""),
    ],
)
def test_says_what_a_job_that_stands_still_waits_for(
    monkeypatch: pytest.MonkeyPatch, changed: dict[str, Any], after_s: int, culprit: str
) -> None:
    now = [0]
    monkeypatch.setattr(tracked_search.time, "monotonic_ns", lambda: now[0])
    job = replace(LINE, **changed)
    asked = cast(Trackers, Ask(job, replace(LINE, job="j-2", priority=4)))
    request = SearchRequest.create(GridTarget(Path(), 0), "sleep", {}, ((0, 100),))
    follower = TrackedSearch(request, asked)
    assert follower.explain_wait(job) == ""
    now[0] = after_s * SECOND
    why = follower.explain_wait(job)
    assert bool(why) == bool(culprit)
    assert culprit in why
    assert follower.explain_wait(replace(job, done=11)) == ""


def test_a_condition_for_giving_up_lasts_only_for_its_block(tmp_path):
    usual, special = Mock(return_value=True), Mock(return_value=True)
    with Trackers(("inproc://nobody",), state_dir=tmp_path, unwanted=usual) as trackers:
        with trackers.giving_up_when(special), pytest.raises(ZlbError):
            trackers.list_jobs()
        assert special.called and not usual.called
        with pytest.raises(ZlbError):
            trackers.list_jobs()
    assert usual.called
