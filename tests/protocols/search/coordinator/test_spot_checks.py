"""A block of a reported lease is searched again by another worker: whose report was wrong?"""

import random
from collections.abc import Sequence

from zlb.core.config import Method
from zlb.core.ids import LeaseId, NodeId, Span
from zlb.protocols.search.coordinator.ledger import Lease
from zlb.protocols.search.coordinator.spot_checks import BLOCKS, WAITING_MAX, SpotCheckResult, SpotChecks
from zlb.protocols.search.verification.samples import SampleChecker

A, B, C = NodeId("a"), NodeId("b"), NodeId("c")
SPAN = (1000, 1000 + BLOCKS * 40)
PASSED = SpotCheckResult(A, None, "")


def word(n: int) -> int:
    return n * 2654435761 % 2**32 >> 7


class Bench:
    """Spot checks of one job, with a lease of `A` that has ended and of which a block was drawn."""

    def __init__(
        self,
        hits: Sequence[int] = (),
        reported: Sequence[int] | None = None,
        done: Span = SPAN,
        probability: float = 1.0,
        seed: int = 3,
    ) -> None:
        rng = random.Random(seed)
        self.sample_checker = SampleChecker(word, Method.SPOT, rng)
        self.spot_checks = SpotChecks(self.sample_checker, rng)
        self.lease = Lease(LeaseId(1), A, SPAN, 0, self.sample_checker.draw_request([SPAN], 0.0))
        dense = self.lease.sample_request.dense
        assert dense is not None
        self.dense = dense
        self.next_id = 1
        samples = self.find_samples(done) if reported is None else reported
        self.spot_checks.add_report(self.lease, [done], samples, hits)
        self.drawn = self.spot_checks.end_lease(self.lease, probability)

    def find_samples(self, span: Span) -> list[int]:
        return [n for n in range(*span) if self.sample_checker.is_sample(self.dense, n)]

    def assign(self, worker: NodeId = B, count_max: int = 2**64) -> Lease:
        """Lease the block to `worker`."""
        taken = self.spot_checks.take(worker, count_max)
        assert taken is not None
        number, span, request = taken
        assert request.patterns == (self.dense,) and not request.planted
        self.next_id += 1
        lease = Lease(LeaseId(self.next_id), worker, span, 0, request, recheck=True)
        self.spot_checks.assign(number, lease)
        return lease

    def report(
        self,
        again: Lease,
        samples: Sequence[int] | None = None,
        hits: Sequence[int] = (),
        ended: bool = True,
        done: Span | None = None,
    ) -> SpotCheckResult | None:
        """Report a lease of a block: all of it, and truly, unless told otherwise."""
        low, high = again.span if done is None else done
        if low < high:
            again.unreported.remove(low, high)
        found = self.find_samples(again.span) if samples is None else samples
        return self.spot_checks.on_report_again(again, [n for n in found if low <= n < high], hits, ended)


def test_an_honest_worker_passes_when_another_finds_the_same() -> None:
    bench = Bench()
    assert bench.report(bench.assign()) == PASSED and len(bench.spot_checks) == 0


def test_any_integer_may_be_drawn_and_a_block_is_a_64th_of_a_lease() -> None:
    drawn: set[int] = set()
    for seed in range(500):
        taken = Bench(reported=[], seed=seed).spot_checks.take(B)
        assert taken is not None and taken[1][1] - taken[1][0] == 40
        drawn.add(taken[1][0])
    assert drawn == set(range(SPAN[0], SPAN[1], 40))


def test_of_a_lease_that_was_searched_in_part_a_block_of_that_part_is_drawn_and_earns_no_trust() -> None:
    for seed in range(50):
        bench = Bench(done=(2000, 2100), seed=seed)
        again = bench.assign()
        assert 2000 <= again.span[0] < again.span[1] <= 2100 and again.size <= 2
        assert bench.report(again) == PASSED._replace(earns_trust=False)


def test_nothing_is_drawn_of_a_lease_that_is_trusted_or_was_not_reported() -> None:
    bench = Bench(probability=0.0)
    assert not bench.drawn and len(bench.spot_checks) == 0
    assert not bench.spot_checks.end_lease(bench.lease, 1.0), "it is drawn for once"


