"""The job commands with several sources at once: this machine's folders and notes, and trackers that may be down."""

import json
import os
import re
from unittest.mock import Mock

import pytest

from tests.support.programs import list_jobs, make_status
from zlb.api.catalog import catalog, handles
from zlb.api.catalog.catalog import Catalog
from zlb.cli.output import tables
from zlb.core.call_progress import CallProgress
from zlb.core.errors import NobodyAnswers
from zlb.core.job_phase import Complete
from zlb.core.job_summary import Attempt, JobSummary
from zlb.jobs.folder import JobFolder, JobRecord
from zlb.jobs.views.lookup import JobFinder, ListedRun
from zlb.membership import open_ports
from zlb.protocols.tracker import commands
from zlb.search.search_notes import SearchNote, SearchNotes

TRACKER = "tcp://127.0.0.1:7999"
DOWN = NobodyAnswers("tracker", (TRACKER,))


@pytest.fixture(autouse=True)
def nothing_listens(monkeypatch):
    monkeypatch.setattr(open_ports, "find_listening", lambda candidates, patience_s: [])
    monkeypatch.setattr(handles, "POLL_S", 0.001)
    monkeypatch.setattr(catalog, "POLL_S", 0.001)


def record_run(state_dir, job="r-222222", command="echo {}", **fields):
    progress = CallProgress(command, "complete", 1, 1, 0, 0, 0.0, 0, 0, began_wall_ns=10**18)
    folder = JobFolder.locate(state_dir, job)
    folder.make()
    summary = JobSummary(job, "commands", progress, script="zlb", **fields).in_phase(Complete())
    folder.write_record(JobRecord(summary))


@pytest.fixture
def search(call, tracked, tmp_path):
    """An open search that this machine has submitted, and an older run."""
    record_run(tmp_path)
    return call("submit", "--tracker", TRACKER, "-d", "20", "--all", "-r", ":1M", "--detach").stdout.strip()


def test_trackers_are_remembered_until_the_search_has_ended(call, tracked, search):
    assert call("status").stdout.startswith(f"job     {search}") and tracked.endpoints == (TRACKER,)
    tracked.apply(commands.Steer(search, commands.Status.CANCELLED))
    assert search in call("jobs").stdout
    tracked.errors = [DOWN]
    assert call("status").stdout.startswith("job     r-222222")


def test_silent_trackers_are_named_and_prevent_a_default_until_forgotten(call, tracked, search):
    assert "end it with zlb cancel" in call("forget", search).stderr
    tracked.errors = [DOWN] * 9
    listed = call("jobs")
    assert listed.exit_code == 5 and f"{DOWN}. Its searches go on" in listed.stderr
    assert f"If it is gone for good: zlb forget {search}" in listed.stderr
    assert f"{search}  no answer" in listed.stdout and "r-222222  complete" in listed.stdout
    assert [call(command).exit_code for command in ("status", "cancel", "logs")] == [5, 5, 0]
    assert call("forget", search).exit_code == 0
    assert [call(command).exit_code for command in ("status", "jobs")] == [0, 0]


@pytest.mark.parametrize("is_named", [True, False])
def test_wait_waits_for_trackers_that_are_down(call, tracked, search, is_named):
    words = ["wait", search] if is_named else ["wait"]
    tracked.errors = [DOWN] * 100_000
    assert call(*words, "--timeout", "10ms").exit_code == 4
    tracked.work(search)
    tracked.finish(search)
    tracked.errors = [DOWN] * 3
    waited = call(*words)
    assert (
        waited.exit_code == 0 and waited.stdout.startswith("828028") and waited.stderr.count(str(DOWN)) == 1
    )
    tracked.errors = [DOWN]
    assert call("jobs").exit_code == 0


@pytest.mark.parametrize("words", [["wait"], ["wait", "j-222222"]])
def test_wait_does_not_wait_for_trackers_that_were_never_used(call, tracked, words):
    tracked.errors = [DOWN]
    assert call(*words).exit_code == 5


def test_another_accounts_search_is_not_the_default(call, tracked, search, tmp_path):
    tracked.job("j-2")
    with Catalog(tmp_path, finds_trackers=True) as jobs:
        assert jobs.find(None, "steer").job == search


