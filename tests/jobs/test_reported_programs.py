"""Orders for a map that only its program reports."""

from unittest.mock import Mock

import pytest

from tests.support.programs import make_status
from zlb.core.errors import ZlbError
from zlb.jobs.views.lookup import RunFinder
from zlb.wire.job_messages import JobReply, OrderProgram


def find_run(tmp_path, status):
    finder, reply = RunFinder(tmp_path), JobReply(1, programs=(status,))
    finder.peers = Mock(**{"ask.return_value": reply, "ask_each.return_value": {"p-1": reply}})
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


def test_a_paused_program_is_resumed_through_its_peer(tmp_path):
    run, peers = find_run(tmp_path, make_status(job="r-222222", is_paused=True))
    assert run.read_summary().state == "paused"
    run.control("resume")
    peers.ask.assert_called_with("p-1", OrderProgram("r-222222", "resume"))


def test_a_detached_job_has_not_failed_when_its_keeper_is_down(tmp_path):
    summary = find_run(tmp_path, make_status(link="ended", job="r-222222", is_detached=True))[
        0
    ].read_summary()
    assert summary.is_open and "keeper does not answer" in summary.detail