def test_only_other_workers_get_the_block_and_only_one_of_them() -> None:
    bench = Bench()
    assert bench.spot_checks.take(A) is None and bench.spot_checks.count_open(A) == 0
    assert bench.spot_checks.count_open(B) == 40
    bench.assign(B)
    assert bench.spot_checks.take(C) is None and bench.spot_checks.count_open(C) == 0


def test_no_more_blocks_wait_than_there_is_room_for() -> None:
    bench = Bench()
    for number in range(2, WAITING_MAX + 9):
        lease = Lease(LeaseId(1000 + number), A, SPAN, 0, bench.lease.sample_request)
        bench.spot_checks.add_report(lease, [SPAN], [], [])
        assert bench.spot_checks.end_lease(lease, 1.0), "and it earns no trust unchecked"
    assert len(bench.spot_checks) == WAITING_MAX


def test_a_block_whose_second_worker_fell_silent_is_searched_by_another_and_that_one_alone_is_compared() -> (
    None
):
    bench = Bench()
    first = bench.assign(B)
    low, high = first.span
    assert bench.report(first, samples=[], ended=False, done=(low, low + 20)) is None
    bench.spot_checks.on_lease_lost(first)
    assert bench.spot_checks.take(A) is None
    second = bench.assign(C)
    assert bench.report(first, done=(low + 20, high)) is None, "it comes late, and counts for nothing"
    assert bench.report(second) == PASSED


def test_a_block_that_was_given_back_untouched_is_searched_by_another() -> None:
    bench = Bench()
    fake = next(n for n in range(*SPAN) if not bench.sample_checker.is_sample(bench.dense, n))
    first = bench.assign(B)
    assert bench.spot_checks.on_report_again(first, [fake], [fake], ended=True) is None
    assert bench.report(bench.assign(C)) == PASSED


def test_a_block_in_several_reports_is_compared_when_all_of_it_is_there() -> None:
    bench = Bench()
    again = bench.assign()
    low, high = again.span
    assert bench.report(again, ended=False, done=(low + 17, high)) is None
    assert bench.report(again, ended=False, done=(low, low + 17)) == PASSED


def test_of_a_block_that_was_searched_in_part_that_part_is_compared() -> None:
    bench = Bench()
    again = bench.assign()
    assert bench.report(again, done=(again.span[0], again.span[0] + 10)) == PASSED


def test_the_worker_that_skipped_a_sample_is_accused() -> None:
    bench = Bench(reported=[])
    again = bench.assign()
    first, *_, last = bench.find_samples(again.span)
    assert bench.report(again) == SpotCheckResult(A, A, f"skipped the sample {first}")
    bench = Bench()
    again = bench.assign()
    samples = bench.find_samples(again.span)[:-1]
    assert bench.report(again, samples=samples) == SpotCheckResult(A, B, f"skipped the sample {last}")


def test_the_worker_that_made_up_a_sample_is_accused() -> None:
    bench = Bench(reported=range(*SPAN))
    result = bench.report(bench.assign())
    assert result is not None and result.accused == A and result.why.startswith("made up the sample")
    bench = Bench()
    again = bench.assign()
    result = bench.report(again, samples=range(*again.span))
    assert result is not None and result.accused == B and result.why.startswith("made up the sample")


def test_the_worker_that_did_not_report_a_hit_is_accused() -> None:
    bench = Bench()
    again = bench.assign()
    n = again.span[0] + 5
    assert bench.report(again, hits=[n]) == SpotCheckResult(A, A, f"did not report the hit {n}")
    bench = Bench(hits=[n])
    assert bench.report(bench.assign()) == SpotCheckResult(A, B, f"did not report the hit {n}")
    bench = Bench(hits=[n])
    assert bench.report(bench.assign(), hits=[n]) == PASSED


def test_a_slow_worker_checks_a_part_of_the_block_which_earns_no_trust() -> None:
    bench = Bench()
    again = bench.assign(count_max=10)
    assert again.size == 10
    assert bench.report(again) == PASSED._replace(earns_trust=False)
