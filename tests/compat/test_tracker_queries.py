"""Programs written for 0.1.0 pass the type of the answer with each query."""

import pytest

from zlb.protocols.tracker.queries import JobLine, ListJobs
from zlb.tracker.tracker_client import Trackers


@pytest.mark.slow
def test_a_query_takes_an_explicit_answer_type(start_node, tmp_path):
    tracker = start_node("tracker", "--data", str(tmp_path / "data"), "--bootstrap")
    with Trackers((tracker.endpoint,)) as trackers:
        assert trackers.ask(ListJobs()) == []
        assert trackers.ask(ListJobs(), tuple[JobLine, ...]) == ()
