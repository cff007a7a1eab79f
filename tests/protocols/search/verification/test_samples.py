"""The sample_checker: no honest worker is ever accused, and each way to skip or to make up samples is found out."""

import itertools
import random
from functools import cache
from hashlib import sha256

import pytest

from zlb.core.config import Method
from zlb.core.ids import Span
from zlb.core.interval_set import IntervalSet
from zlb.core.limits import PATTERNS_MAX, SAMPLES_PER_PART_MAX
from zlb.core.work import Pattern
from zlb.protocols.search.verification.samples import (
    DENSE_BITS,
    DENSE_COUNT_MIN,
    DENSE_SAMPLES,
    DOUBT_MAX,
    NO_SAMPLES,
    SHARES,
    CountTest,
    SampleChecker,
    SampleRequest,
    sample_probability,
)

SEEDS = range(20)


@cache
def word(n: int) -> int:
    return int.from_bytes(sha256(b"%d" % n).digest()[:4], "big")


def sample_checker(seed: int = 1, method: Method = Method.SHARES) -> SampleChecker:
    return SampleChecker(word, method, random.Random(seed))


def samples(judge: SampleChecker, patterns: tuple[Pattern, ...], spans: list[Span]) -> list[list[int]]:
    """What an honest worker reports."""
    return [
        [n for start, stop in spans for n in range(start, stop) if judge.is_sample(pattern, n)]
        for pattern in patterns
    ]


def cut(span: Span, rng: random.Random) -> list[Span]:
    """A lease in pieces as they may be reported, in any order."""
    edges = sorted({*span, *(rng.randint(*span) for _ in range(rng.randrange(5)))})
    pieces = list(itertools.pairwise(edges))
    rng.shuffle(pieces)
    return pieces


