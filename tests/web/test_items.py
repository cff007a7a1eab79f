"""Pages of a job's items, and how the dashboard merges a job's record with its program's report."""

from contextlib import closing
from unittest.mock import Mock

import pytest
from msgspec.structs import replace
from prometheus_client import generate_latest

from tests.support.checked_job import Bench
from tests.support.programs import RUNNING, TRACEBACK, list_jobs, make_status, observe
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.job_phase import Running, Waiting
from zlb.core.job_summary import Attempt, FailureGroup, JobSummary, PageQuery, RunningItem
from zlb.core.load import Load
from zlb.jobs.views.local_run import CheckpointRunView
from zlb.maps.checkpoint import journal_tables
from zlb.maps.checkpoint.journal_tables import JournalWriter, NewAttempt, open_journal_file
from zlb.membership.added_hosts import AddedHost
from zlb.nodes.dashboard import ReportedJob
from zlb.nodes.observer import PeerWatched
from zlb.protocols.search.coordinator.job_status import describe_job
from zlb.protocols.tracker.commands import Status
from zlb.protocols.tracker.queries import CreditLine
from zlb.web import items
from zlb.web.grid_link import TrackerPoll
from zlb.web.items import PAGE_ITEMS, ItemsForm, read_items
from zlb.web.live_feed import LiveFeed
from zlb.web.metrics import SnapshotCollector
from zlb.web.snapshot import SnapshotBuilder
from zlb.wire.capabilities import CURRENT, UNANNOUNCED

JOB = "r-222222"
COUNT = 1000
SUMMARY = JobSummary(
    JOB,
    "map",
    replace(RUNNING, job=JOB, last_error="secret"),
    keeper="desk",
    running=(RunningItem(1000, "secret-A", 0), RunningItem(1001, "secret-b", 0)),
    failures=(FailureGroup("KeyError", 1, "secret", ""),),
    attempts=COUNT,
)


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    path = tmp_path_factory.mktemp("journal") / "journal.db"
    attempts = [
        Attempt(
            n,
            f"item {n}",
            "raised",
            True,
            "Bad" * (n % 10 == 3),
            output="Disk 100% full" * (n in (0, 99, 100, 999)),
        )
        for n in range(COUNT)
    ]
    with closing(open_journal_file(path)) as db:
        writer = JournalWriter(JOB)
        writer.add(db, [NewAttempt(attempt, b"", None) for attempt in attempts])
        writer.save_summary(db, SUMMARY)
        db.commit()
    return CheckpointRunView(path, path.parent)


@pytest.mark.slow
@pytest.mark.parametrize("search_s", [0, 60])
@pytest.mark.parametrize(
    ("show", "text", "numbers"),
    [
        ("all", "", range(COUNT)),
        ("failed", "", range(3, COUNT, 10)),
        ("all", "disk", [0, 99, 100, 999]),
        ("all", "%", [0, 99, 100, 999]),
        ("all", "item 9", [9, *range(90, 100), *range(900, 1000)]),
        ("failed", "item 99", [993]),
        ("all", "item 100", [100]),
        ("all", "' OR 1", []),
        ("running", "T-a", [1000]),
    ],
)
def test_pages_have_each_matching_item_once(run, monkeypatch, search_s, show, text, numbers):
    for module in (items, journal_tables):
        monkeypatch.setattr(module, "JOURNAL_SEARCH_SPAN", 100)
    monkeypatch.setattr(items, "SEARCH_S", search_s)
    found, after = [], 0
    while after is not None:
        page = read_items(ItemsForm(show, text, after), run)
        assert len(page["items"]) <= PAGE_ITEMS
        found, after = found + page["items"], page["next"]
    assert [item["number"] for item in found] == list(numbers)
    assert all((item["status"] == "failed") == (item["number"] % 10 == 3) for item in found)


@pytest.mark.parametrize("text", ["", "disk"])
def test_a_position_that_sqlite_cannot_hold_is_past_the_end(run, text):
    assert run.read_attempts(2**64 - 1, "all", PageQuery(text=text)) == []


def test_one_request_searches_only_a_part_of_the_journal(run, monkeypatch):
    monkeypatch.setattr(journal_tables, "JOURNAL_SEARCH_SPAN", 100)
    assert [attempt.number for attempt in run.read_attempts(0, "all", PageQuery(text="disk"))] == [0, 99]


