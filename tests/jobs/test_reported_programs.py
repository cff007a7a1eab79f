"""Orders for a map that only its program reports."""

from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tests.support.programs import make_status
from zlb.api.catalog.handles import describe_run
from zlb.calls.client.tally import CallTally
from zlb.core.call_progress import ProgramProgress
from zlb.core.errors import ZlbError
from zlb.jobs.dismissals import add_dismissal
from zlb.jobs.folder import JobFolder
from zlb.jobs.recorder import describe_new_job
from zlb.jobs.views.lookup import JobFinder
from zlb.wire.job_messages import JobReply, OrderProgram


def make_finder(tmp_path, status, peer="p-1"):
    finder, reply = JobFinder(tmp_path), JobReply(1, programs=(status,))
    finder.peers = Mock(
        me="desk.dddd.u-1", **{"ask.return_value": reply, "ask_each.return_value": {peer: reply}}
    )
    return finder


def find_run(tmp_path, status):
    finder = make_finder(tmp_path, status)
    (run,) = finder.list_jobs()
    return finder.find(run.summary.job), finder.peers


@pytest.mark.parametrize(
    ("status", "action", "why"),
    [
        (make_status(), "cancel", "interrupt a.py on g-1"),
        (make_status(job="r-222222"), "forget", "Run zlb forget r-222222 on that machine"),
        (make_status(job="r-222222", state="complete"), "pause", "already ended, as failed"),
        (make_status(link="ended", job="r-222222"), "cancel", "ended early"),
    ],
    ids=range(4),
)
def test_an_order_that_cannot_be_passed_on_is_explained(tmp_path, status, action, why):
    with pytest.raises(ZlbError, match=why):
        find_run(tmp_path, status)[0].control(action)


@pytest.mark.parametrize(
    ("script", "reported", "kind"),
    [("zlb", "map", "map"), ("zlb.exe", "commands", "commands")],
)
def test_the_kind_is_the_one_that_the_program_reports(tmp_path, script, reported, kind):
    tally = CallTally("f", 1)
    tally.resume(describe_new_job(reported, "f").progress)
    status = replace(make_status(), report=ProgramProgress(1, script, (tally.read(),)))
    assert find_run(tmp_path, status)[0].read_summary().kind == kind


def test_a_paused_program_is_resumed_through_its_peer(tmp_path):
    run, peers = find_run(tmp_path, make_status(job="r-222222", is_paused=True))
    assert run.read_summary().state == "paused"
    run.control("resume")
    peers.ask.assert_called_with("p-1", OrderProgram("r-222222", "resume"))


def report_runner(link, runner="lab.aaaa.g-1"):
    return make_status(runner, link, job="r-222222", is_detached=True)


@pytest.mark.parametrize("link", ["silent", "ended"])
def test_a_detached_job_has_no_answer_when_its_keeper_is_down(tmp_path, link):
    summary = find_run(tmp_path, report_runner(link))[0].read_summary()
    assert summary.is_open and "keeper does not answer" in summary.detail
    assert describe_run(summary, None).state.word == "no answer"


@pytest.mark.parametrize(
    ("runner", "peer"), [("lab.aaaa.g-1", "lab.aaaa.p-1"), ("desk.dddd.g-1", "p-1"), ("g-1", "p-1")]
)
def test_a_killed_runners_report_is_no_job_once_its_machine_has_forgotten_it(tmp_path, runner, peer):
    assert not make_finder(tmp_path, report_runner("ended", runner), peer).list_jobs()
    assert make_finder(tmp_path, report_runner("linked", runner), peer).list_jobs()


@pytest.mark.parametrize(("link", "count"), [("ended", 0), ("linked", 1)])
def test_a_job_that_was_forgotten_here_stays_so_while_its_keeper_is_down(tmp_path, link, count):
    add_dismissal(JobFolder.locate(tmp_path, "r-222222"), "aaaa")
    assert len(make_finder(tmp_path, report_runner(link)).list_jobs()) == count


@pytest.mark.parametrize("has_links", [False, True])
def test_a_peer_outside_a_grid_answers_although_it_is_not_asked(tmp_path, has_links):
    finder = JobFinder(tmp_path)
    answers = {"discover.return_value": [], "ask_each.return_value": {}, "has_links.return_value": has_links}
    finder.peers = Mock(me="u-1", **answers)
    assert not finder.list_jobs() and finder.has_answers is has_links
