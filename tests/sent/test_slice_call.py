"""What the call of a slice tells the scheduler."""

from unittest.mock import MagicMock, Mock

import pytest

from zlb.calls.client.lifecycle import CallSpec
from zlb.calls.client.options import DEFAULT_OPTIONS
from zlb.core.grid_errors import WorkerLost
from zlb.core.work import SearchRange
from zlb.sent.slice_call import SliceCall, SliceTerms, WorkerKilled
from zlb.sent.slice_machines import SliceMachines
from zlb.wire.call_batches import PEER_LEFT, Died


def test_a_batch_has_the_backlog_of_its_search_and_avoids_the_machines_of_both() -> None:
    """Without a backlog each slice looks like the last, and a peer that was slow once is passed over."""
    machines = SliceMachines()
    machines.avoid("cheat")
    spec = CallSpec("mine", Mock(), Mock(), DEFAULT_OPTIONS, None)
    terms = SliceTerms(0, 500, frozenset({"failed"}), follows_failure=True)
    queue = MagicMock()
    batch = SliceCall(queue, spec, SearchRange("mine", b"", 0, 10, 1), terms, machines, Mock()).take()
    assert (batch.backlog, batch.eligibility.avoided) == (500, {"cheat", "failed"})


def test_time_in_a_queue_or_on_another_peer_does_not_count_against_a_peer(monkeypatch) -> None:
    clock = Mock()
    monkeypatch.setattr("zlb.sent.slice_call.time", clock)
    spec = CallSpec("mine", Mock(), Mock(), DEFAULT_OPTIONS, None)
    terms = SliceTerms(0, 0, frozenset(), follows_failure=False)
    call = SliceCall(MagicMock(), spec, SearchRange("mine", b"", 0, 10, 1), terms, SliceMachines(), Mock())
    batch = call.take()
    starts = []
    for clock.monotonic.return_value, batch.where in enumerate(["", "", "a", "a", "b"]):
        starts.append(call.find_start())
    assert starts[2:] == [2, 2, 4]


@pytest.mark.parametrize(
    ("how", "is_killed"),
    [
        ("SIGKILL", True),
        ("SIGTERM", True),
        (f"{PEER_LEFT} (silent)", True),
        ("SIGSEGV", False),
        ("exit code 1", False),
    ],
)
def test_only_a_death_from_outside_is_no_fault_of_the_kernel(how, is_killed) -> None:
    spec = CallSpec("mine", MagicMock(), MagicMock(), DEFAULT_OPTIONS._replace(retries=0), None)
    terms = SliceTerms(0, 0, frozenset(), follows_failure=False)
    ends = []
    call = SliceCall(
        MagicMock(), spec, SearchRange("mine", b"", 0, 10, 1), terms, SliceMachines(), ends.append
    )
    call.take().end(Died(how))
    assert type(ends[0].result) is (WorkerKilled if is_killed else WorkerLost)
