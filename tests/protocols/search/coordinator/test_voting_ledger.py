"""Results that nobody can verify count once enough workers agree."""

import pytest

from zlb.core.ids import NodeId
from zlb.core.interval_set import IntervalSet
from zlb.core.work import Hit, Oracle, count_fitting, count_room
from zlb.protocols.search.coordinator.voting_ledger import VotingLedger
from zlb.protocols.search.verification.samples import verify_hits

A, B, C, D = map(NodeId, "abcd")


def report(ledger: VotingLedger, worker: NodeId, results: str, start: int = 0):
    lease = ledger.lease(worker, len(results), 0)
    assert lease is not None and lease.span == (start, start + len(results))
    hits = [Hit(n, result.encode()) for n, result in enumerate(results, start)]
    ledger.add_votes(worker, hits)
    update = ledger.report(lease, [lease.span], [hit.n for hit in hits])
    ledger.end(lease, silent=False)
    ledger.check()
    return update


def test_a_result_counts_once_two_workers_agree_and_whoever_differs_is_named() -> None:
    ledger = VotingLedger([(0, 4)], (), 2)
    assert report(ledger, A, "wxyz").done == []
    update = report(ledger, B, "wQyz")
    assert (update.done, update.hits, update.withheld) == ([(0, 1), (2, 3), (3, 4)], [0, 2, 3], [])
    assert "call 1" in ledger.explain_wait([A, B])
    assert ledger.lease(A, 9, 0) is None
    update = report(ledger, C, "x", start=1)
    assert (update.done, update.hits, update.withheld) == ([(1, 2)], [1], [(B, 1)])
    assert ledger.is_complete


def test_the_votes_of_a_banned_worker_do_not_count() -> None:
    ledger = VotingLedger([(0, 1)], (), 2)
    report(ledger, A, "x")
    ledger.reject(A)
    assert report(ledger, B, "x").done == []
    assert "2 peers" in ledger.explain_wait([B])
    assert report(ledger, C, "x").done == [(0, 1)]


def test_every_call_that_is_done_has_one_result() -> None:
    oracle, done = Oracle(lambda n: None, None, by_vote=True), IntervalSet([(2, 4)])
    both = [Hit(3, b"b"), Hit(2, b"a")]
    assert verify_hits(oracle, done, both) == both[::-1]
    for wrong in (both[:1], [*both, Hit(4, b"c")], [both[0], Hit(3, b"c")]):
        assert verify_hits(oracle, done, wrong) is None


@pytest.mark.parametrize(("size", "room"), [(0, 1), (64, 1), (65, 2), (16_384, 216)])
def test_large_results_take_the_room_of_several_hits(size: int, room: int) -> None:
    assert count_room(bytes(size)) == room
    assert count_fitting([(n, bytes(size)) for n in range(5)], 3 * room) == 3
