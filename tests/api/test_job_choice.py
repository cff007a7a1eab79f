"""Which job a command means without JOB, or with a name."""

import time
from dataclasses import replace

import pytest
from msgspec import structs

from zlb.api.catalog.choice import (
    IncompleteList,
    choose_awaited,
    choose_default,
    choose_named,
    explain_left_out,
)
from zlb.api.catalog.handles import describe_note, describe_run
from zlb.api.catalog.listing import JobListing, Silence
from zlb.core.call_progress import CallProgress
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.job_phase import Cancelled, Complete, Failed, Running, Stopping
from zlb.core.job_summary import JobSummary
from zlb.protocols.tracker.commands import Status
from zlb.search.search_notes import SearchNote

DOWN = ZlbError("it is down", ExitCode.UNREACHABLE)
RUNNING, COMPLETE, FAILED = Running(), Complete(), Failed()


def run(job, phase=RUNNING, name="", keeper="desk", **facts):
    progress = CallProgress("echo", "running", 1, 0, 0, 0, 0.0, 0, 0)
    summary = JobSummary(job, "commands", progress, keeper=keeper, name=name).in_phase(phase)
    return replace(describe_run(summary, None), **facts)


def search(job, status=Status.RUNNING, **facts):
    entry = describe_note(SearchNote(job, "", "sha256", 1, 0, ("ipc://t",)))
    line = structs.replace(entry.line, status=status)
    return replace(entry, line=line, **{"is_stale": False} | facts)


@pytest.mark.parametrize(
    ("entries", "purpose", "chosen"),
    [
        ([search("a", Status.COMPLETE), run("b", COMPLETE)], "read", "b"),
        ([run("a", COMPLETE), search("b", Status.COMPLETE)], "read", "b"),
        ([run("a"), search("b", Status.COMPLETE)], "read", "a"),
        ([run("a", COMPLETE), search("b")], "logs", "a"),
        ([run("a", COMPLETE), run("b", is_own=False)], "read", "a"),
        ([run("a", is_own=False)], "read", "a"),
        ([run("a", is_own=False)], "collect", "a"),
        ([search("a", Status.COMPLETE), search("b", is_own=False)], "collect", "a"),
        ([run("a"), search("b", is_own=False)], "steer", "a"),
        ([run("a"), run("b", Stopping())], "steer", "a"),
        ([run("a", FAILED, keeper=""), run("b", FAILED)], "retry", "b"),
    ],
)
def test_default(entries, purpose, chosen):
    assert choose_default(JobListing(entries), purpose).job == chosen


@pytest.mark.parametrize(
    ("entries", "purpose", "why", "code"),
    [
        ([search("a"), run("b")], "steer", "several jobs are open; name one of: a b", 2),
        ([search("a"), run("b")], "read", "several jobs are open", 2),
        ([run("a", COMPLETE)], "steer", "no open job", 6),
        ([run("a", COMPLETE), run("b", is_own=False)], "steer", "another member's .* b$", 2),
        ([run("a", FAILED, is_own=False)], "retry", "another member's", 2),
        ([run("a", Cancelled()), run("b", FAILED)], "retry", "name one of: a b", 2),
        ([run("a", FAILED), run("b", COMPLETE)], "retry", "name one of: a$", 2),
        ([search("a")], "logs", "no map or zlb run", 6),
        ([], "read", "no job yet", 6),
    ],
)
def test_no_default(entries, purpose, why, code):
    with pytest.raises(ZlbError, match=why) as caught:
        choose_default(JobListing(entries), purpose)
    assert caught.value.exit_code == code


def test_a_silent_source_prevents_a_default_if_it_may_have_the_job():
    entries = [run("a")]
    trackers = JobListing(entries, [Silence("trackers", DOWN, True, ("j-1",))])
    with pytest.raises(
        IncompleteList, match=r"it is down\. Its searches go on .* If it is gone for good: zlb forget j-1"
    ):
        choose_default(trackers, "steer")
    with pytest.raises(IncompleteList):
        choose_default(JobListing(entries, [Silence("keeper", DOWN, True)]), "logs")
    assert choose_default(trackers, "logs").job == "a"
    assert choose_default(JobListing(entries, [Silence("peers", DOWN, False)]), "steer").job == "a"