@pytest.mark.slow
@pytest.mark.parametrize("method", [Method.SHARES, Method.SPOT, Method.QUORUM])
@pytest.mark.parametrize(
    ("size", "rate"), [(1, 0.0), (16, 0.0), (16, 1e3), (1000, 0.0), (1000, 1e5), (5000, 1e3)]
)
def test_an_honest_worker_is_never_accused(method: Method, size: int, rate: float) -> None:
    for seed in SEEDS:
        judge, test, rng = sample_checker(seed, method), CountTest(), random.Random(seed)
        for number in range(max(3, 3000 // size // len(SEEDS))):
            span = number * size, (number + 1) * size
            request = judge.draw_request([span], rate)
            for piece in cut(span, rng):
                found = samples(judge, request.patterns, [piece])
                assert judge.find_fault(request, test, [piece], found) == ""


def test_an_honest_worker_is_never_accused_of_several_pieces_in_one_report() -> None:
    for seed in SEEDS:
        judge, test, rng = sample_checker(seed), CountTest(), random.Random(seed)
        request = judge.draw_request([(0, 2000)], 0.0)
        pieces = cut((0, 2000), rng)
        for some in (pieces[::2], pieces[1::2]):
            assert judge.find_fault(request, test, some, samples(judge, request.patterns, sorted(some))) == ""


@pytest.mark.slow
def test_an_honest_worker_is_hardly_ever_doubted_over_thousands_of_reports() -> None:
    """By Poisson's law itself, with the counts of 200 workers over 500 reports: none comes near."""
    rng, doubt = random.Random(5), 0.0
    for _ in range(200):
        test = CountTest()
        for _ in range(500):
            integers, p = rng.choice([(16, 1 / 8), (200, 1 / 16), (64, 1 / 64)])
            shares = sum(rng.random() < p for _ in range(integers)) if integers < 100 else _poisson(rng, 12.5)
            assert not test.count(shares, integers * p)
            doubt = max(doubt, *test.doubts)
    assert doubt < DOUBT_MAX / 1.3


def _poisson(rng: random.Random, mean: float) -> int:
    count, at = 0, rng.expovariate(1.0)
    while at < mean:
        count, at = count + 1, at + rng.expovariate(1.0)
    return count


@pytest.mark.parametrize(("size", "rate"), [(16, 0.0), (1000, 0.0), (1000, 1e5), (5000, 1e3)])
def test_whoever_does_nothing_is_found_out_in_its_first_lease(size: int, rate: float) -> None:
    for seed in SEEDS:
        judge = sample_checker(seed)
        request = judge.draw_request([(0, size)], rate)
        assert judge.find_fault(request, CountTest(), [(0, size)], [[] for _ in request.patterns])


def test_whoever_does_nothing_is_found_out_by_the_count_alone() -> None:
    test = CountTest()
    assert test.count(0, SHARES), "64 are expected of a lease, and none is there"


@pytest.mark.parametrize(("skipped", "shares"), [(0.1, 6000), (0.25, 900), (0.5, 200), (0.9, 45)])
def test_whoever_skips_a_part_is_found_out_by_the_count_in_time(skipped: float, shares: int) -> None:
    """The more is skipped, the fewer shares have to be expected until that is beyond doubt."""
    rng = random.Random(1)
    for _ in range(20):
        test, expected = CountTest(), 0
        while not test.count(_poisson(rng, 30 * (1 - skipped)), 30):
            expected += 30
            assert expected < 2 * shares


def test_a_long_honest_past_is_no_shield() -> None:
    test = CountTest()
    for _ in range(1000):
        assert not test.count(SHARES + 20, SHARES)
    assert test.doubts == [0.0] * 3 and test.count(0, SHARES)


def test_whoever_leaves_out_a_planted_sample_is_found_out_and_nobody_else() -> None:
    for seed in SEEDS:
        judge = sample_checker(seed)
        request = judge.draw_request([(0, 300)], 0.0)
        found = samples(judge, request.patterns, [(0, 300)])
        index, n = request.planted[seed % len(request.planted)]
        found[index].remove(n)
        assert judge.find_fault(request, CountTest(), [(0, 300)], found) == f"missed test sample {n}"


def test_a_planted_sample_in_what_is_not_reported_yet_is_not_missed() -> None:
    judge = sample_checker()
    request = judge.draw_request([(0, 300)], 0.0)
    _, n = request.planted[0]
    done = [span for span in ((0, n), (n + 1, 300)) if span[0] < span[1]]
    others = [other for _, other in request.planted if other != n]
    assert judge.find_fault(request, CountTest(), done, samples(judge, request.patterns, done)) == ""
    assert others, "of several"


def test_each_planted_sample_is_one_and_lies_in_the_lease() -> None:
    for seed in SEEDS:
        for spans in ([(5, 6)], [(100, 116)], [(7, 20), (20, 40), (90, 95)]):
            judge = sample_checker(seed)
            request = judge.draw_request(spans, 0.0)
            assert len(request.patterns) == PATTERNS_MAX and len(request.planted) == PATTERNS_MAX - 1
            for index, n in request.planted:
                assert judge.is_sample(request.patterns[index], n) and n in IntervalSet(spans)
            assert all(pattern.value & ~pattern.mask == 0 for pattern in request.patterns)


def test_planted_samples_are_everywhere_in_a_lease() -> None:
    planted = {
        n // 25
        for seed in range(100)
        for _, n in sample_checker(seed).draw_request([(0, 50), (50, 100)], 0.0).planted
    }
    assert planted == {0, 1, 2, 3}


def test_each_of_a_few_short_leases_has_a_planted_sample() -> None:
    spans = [(0, 20), (20, 40), (40, 41)]
    for seed in SEEDS:
        planted = [n for _, n in sample_checker(seed).draw_request(spans, 1e5).planted]
        assert all(any(start <= n < stop for n in planted) for start, stop in spans)


@pytest.mark.parametrize(
    "change",
    [
        lambda some, fake: sorted([*some, fake]),
        lambda some, fake: some[::-1],
        lambda some, fake: sorted([*some, some[0]]),
        lambda some, fake: [*some, some[-1]],
        lambda some, fake: [some[1], some[0], *some[2:]],
    ],
    ids=["forged", "reversed", "doubled", "the last twice", "unsorted"],
)
def test_samples_that_are_none_or_not_in_order_are_found_out(change) -> None:  # type: ignore[no-untyped-def]
    judge = sample_checker()
    request = judge.draw_request([(0, 2000)], 0.0)
    for index, pattern in enumerate(request.patterns):
        found = samples(judge, request.patterns, [(0, 2000)])
        if len(found[index]) < 2:
            continue
        fake = next(n for n in range(2000) if not judge.is_sample(pattern, n))
        found[index] = change(found[index], fake)
        assert "as a sample, which it is not" in judge.find_fault(request, CountTest(), [(0, 2000)], found)


def test_true_samples_of_what_is_not_reported_as_done_are_found_out() -> None:
    judge = sample_checker()
    request = judge.draw_request([(0, 2000)], 0.0)
    found = samples(judge, request.patterns, [(0, 2000)])
    assert judge.find_fault(request, CountTest(), [(0, 1000)], found)


@pytest.mark.parametrize("number", [0, 1, 3, 5])
def test_samples_of_another_number_of_patterns_are_found_out(number: int) -> None:
    judge = sample_checker()
    request = judge.draw_request([(0, 16)], 0.0)
    why = judge.find_fault(request, CountTest(), [(0, 16)], [[]] * number)
    assert why == f"reported samples of {number} patterns, not of {len(request.patterns)}"


def test_a_report_without_news_is_not_judged() -> None:
    judge = sample_checker()
    assert judge.find_fault(judge.draw_request([(0, 16)], 0.0), CountTest(), [], []) == ""


def test_a_batch_of_short_leases_is_asked_for_the_same_and_each_is_judged_alone() -> None:
    for seed in SEEDS:
        judge, test = sample_checker(seed, Method.SPOT), CountTest()
        spans = [(i * 20, i * 20 + 20) for i in range(10)]
        request = judge.draw_request(spans, 1e5)
        assert request.dense is None and len(request.patterns) == PATTERNS_MAX
        for span in spans:
            assert judge.find_fault(request, test, [span], samples(judge, request.patterns, [span])) == ""
        skipped = next(span for span in spans for _, n in request.planted if span[0] <= n < span[1])
        assert "missed test sample" in judge.find_fault(
            request, test, [skipped], [[] for _ in request.patterns]
        )


@pytest.mark.parametrize("method", list(Method))
def test_of_a_kernel_without_samples_nothing_is_asked(method: Method) -> None:
    judge = SampleChecker(None, method, random.Random(1))
    assert judge.method is Method.NONE and judge.draw_request([(0, 10**6)], 1e6) is NO_SAMPLES
    assert judge.find_fault(NO_SAMPLES, CountTest(), [(0, 10**6)], []) == ""


def test_without_checking_nothing_is_asked() -> None:
    assert sample_checker(method=Method.NONE).draw_request([(0, 10**6)], 1e6) is NO_SAMPLES


def test_spot_asks_for_dense_samples_in_the_last_place() -> None:
    request = sample_checker(method=Method.SPOT).draw_request([(0, 1 << 20)], 0.0)
    assert (len(request.patterns), request.dense) == (PATTERNS_MAX, request.patterns[-1])
    assert {index for index, _ in request.planted} == {1, 2}, "none is planted among the dense ones"
    assert (1 << 20) * sample_probability(request.patterns[-1]) == DENSE_SAMPLES


def test_spot_asks_for_no_dense_samples_of_a_few_integers() -> None:
    assert sample_checker(method=Method.SPOT).draw_request([(0, DENSE_COUNT_MIN - 1)], 0.0).dense is None
    assert sample_checker(method=Method.SPOT).draw_request([(0, DENSE_COUNT_MIN)], 0.0).dense is not None


def test_a_second_of_work_has_some_sixty_four_shares_and_so_has_a_longer_lease() -> None:
    for count, rate in ((1 << 20, float(1 << 20)), (1 << 24, float(1 << 20)), (1 << 24, 0.0)):
        share = sample_checker().draw_request([(0, count)], rate).share
        assert share is not None and max(count, rate) * sample_probability(share) == SHARES
    share = sample_checker().draw_request([(0, 1 << 16)], float(1 << 20)).share
    assert share is not None and (1 << 16) * sample_probability(share) == SHARES / 16, (
        "a sixteenth of a second"
    )


def test_of_few_integers_every_eighth_at_most_is_a_sample() -> None:
    for count in (1, 2, 16, 63, 500):
        request = sample_checker(method=Method.SPOT).draw_request([(0, count)], 0.0)
        assert all(pattern.mask.bit_count() >= DENSE_BITS for pattern in request.patterns)


def test_what_is_asked_of_the_longest_lease_fits_a_report() -> None:
    for rate in (0.0, 1e9, 1e18):
        request = sample_checker(method=Method.SPOT).draw_request([(0, 1 << 63)], rate)
        assert all(0 < pattern.mask < 1 << 32 for pattern in request.patterns)
    most = max(
        (10**7 >> p.mask.bit_count()) for p in sample_checker().draw_request([(0, 10**7)], 1e6).patterns
    )
    assert most < SAMPLES_PER_PART_MAX // 2


def test_an_empty_request_has_neither_shares_nor_dense_samples() -> None:
    assert (SampleRequest().share, SampleRequest().dense) == (None, None)
