"""Runs of a ranked search, against a running maximum."""

import hashlib
from random import Random

import numpy as np
import pytest

import zlb
from tests.support.rankings import list_records
from zlb.kernels import KernelError, load_kernel
from zlb.kernels.function_kernel import prepare_promptly
from zlb.kernels.interface import Bar, Pattern
from zlb.kernels.ranking import run_search

SAMPLES = (Pattern(255, 7),)
ORDERS = {
    "leading": lambda digest: -int.from_bytes(digest),
    "bitcoin": lambda digest: -int.from_bytes(digest, "little"),
    "trailing": lambda digest: len(bits := f"{int.from_bytes(digest):b}") - len(bits.rstrip("0")),
}


def run(search, integers, floor=0, keeps_all=True, hits_max=4096, patterns=()):
    arguments = integers.start, integers.stop, np.zeros(1, np.uint8), hits_max, patterns
    return run_search(search, *arguments, Bar(floor, keeps_all))


def md5(n):
    return hashlib.md5(b"%d" % n).digest()


@pytest.mark.parametrize(
    ("goal", "key"),
    [
        *(({"match": match}, key) for match, key in ORDERS.items()),
        ({"at_least": bytes(16)}, int.from_bytes),
    ],
)
def test_a_hash_has_the_records_of_its_match_rule_and_all_samples(goal, key):
    kernel, params = load_kernel("md5"), goal | {"ranked": True}
    integers = range(10**5, 10**5 + 40_000)
    search = kernel.prepare(params)
    found = run(search, integers, patterns=SAMPLES)
    records = list_records(lambda n: key(md5(n)), integers)
    assert [hit.n for hit in found.hits] == records
    word = kernel.sampler(params)
    assert found.samples == (tuple(n for n in integers if word(n) & 255 == 7),)
    later = run(search, integers, floor=search.score(md5(records[-3])))
    assert [hit.n for hit in later.hits] == records[-2:]
    assert search.narrow(search.score(md5(records[-1])))[1].pattern.mask.bit_count() > 10


@pytest.mark.parametrize("match", ORDERS)
def test_a_floor_excludes_exactly_the_digests_up_to_it(match):
    search = load_kernel("md5").prepare({"match": match, "ranked": True})
    rng = Random(1)
    for _ in range(200):
        digest = (rng.getrandbits(128) >> rng.randrange(64) << rng.randrange(64) & 2**128 - 1).to_bytes(16)
        score = search.score(digest)
        (rule, test), (stricter, _) = search.narrow(score - 1), search.narrow(score)
        assert rule.accepts(digest) and test.passes(digest) and not stricter.accepts(digest)


def test_a_goal_is_the_least_that_counts():
    search = load_kernel("md5").prepare({"difficulty": 8, "match": "leading", "ranked": True})
    hits = [n for n in range(5000) if md5(n)[0] == 0]
    records = list_records(lambda n: -int.from_bytes(md5(n)), hits)
    assert [hit.n for hit in run(search, range(5000)).hits] == records


def short(n):
    return n * 7919 % 100_003


def looping(n):
    steps = 0
    while n > 1:
        n, steps = 3 * n + 1 if n % 2 else n // 2, steps + 1
    return steps


def hashed(n):
    return int.from_bytes(hashlib.md5(str(n).encode()).digest()[:4])


def rising(n):
    return n // 3


def whole_floats(n):
    return float(n * n % 10_007)


def in_python(n):
    return len(format(n * n, ",").strip("0,"))


@pytest.mark.slow
@pytest.mark.parametrize("function", [short, looping, hashed, rising, whole_floats, in_python])
def test_a_function_has_its_records_and_its_best(function):
    search = zlb.kernel(function).rank().prepare({})
    integers = range(5, 9000)
    records = list_records(function, integers, highest=0)
    assert [hit.n for hit in run(search, integers).hits] == records
    assert [hit.n for hit in run(search, integers, keeps_all=False).hits] == records[-1:]
    assert run(search, integers, hits_max=3).stopped_at == records[2] + 1
    above = search.search(5, 9000, np.zeros(1, np.uint8), 9000, floor=int(function(records[-1])) - 1)
    assert [hit.n for hit in above.hits] == [n for n in integers if function(n) == function(records[-1])]


@pytest.mark.slow
def test_a_fraction_is_refused_instead_of_cut_off():
    def halves(n):
        return 9.0 if n < 700 else 1.5

    with pytest.raises(KernelError, match=r"returned 1\.5; to find the best result, return an integer"):
        run(prepare_promptly(zlb.kernel(halves), {}, is_ranked=True), range(1000))