def test_wait_takes_ended_jobs_first_and_unreachable_ones_last():
    entries = [
        run("silent", COMPLETE, is_uncollected=True, is_stale=True),
        run("open", is_uncollected=True),
        search("old", Status.COMPLETE),
        search("theirs", is_own=False),
        search("search"),
        run("attached", keeper=""),
        run("collected", COMPLETE),
        run("ended", FAILED, is_uncollected=True),
    ]
    listing = JobListing(entries, [Silence("keeper", DOWN, True)])
    assert [entry.job for entry in choose_awaited(listing, None)] == ["ended", "open", "search", "silent"]


def left(job, directory, phase=COMPLETE):
    return run(job, phase, directory=directory, is_uncollected=True)


@pytest.mark.parametrize(
    ("entries", "directory", "chosen"),
    [
        ([left("a", "/x"), left("b", "/y"), left("c", "/x")], "/x", "ac"),
        ([left("a", "/x"), left("b", "/y")], "/z", "ab"),
        ([left("a", "/x"), left("b", "/y")], None, "ab"),
        ([left("a", "/y"), search("b")], "/x", "b"),
        ([left("a", "/x", Cancelled()), left("b", "/x")], "/x", "b"),
        ([left("a", "/x"), left("b", "/x", Stopping())], None, "a"),
        ([left("a", "/x", Cancelled()), left("b", "/y")], "/x", "a"),
        ([left("a", "/x", Cancelled()), run("b", COMPLETE, directory="/x")], "/x", "b"),
        ([left("a", "/y", Cancelled()), run("b", COMPLETE, directory="/x")], "/x", "b"),
        ([run("a", COMPLETE, directory="/x"), left("b", "/x", Cancelled())], "/x", "b"),
    ],
)
def test_wait_prefers_the_current_directory_and_leaves_out_cancelled_jobs(entries, directory, chosen):
    assert [entry.job for entry in choose_awaited(JobListing(entries), directory)] == list(chosen)


def test_wait_does_not_choose_among_cancelled_jobs():
    with pytest.raises(ZlbError, match="name one of: a b"):
        choose_awaited(JobListing([left(job, "/x", Cancelled()) for job in "ab"]), "/x")


@pytest.mark.parametrize("purpose", ["steer", "retry", "forget"])
def test_a_name_means_the_own_job_although_another_member_uses_it_too(purpose):
    listing = JobListing([run("theirs", name="x", is_own=False), run("mine", name="x")])
    assert choose_named(listing, "x", purpose).job == "mine"


def test_a_name_that_several_jobs_have():
    ended = [run("a", COMPLETE, "x"), run("b", COMPLETE, "x"), run("c", name="x", is_own=False), run("d")]
    assert choose_named(JobListing(ended), "x", "read").job == "b"
    assert choose_named(JobListing(ended), "y", "read") is None
    assert choose_named(JobListing(ended[2:]), "x", "steer").job == "c"
    assert choose_named(JobListing([run("e", name="x"), *ended]), "x", "steer").job == "e"
    with pytest.raises(ZlbError, match="name one of: a b"):
        choose_named(JobListing(ended), "x", "forget")
    with pytest.raises(ZlbError, match="name one of: e a b"):
        choose_named(JobListing([run("e", name="x", is_stale=True), *ended]), "x", "read")


@pytest.mark.parametrize(
    ("status", "is_unread", "is_named"),
    [
        (Status.COMPLETE, True, True),
        (Status.FAILED, True, True),
        (Status.COMPLETE, False, False),
        (Status.CANCELLED, True, False),
    ],
)
def test_an_unread_search_is_named_beside_a_run_whose_output_and_exit_code_it_must_not_change(
    status, is_unread, is_named
):
    listing = JobListing(
        [search("a", status, is_unread=is_unread), run("b", is_uncollected=True, directory="/x")]
    )
    awaited = choose_awaited(listing, "/x")
    assert [entry.job for entry in awaited] == ["b"]
    assert len(explain_left_out(listing, awaited)) == is_named


def test_a_search_without_a_tracker_waits_only_if_its_process_says_so():
    an_hour_ago = time.time_ns() - 3600 * 10**9
    assert describe_note(SearchNote("j-1", "", "sha256", 9, an_hour_ago)).state.state == "running"
    waiting = describe_note(SearchNote("j-1", "", "sha256", 9, an_hour_ago, waits="no peer works")).state
    assert (waiting.state, waiting.reason) == ("waiting", "no peer works")
