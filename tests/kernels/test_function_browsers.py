"""Users' kernels as WebAssembly under node, and the review of its results."""

import hashlib
import json
import math
import re
from contextlib import closing

import numpy as np
import pytest
from msgspec.structs import replace

import zlb
from tests.modes.kernels import browsers
from tests.modes.kernels.programs import draw_kernel
from tests.support.node_tab import NODE, NodeTab
from zlb.kernels.functions.browser import lent_kernel, webassembly
from zlb.kernels.functions.browser.lent_kernel import CONSTANT_TRACE, LentKernel
from zlb.kernels.functions.browser.runtime import add_runtime
from zlb.kernels.functions.twin import Repetition
from zlb.kernels.lent_orders import PARTS, RECORDS_MAX, Accepted, Caught, Undecided, Unusable

pytestmark = [pytest.mark.slow, pytest.mark.skipif(NODE is None, reason="node is not installed")]
START = 10**10
FLAGS = np.array([0] * 250 + [1] * 6)
EDGES = np.array([0, 1, -1, 3, 2**31, 2**32 - 1, 2**32, 3037000500, -3037000500, 2**62, 2**63 - 1, -(2**63)])


@pytest.fixture(scope="module")
def tab():
    with closing(NodeTab()) as tab:
        yield tab


@zlb.kernel
def zeros(n):
    return hashlib.md5(str(n).encode()).hexdigest().startswith("00")


def search(tab, lent, start, count, hits_max=10**6):
    prepared = lent.prepare(start)
    work = prepared.cut(start, start + count, hits_max)
    return work, tab.search(prepared, work)


def search_all(tab, kernel, integers):
    """Return the hits and their results, or why browsers cannot help."""
    lent, start, hits = LentKernel(kernel, {}), integers.start, {}
    while start < integers.stop:
        if isinstance(refusal := lent.prepare(start), Unusable):
            return refusal.why
        verdict = lent.review(*search(tab, lent, start, integers.stop - start))
        hits |= {n: int.from_bytes(digest) for n, digest in verdict.hits}
        start = verdict.stopped_at
    return hits


@pytest.fixture(scope="module")
def honest(tab):
    lent = LentKernel(zeros, {})
    return lent, *search(tab, lent, START, 20_001)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("seed", range(12))
def test_generated_kernels_agree_with_python(tab, monkeypatch, seed):
    browsers.improve_at_once(monkeypatch.setattr)
    report = browsers.play(draw_kernel(seed), tab)
    assert report["fault"] == "" and "internal error" not in str(report["warnings"])


@pytest.mark.nightly
@pytest.mark.parametrize("first", range(100, 400, 10))
def test_more_generated_kernels_agree_with_python(tab, monkeypatch, first):
    for seed in range(first, first + 10):
        test_generated_kernels_agree_with_python(tab, monkeypatch, seed)


def test_an_honest_result_has_pythons_hits(honest):
    lent, work, result = honest
    assert len(result.checksums) > PARTS // 2
    verdict = lent.review(work, result)
    assert verdict.stopped_at == START + 20_001
    assert [n for n, _ in verdict.hits] == list(filter(zeros, range(START, START + 20_001)))


def test_a_slice_ends_with_the_last_hit_that_is_wanted(tab, honest):
    lent, _, _ = honest
    work, result = search(tab, lent, START, 10**6, hits_max=2)
    first, second = list(filter(zeros, range(START, START + 5000)))[:2]
    verdict = lent.review(work, result)
    assert result.stopped < 5000 and (verdict.stopped_at, [n for n, _ in verdict.hits]) == (
        second + 1,
        [first, second],
    )


FORGERIES = {
    "checksums": lambda result: {"checksums": [one ^ 1 for one in result.checksums]},
    "a false hit in each part": lambda result: {"records": [(at, "1") for at in range(1, 20_001, 16)]},
    "one false hit": lambda result: {"records": [*result.records, (20_000, "1")]},
    "other values": lambda result: {"records": [(at, "2") for at, _ in result.records]},
    "giving up in one part": lambda result: {"records": [(at, "-1") for at in range(100)]},
    "beyond its end": lambda result: {"records": [*result.records, (20_001, "1")]},
    "more than its slice": lambda result: {"stopped": 20_002},
    "nothing": lambda result: {"stopped": 0, "checksums": [], "records": []},
    "too few checksums": lambda result: {"checksums": result.checksums[:-1]},
    "an unknown reason": lambda result: {"records": [(0, "-99")]},
}


@pytest.mark.parametrize("forgery", FORGERIES)
def test_a_forgery_is_caught_at_once(honest, forgery):
    lent, work, result = honest
    assert isinstance(lent.review(work, replace(result, **FORGERIES[forgery](result))), Caught)


