"""Who searched what, against a dictionary of integers."""

import random

import pytest

from zlb.protocols.search.worker.subworker_spans import SubworkerSpans


@pytest.mark.parametrize("seed", range(5))
def test_reports_name_the_subworker_that_searched_each_integer_last(seed):
    rng, spans, naive = random.Random(seed), SubworkerSpans(), {}
    for _ in range(500):
        start = rng.randrange(60)
        stop = start + rng.randint(1, 12)
        if rng.random() < 0.7:
            spans.add(node := rng.choice("ab"), (start, stop))
            naive |= dict.fromkeys(range(start, stop), node)
        else:
            named = [
                (n, interval.node) for interval in spans.take(start, stop) for n in range(*interval.span)
            ]
            assert named == [(n, naive.pop(n)) for n in range(start, stop) if n in naive]