@pytest.mark.parametrize("show", ["all", "failed", "running"])
def test_a_keepers_refusal_is_not_shown_as_an_empty_page(run, monkeypatch, show):
    monkeypatch.setattr(run, "read_attempts", Mock(side_effect=ZlbError("not yours", ExitCode.FAILED)))
    with pytest.raises(ZlbError, match="not yours"):
        read_items(ItemsForm(show), run)


def build(summaries, *statuses):
    builder = SnapshotBuilder()
    builder.update(observe([], programs=list_jobs(*statuses)), TrackerPoll(), {}, summaries)
    return builder.latest


def test_a_command_shows_no_frames_and_an_uncollected_job_stays_on_the_page():
    ended = [replace(SUMMARY, job=job, kind="commands", state="failed") for job in (JOB, *"abcdefgh")]
    seen = observe([], programs=list_jobs(make_status(job=JOB, last_error=TRACEBACK)))
    builder, feed = SnapshotBuilder(), LiveFeed()
    builder.update(seen, TrackerPoll(), {}, ended, {JOB})
    feed.update(builder.latest, {})
    (row,) = [job for job in feed.view["jobs"] if job["uncollected"]]
    assert row["calls"]["traceback"] and "File" not in row["calls"]["traceback"]


def test_an_added_host_that_is_down_counts_as_a_dead_peer():
    builder = SnapshotBuilder()
    builder.update(
        observe([]), TrackerPoll(), {}, [], down=[AddedHost("me@box", "box", "lab1", bytes(32), 0, ())]
    )
    (row,) = builder.latest.peers
    assert (row["title"], row["state"], row["idle_reason"]) == ("lab1", "dead", "host is down")


@pytest.mark.parametrize(("submitted_wall_ns", "is_news"), [(1, False), (1 << 62, True)])
def test_a_failure_from_before_the_dashboard_is_no_activity(submitted_wall_ns, is_news):
    summary = replace(SUMMARY, progress=replace(SUMMARY.progress, began_wall_ns=submitted_wall_ns))
    assert bool(build([summary]).events) == is_news


def test_viewers_get_no_items_and_old_failures_are_no_news():
    old = replace(SUMMARY, state="failed", progress=replace(SUMMARY.progress, began_wall_ns=1))
    snapshot, feed = build([old]), LiveFeed()
    feed.update(snapshot, {})
    assert snapshot.jobs[0]["keeper"] == "desk" and not snapshot.events
    assert b"secret" not in feed.encode_since({})


@pytest.mark.parametrize(("state", "done"), [("running", "70"), ("paused", "40"), ("cancelled", "40")])
def test_a_job_is_one_row_with_the_state_of_its_record_and_the_latest_report(state, done):
    latest = make_status("g-2", job=JOB, done=70, last_error=TRACEBACK)
    (row,) = build(
        [replace(SUMMARY, state=state, kind="map")], latest, make_status("g-1", "ended", job=JOB)
    ).jobs
    assert (row["status"], row["done"], row["coordinator"], row["managed"]) == (state, done, "g-2", True)
    assert row["calls"]["traceback"] == TRACEBACK


@pytest.mark.parametrize(
    ("software", "python"), [(CURRENT, CURRENT.python), (UNANNOUNCED, None), (None, None)]
)
def test_a_peer_is_shown_with_its_python_if_it_announces_one(software, python):
    builder = SnapshotBuilder()
    builder.update(
        observe([PeerWatched("p-1", "", Load(0, 0, 0, 0), software=software)]), TrackerPoll(), {}, []
    )
    assert [row["python"] for row in builder.latest.peers] == [python]


@pytest.mark.parametrize(("coordinator", "why"), [("p-1", "no peer is connected"), ("", "for a coordinator")])
def test_a_search_at_the_trackers_shows_why_it_waits(coordinator, why):
    bench = Bench(nodes=[])
    bench.pass_time(6)
    report = ReportedJob(describe_job(bench.core, bench.now), 0, coordinator)
    seen = observe([], jobs={"j": report} if coordinator else {})
    builder = SnapshotBuilder()
    builder.update(seen, TrackerPoll(jobs=[replace(report.to_line(0), detail="")]), {}, [])
    (row,) = builder.latest.jobs
    assert why in row["detail"] and (row["status"], row["state"]) == ("running", "waiting")