def test_each_part_is_checked_sooner_or_later(honest):
    lent, work, result = honest
    for at in 0, 37, len(result.checksums) - 1:
        forged = replace(
            result, checksums=[one ^ (place == at) for place, one in enumerate(result.checksums)]
        )
        assert any(isinstance(lent.review(work, forged), Caught) for _ in range(30 * PARTS))


def test_a_missing_hit_in_the_checked_part_is_caught(honest):
    lent, work, result = honest
    assert any(isinstance(lent.review(work, replace(result, records=[])), Caught) for _ in range(100))


def test_a_new_worker_accuses_nobody(honest):
    lent, work, result = honest
    assert lent.review(replace(work, program="earlier"), result) == Undecided()


def test_a_tab_is_not_blamed_if_python_disagrees_with_the_compiled_kernel(tab):
    table = np.array([0, 0, 1])

    @zlb.kernel
    def changing(n):
        return table[n % 3]

    lent = LentKernel(changing, {})
    sent = search(tab, lent, 0, 10)
    lent._check = lambda n: None
    assert "Python does not confirm" in lent.review(*sent).why


def test_an_exception_is_left_to_the_search(tab):
    @zlb.kernel
    def divides(n):
        return 1000 // (n - 40) == 7

    lent = LentKernel(divides, {})
    assert lent.review(*search(tab, lent, 0, 100)) == Undecided()


def by_table(n):
    return FLAGS[n * 2654435761 >> 13 & 255] * 0 + FLAGS[n * 40503 >> 7 & 127]


def by_quotient(n):
    return 2**8 // (int.from_bytes(hashlib.md5(n.to_bytes(8, "big")).digest()[:4], "big") + 1)


def by_nothing(n):
    return 5 // (n + 6)


@pytest.mark.parametrize("function", [by_table, by_quotient, by_nothing])
def test_a_checksum_that_anybody_could_forge_is_refused(function):
    prepared = LentKernel(zlb.kernel(function), {}).prepare(START)
    assert (prepared == Unusable(CONSTANT_TRACE)) == (function is by_nothing)


def test_the_trace_has_the_compared_value_and_not_its_truth():
    @zlb.kernel
    def differs(n):
        return bool((n & 1023) * 3 % 1000 != 7)

    lent = LentKernel(differs, {})
    twin = lent._choice.twins[lent._choice.loop]
    assert [twin.repeat(range(n, n + 1)).checksum ^ n for n in (1, 2, 400)] == [3, 6, 200]


