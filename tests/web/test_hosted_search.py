"""A search that the dashboard coordinates itself."""

from msgspec.structs import replace

from tests.support.waiting import wait_until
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
        search.thread.join()
