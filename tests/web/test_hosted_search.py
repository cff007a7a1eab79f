"""A search that the dashboard coordinates itself."""

import json
import signal

import pytest
from msgspec.structs import replace

from tests.support.waiting import wait_until
from tests.support.web import WebServer
from zlb.core.limits import SECOND
from zlb.membership.grid_target import GridTarget
from zlb.protocols.tracker.commands import Status
from zlb.protocols.tracker.job_state import State, decide_state
from zlb.search.direct_search import DirectSearch
from zlb.web.searches import HostedSearch, SearchForm


def test_it_is_running_however_old_it_is(tmp_path):
    request = SearchForm(range=":2**48", difficulty=80).to_request(GridTarget(tmp_path, 1))
    search = HostedSearch(DirectSearch(request))
    try:
        wait_until(lambda: search.line.done)
        assert decide_state(replace(search.line, elapsed_ns=3600 * SECOND)).state is State.RUNNING
    finally:
        search.steer(Status.CANCELLED)
        search.close()


@pytest.mark.slow
def test_commands_show_the_state_that_the_page_shows(spawn, peer, zlb, tmp_path, monkeypatch):
    endpoint = peer("--max-cpu", "5%").endpoint
    monkeypatch.setenv("ZLB_PEERS", endpoint)
    state = "--state-dir", str(tmp_path)
    server = WebServer(spawn, "--peer", endpoint, *state)
    job = server.submit(range="1T:9T", difficulty=200, name="  ")
    assert server.wait_for("jobs", lambda row: row["done"] != "0", job=job)["name"] == ""

    def read_status():
        answer = zlb("status", job, "--json", *state)
        return answer.code == 0 and json.loads(answer.out)["status"]

    for action, status in ("pause", "paused"), ("resume", "running"), ("cancel", "cancelled"):
        server.call(f"/api/jobs/{job}/{action}", {})
        wait_until(lambda status=status: read_status() == status)
        listed = zlb("jobs", *state)
        assert status in listed.out and "no peer answers" not in listed.err
    assert server.process.end(signal.SIGTERM) == 0
    assert not list((tmp_path / "searches").iterdir())