def test_a_search_without_a_tracker_is_listed_while_it_runs(call, grid, tmp_path):
    listed = []

    def script(job):
        with Catalog(tmp_path) as jobs:
            listed.extend(jobs.list_jobs().entries)
            with pytest.raises(Exception, match=f"without a tracker.*{os.getpid()}"):
                jobs.find("alone").control("cancel")
        return []

    grid.script = script
    call("submit", "-d", "20", "--name", "alone")
    assert [(entry.job, entry.is_open) for entry in listed] == [(grid.job.id, True)]
    assert not list((tmp_path / "searches").iterdir())


def test_a_search_is_not_listed_again_as_the_calls_of_its_kernel(tmp_path, monkeypatch):
    mine, foreign = list_jobs(make_status(search="j-222222"), make_status("g-2", search="j-333333", hits=7))
    runs = [ListedRun(job.summarize()) for job in (mine, foreign)]
    monkeypatch.setattr(JobFinder, "list_jobs", lambda *_: runs)
    monkeypatch.setattr(SearchNotes, "list_open", lambda _: [SearchNote("j-222222", "", "f", 100, 1, hits=3)])
    with Catalog(tmp_path) as listing:
        entries = listing.list_jobs().entries
    hits = re.findall(r"(?m)^(\S+) .* % +(\S+)", "\n".join(tables.entries_lines(entries, None)))
    assert sorted(hits) == [("j-222222", "3"), (foreign.line.job, "7")]


def test_the_note_of_a_killed_search_is_deleted(tmp_path):
    notes = SearchNotes(tmp_path)
    notes.write(SearchNote("j-222222", "", "sha256", 1, 0))
    assert not notes.list_open() and not list((tmp_path / "searches").iterdir())


@pytest.mark.parametrize("name", ["sweeps", "v1.2", "zwölf Uhr", "train"])
def test_a_name_works_as_job(call, tmp_path, monkeypatch, name):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "train").write_text("#!/bin/sh")
    record_run(tmp_path, name=name, warnings=("disk \x1b[31mslow",))
    record_run(tmp_path, "r-333333")
    shown = call("status", name).stdout
    assert f"name    {name}\n" in shown and "warning disk \\x1b[31mslow\n" in shown
    fields = json.loads(call("status", name, "--json").stdout)
    assert (fields["job"], fields["name"], fields["warnings"]) == ("r-222222", name, ["disk \x1b[31mslow"])
    assert call("forget", name).stdout == "r-222222 is forgotten\n"


def test_the_table_keeps_room_for_names(tracked, search, tmp_path):
    record_run(tmp_path, "r-333333", "convert {} -resize 50% {.}.png", submitter="a-workstation-in-the-lab")
    with Catalog(tmp_path) as jobs:
        entries = jobs.list_jobs().entries
    head, *rows = tables.entries_lines(entries, 80)
    assert head.split() == ["JOB", "STATUS", "DONE", "HITS", "SUBMITTED", "NAME"] and head.index("NAME") <= 60
    assert rows[0].startswith(search) and rows[1].startswith("r-333333")
    runs = [entry for entry in entries if entry.summary]
    assert tables.entries_lines(runs, None)[0].split() == [
        "JOB",
        "STATUS",
        "DONE",
        "MACHINE",
        "SUBMITTED",
        "NAME",
    ]


def test_a_command_closes_its_connection_with_the_trackers(call, tracked, search, monkeypatch):
    monkeypatch.setattr(type(tracked), "__exit__", close := Mock(return_value=None))
    assert search in call("jobs").stdout
    close.assert_called_once()


def test_only_a_failure_that_was_run_again_is_superseded():
    retried, succeeded, failed, failed_meanwhile = (
        Attempt(position, "a", "returned", True, cause, position=position)
        for position, cause in enumerate(["exit code 1", "", "exit code 1", "exit code 1"], 1)
    )
    journal = {"all": [retried, succeeded, failed, failed_meanwhile], "failed": [failed]}
    view = Mock(read_attempts=lambda after, only: journal[only][after:])
    view.read_summary().attempts = 3
    listed = handles.RunHandle("r-222222", view).list_attempts(False, False, print, print)
    assert [attempt for attempt, is_superseded in listed if is_superseded] == [retried]
