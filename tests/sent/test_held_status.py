"""What the job commands make of a held search's line and of its keeper's answer."""

from unittest.mock import MagicMock

import pytest
from msgspec.structs import replace

from zlb.api.catalog import tracked_handles
from zlb.api.catalog.handles import JobDetails, describe_note
from zlb.core.call_progress import CallProgress
from zlb.core.job_phase import Failed, Running, Waiting
from zlb.core.job_summary import JobSummary
from zlb.protocols.tracker.commands import Denied
from zlb.protocols.tracker.queries import JobView, ResumeJob
from zlb.search.search_notes import SearchNote
from zlb.search.tracked_search import fetch_progress
from zlb.sent.held.keeper import find_obstacle
from zlb.tracker.tracker_client import TrackersRefuse

ENTRY = describe_note(SearchNote("j-1", "", "sent:puzzle", 100, 0, ("ipc://t",)))
SUMMARY = JobSummary("r-1", "map", CallProgress("puzzle", "running", 1, 0, 0, 0, 0.0, 0, 0))


@pytest.mark.parametrize(
    ("phase", "coordinator", "is_stop", "needs_retry"),
    [
        (Running(), "holder", False, False),
        (Running(), "", True, False),
        (None, "holder", False, False),
        (None, "", True, False),
        (Waiting("machine", "no peer"), "holder", False, False),
        (Waiting("runner"), "", False, False),
        (Failed("its grant has expired"), "", True, True),
    ],
)
def test_a_search_is_stopped_only_if_nothing_works_for_it(phase, coordinator, is_stop, needs_retry):
    obstacle = find_obstacle(replace(ENTRY.line, coordinator=coordinator), phase and SUMMARY.in_phase(phase))
    assert (obstacle.is_stop, obstacle.needs_retry) == (is_stop, needs_retry)


@pytest.mark.parametrize("done", [0, 1])
def test_a_search_whose_keeper_is_silent_is_stopped_only_if_it_stands_still(done, monkeypatch):
    monkeypatch.setattr(tracked_handles, "NO_PROGRESS_NS", 10**10 if done else 10**6)
    monkeypatch.setattr(tracked_handles, "POLL_S", 0.001)
    line = replace(ENTRY.line, coordinator="holder")
    trackers = MagicMock(ask=lambda query: JobView(replace(line, done=done), "all", 0, ()))
    keeper = MagicMock(read_summary=lambda: None)
    handle = tracked_handles.HeldHandle("j-1", (), lambda _: trackers, MagicMock(), True, keeper)
    assert handle._add_wait_reason(JobDetails(handle._describe(line))).entry.is_stopped == (not done)


def test_progress_is_read_again_if_the_coordinator_has_just_changed():
    view = JobView(ENTRY.line, "all", 0, ())
    state = MagicMock(done=((0, 10),), loose=(), hits=3)
    answers = [view, TrackersRefuse(Denied.STALE, ResumeJob.__name__), view, state]
    progress = fetch_progress(MagicMock(ask=MagicMock(side_effect=answers)), MagicMock(rolled=None))
    assert progress.done == ((0, 10),)
    assert not progress.has_all_hits, "a checkpoint file of it would lack its three hits"