@pytest.mark.parametrize(
    ("phase", "coordinator", "state", "why"),
    [
        (None, "", "stopped", "keeper does not answer"),
        (Waiting("machine", "a quorum"), "", "waiting", "a quorum"),
        (Running(), "", "stopped", "runner on the keeper hangs"),
        (Running(), "runner", "running", ""),
    ],
)
def test_a_detached_kernel_file_is_one_row_with_its_keepers_reason(phase, coordinator, state, why):
    bench = Bench(nodes=[])
    bench.pass_time(6)
    line = ReportedJob(describe_job(bench.core, bench.now), 0, "").to_line(0)
    line = replace(line, job="j-222222", kernel="sent:puzzle", detail="", coordinator=coordinator)
    folder = replace(SUMMARY, progress=replace(SUMMARY.progress, search=line.job, is_detached=True))
    seen = observe([], programs=list_jobs(make_status(job=JOB, search=line.job, is_detached=True)))
    builder = SnapshotBuilder()
    builder.update(seen, TrackerPoll(jobs=[line]), {}, [folder.in_phase(phase)] if phase else [])
    (row,) = builder.latest.jobs
    assert row["job"] == line.job and why in row["detail"] and bool(why) == bool(row["detail"])
    metrics = generate_latest(SnapshotCollector(builder.latest)).decode()
    assert (row["state"], row["label"]) == (state, state) and f'by_state{{state="{state}"}} 1' in metrics
    assert ('zlb_jobs{status="stopped"} 1' in metrics) == (state == "stopped")


def test_a_sent_kernel_counts_integers_and_hits_instead_of_calls():
    snapshot = build([], make_status(search="j-222222", hits=7), make_status("g-2", per_s=5.0))
    assert (snapshot.throughput, snapshot.call_throughput) == ([2.0], [5.0])
    assert [(job.get("search"), job["hits"]) for job in snapshot.jobs] == [("j-222222", "7"), (None, "0")]


def test_a_forgotten_run_leaves_although_peers_still_report_it():
    seen = observe([], programs=list_jobs(make_status("g-1", "ended", job=JOB)))
    builder = SnapshotBuilder()
    for summaries in [], [replace(SUMMARY, state="failed")]:
        builder.update(seen, TrackerPoll(), {}, summaries)
        assert len(builder.latest.jobs) == 1
    builder.update(seen, TrackerPoll(), {}, [])
    assert not builder.latest.jobs


def test_a_detached_run_that_was_forgotten_before_the_start_is_not_listed():
    assert not build([], make_status(job=JOB, is_detached=True, state="complete")).jobs


@pytest.mark.parametrize(("name", "title"), [("nightly", "nightly"), ("", JOB)])
def test_activity_has_a_runs_name_and_the_cause_of_its_failure(name, title):
    progress = replace(SUMMARY.progress, began_wall_ns=1 << 62)
    (event,) = build([replace(SUMMARY, kind="commands", state="failed", name=name, progress=progress)]).events
    assert event["text"] == f"{title}: first failure: KeyError"


def test_a_visitor_has_one_row_of_credit():
    lines = [CreditLine("browser-a.fingerprint.1", 2), CreditLine("p-1", 3), CreditLine("browser-a.1", 2)]
    builder = SnapshotBuilder()
    builder.update(observe([]), TrackerPoll(Mock(members=()), credit=lines), {}, [])
    assert [(row["name"], row["integers"]) for row in builder.latest.credit] == [
        ("browser-a", "4"),
        ("p-1", "3"),
    ]


@pytest.mark.parametrize(("error", "label"), [("", "running"), ("no tracker answers", "no answer")])
def test_a_reopened_search_does_not_show_its_earlier_end(error, label):
    bench = Bench(nodes=[])
    status = replace(describe_job(bench.core, bench.now), status="cancelled", detail="interrupted")
    report = ReportedJob(status, 0, "p-1")
    line = replace(report.to_line(0), status=Status.RUNNING, detail="")
    builder = SnapshotBuilder()
    builder.update(observe([], jobs={line.job: report}), TrackerPoll(jobs=[line], error=error), {}, [])
    (row,) = builder.latest.jobs
    assert (row["label"], row["detail"], row["resumable"]) == (label, error, True)


def test_a_forgotten_search_leaves_although_its_coordinator_has_reported_it():
    report = ReportedJob(describe_job(Bench(nodes=[]).core, 0), 0, "p-1")
    state = Mock(members=())
    builder = SnapshotBuilder()
    builder.update(observe([], jobs={"j": report}), TrackerPoll(state, jobs=[report.to_line(0)]), {}, [])
    builder.update(observe([], jobs={"j": report}), TrackerPoll(), {}, [])
    assert len(builder.latest.jobs) == 1, "without trackers, its coordinator speaks for it"
    for seen in observe([], jobs={"j": report}), observe([]):
        builder.update(seen, TrackerPoll(state), {}, [])
        assert not builder.latest.jobs