def wide(n):
    a, b = int(EDGES[n % 12]), int(EDGES[n // 12 % 12])
    mixed = (a * b << n % 67) ^ (a * b >> n % 131) ^ a * 1000003 ^ (a & 2**64 - 1) * (b & 2**64 - 1)
    return mixed % (2**61 - 1) + 1


def overflows(n):
    a, b = int(EDGES[n % 12]), int(EDGES[n // 12 % 12])
    return (a * b > n) + 2 * (a * 1000003 > n) + 1


def remainder(n):
    return int((n - 700.5) % 7.25 * 8) % 5


@pytest.mark.parametrize("function", [wide, overflows, remainder])
def test_compiled_arithmetic_needs_no_python_in_the_end(tab, function):
    kernel, integers = zlb.kernel(function), range(20 * RECORDS_MAX)
    assert search_all(tab, kernel, integers) == {n: function(n) for n in integers if function(n)}


def rarely_python(n):
    return n % 10**6 == 5 and bool(re.match("[13]", str(n))) or zeros.function(n)


def often_python(n):
    return n % 100 == 5 and bool(re.match("[13]", str(n)))


def root(n):
    return int(n**0.5) % 1000 == 7


def test_python_computes_what_a_tab_gives_up_on(tab):
    integers = range(10**6 - 5000, 10**6 + 5000)
    assert search_all(tab, zlb.kernel(rarely_python), integers) == dict.fromkeys(
        filter(rarely_python, integers), 1
    )


@pytest.mark.parametrize(("function", "why"), [(often_python, "`re.match`"), (root, "a power of floats")])
def test_tabs_cannot_help_if_python_would_do_much_of_their_work(tab, function, why):
    assert why in search_all(tab, zlb.kernel(function), range(10**7))


def test_each_power_of_ten_has_its_own_program(tab):
    integers = range(10**9 - 3000, 10**9 + 3000)
    assert list(search_all(tab, zeros, integers)) == list(filter(zeros, integers))


def test_a_review_ends_early_if_python_is_slow(honest, monkeypatch):
    lent, work, result = honest
    monkeypatch.setattr(lent_kernel, "PYTHON_NS_MAX", -1)
    monkeypatch.setattr(lent, "_account", lambda *_: None)
    first = START + result.records[0][0]
    assert lent.review(work, result) == Accepted(first + 1, [(first, (1).to_bytes(8))])


def test_large_tables_are_not_sent(monkeypatch):
    monkeypatch.setattr(webassembly, "IMAGE_BYTES_MAX", FLAGS.nbytes - 1)
    assert "tables of more than" in LentKernel(zlb.kernel(by_table), {}).prepare(0).why


BLOCK = {"nonce": 0, "data": "abc"}


def sealing(n):
    BLOCK["nonce"] = n
    digest = hashlib.sha256(json.dumps(BLOCK).encode()).hexdigest()
    if digest.startswith("000"):
        print("mined")
        BLOCK["hash"] = digest
        return True
    return False


def test_a_hit_that_seals_its_block_hides_no_other(tab):
    texts = (json.dumps({"nonce": n, "data": "abc"}) for n in range(20_000))
    wanted = [
        n for n, text in enumerate(texts) if hashlib.sha256(text.encode()).hexdigest().startswith("000")
    ]
    assert len(wanted) > 1 and list(search_all(tab, zlb.kernel(sealing), range(20_000))) == wanted


def find_twin(function):
    lent = LentKernel(zlb.kernel(function), {})
    return lent._choice.twins[lent._choice.find_loop(START)[0]]


def test_idle_lanes_add_nothing_to_the_checksum():
    twin = find_twin(zeros.function)
    each = sum(twin.repeat(range(n, n + 1)).checksum for n in range(START, START + 5))
    assert twin.loop.lanes > 5 and twin.repeat(range(START, START + 5)).checksum == each % 2**64


def test_one_integer_is_repeated_with_the_neighbours_that_it_had(monkeypatch):
    twin, searched, repeated = find_twin(zeros.function), range(START + 3, START + 999), []
    monkeypatch.setattr(twin, "repeat", lambda integers: repeated.append(integers) or Repetition({}, 0, 0))
    lanes = twin.loop.lanes
    twin.repeat_vector(searched, searched[lanes + 1])
    assert repeated == [searched[lanes : 2 * lanes]]


def compares_nan(n):
    return (n * math.inf - math.inf) < 1.0


def compares_in_both_arms(n):
    return (n & 255) > 7 if n & 1 else (n & 127) > 9


@pytest.mark.parametrize(("function", "trace"), [(compares_nan, 0), (compares_in_both_arms, 1)])
def test_the_trace_leaves_out_what_may_differ_between_targets(function, trace):
    assert find_twin(function).repeat(range(START + 1, START + 2)).checksum ^ START + 1 == trace


NEAR_LIMIT = np.array([sign * (2**63 // 1000003 + step) for sign in (1, -1) for step in range(-2, 3)])


def at_the_limit(n):
    return int(NEAR_LIMIT[n % 10]) * 1000003 % 7


def test_a_product_with_a_constant_overflows_where_it_does_natively(tab):
    lent = LentKernel(zlb.kernel(at_the_limit), {})
    _, result = search(tab, lent, 0, 10)
    natively = next(iter(lent._choice.twins.values())).repeat(range(10)).results
    assert {at: int(text) for at, text in result.records} == natively and min(natively.values()) < 0


def test_a_review_announces_a_wider_program_but_no_hopeless_change(tab, monkeypatch):
    browsers.improve_at_once(monkeypatch.setattr)
    for function in at_the_limit, often_python:
        lent = LentKernel(zlb.kernel(function), {})
        announced = [lent.review(*search(tab, lent, 0, 200)).is_outdated for _ in range(5)]
        assert announced[0] and not announced[-1]


@pytest.mark.parametrize("factor", [2, 3, 1000003, 2**62])
@pytest.mark.parametrize(("sign", "valid"), [("s", range(-(2**63), 2**63)), ("u", range(2**64))])
def test_one_comparison_shows_the_overflow_of_a_product_with_a_constant(sign, valid, factor):
    text = add_runtime(f"call {{ i64, i1 }} @llvm.{sign}mul.with.overflow.i64(i64 %a, i64 {factor})")
    bias, limit = map(int, re.search(r"@scale\(i64 %a, i64 \d+, i64 (\d+), i64 (\d+)\)", text).groups())
    for a in (edge // factor + step for edge in (valid.start, valid.stop) for step in range(-2, 3)):
        assert a not in valid or ((a + bias) % 2**64 <= limit) == (a * factor in valid)
