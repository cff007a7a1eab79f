"""Races between a held search's runner, its trackers and the job commands."""

import threading
from contextlib import nullcontext
from unittest.mock import MagicMock

import pytest

from zlb.api.catalog.handles import describe_note
from zlb.api.catalog.tracked_handles import HeldHandle
from zlb.core.errors import ZlbError
from zlb.core.events import JobEnded
from zlb.core.grid_errors import Unreachable
from zlb.protocols.jobs.life import JobControl
from zlb.protocols.tracker.commands import Denied
from zlb.protocols.tracker.queries import JobView, ResumeJob
from zlb.search.job import Job, Keeping, allow_retry
from zlb.search.search_notes import SearchNote
from zlb.search.tracked_search import fetch_progress
from zlb.sent.held.keeper import SearchKeeper
from zlb.sent.held.runner import HeldRunner
from zlb.tracker.tracker_client import TrackersRefuse
from zlb.wire.capabilities import CURRENT

ENTRY = describe_note(SearchNote("j-1", "", "sent:puzzle", 100, 0, ("ipc://t",)))


@pytest.mark.parametrize(("retries", "wanted"), [(0, "cancelled"), (1, "running")])
def test_a_runner_that_has_seen_an_early_end_does_not_undo_a_later_retry(retries, wanted):
    assert HeldRunner._rest(MagicMock(_round=0), JobControl(retries=retries)).wanted == wanted


def test_a_job_that_is_retried_before_its_end_has_arrived_is_followed_again():
    is_retried = threading.Event()
    statuses = ["cancelled", "complete"]

    def run(on_event, stop):
        is_retried.wait()
        return JobEnded("j-1", statuses.pop(0), "", 0, 0, 0, 0, 0, ())

    job = allow_retry(Job("j-1", 1, run, True, keeping=Keeping(MagicMock())), lambda *_: None)
    job.retry()
    is_retried.set()
    assert job.result(60) == []


@pytest.mark.parametrize("is_open", [True, False])
def test_without_trackers_only_an_open_search_is_retried(is_open):
    keeper = MagicMock()
    notes = MagicMock(has_open=lambda job: is_open)
    connect = MagicMock(side_effect=Unreachable("no tracker answers"))
    handle = HeldHandle("j-1", (), connect, notes, True, MagicMock(list_own=lambda: [keeper]))
    with nullcontext() if is_open else pytest.raises(Unreachable):
        handle.retry()
    assert keeper.retry.called == is_open


def test_progress_is_read_again_if_the_coordinator_has_just_changed():
    view = JobView(ENTRY.line, "all", 0, ())
    state = MagicMock(done=((0, 10),), loose=(), hits=3)
    answers = [view, TrackersRefuse(Denied.STALE, ResumeJob.__name__), view, state]
    progress = fetch_progress(MagicMock(ask=MagicMock(side_effect=answers)), MagicMock(rolled=None))
    assert progress.done == ((0, 10),)
    assert not progress.has_all_hits, "a checkpoint file of it would lack its three hits"


@pytest.mark.parametrize(
    ("python", "state", "need"),
    [
        ("3.11", "running", "no longer supports"),
        ("3.99", "failed", "stored by Python 3.99"),
        ("3.99", "running", ""),
        (CURRENT.python, "failed", ""),
    ],
)
def test_a_kernel_of_another_python_must_be_given_again(monkeypatch, tmp_path, python, state, need):
    monkeypatch.setattr(SearchKeeper, "_read_record", lambda self: MagicMock(keeper=""))
    monkeypatch.setattr(SearchKeeper, "_locate", lambda self: MagicMock())
    monkeypatch.setattr("zlb.jobs.stored.map_files.read_plan", lambda *_: MagicMock(python=python))
    keeper = SearchKeeper("j-1", "r-222222", tmp_path, MagicMock())
    why = keeper.explain_need_of_kernel(MagicMock(state=state))
    assert need in why if need else not why
    if python == "3.11":
        trackers = MagicMock(ask=lambda query: JobView(ENTRY.line, "all", 0, ()))
        with pytest.raises(ZlbError, match="--algo FILE"):
            HeldHandle("j-1", (), lambda _: trackers, MagicMock(), True, keeper).retry()
