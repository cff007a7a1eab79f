"""Estimates how trustworthy a peer is, by the lower bounds of two Beta distributions that forget old evidence.

`correct` counts results that passed a check against those that failed one, `timely` leases that were finished against
those that ran out. A failed check weighs as much as twenty that passed. A stranger starts with little trust, so that a
new name is worth no more than an honest past.

Trust is local to a coordinator. Shared reputations would have to be trusted in turn.

A new peer has 0.05, and 0.95 after 60 correct results. Below 0.02 a peer is excluded from later jobs.
"""

from collections.abc import Mapping
from functools import lru_cache
from math import exp, lgamma, log, log1p
from typing import NamedTuple

from zlb.core.ids import BROWSER_PREFIX, NodeId
from zlb.core.work import Standing

FORGETTING = 0.98
"""Old evidence is multiplied by this after each `BATCH` results, so that about 2,500 results count."""
BATCH = 50
FAILED_WEIGHT = 20.0
"""A failed check weighs as much as this many that passed: an honest peer never fails one."""
QUANTILE = 0.05
"""The quantile of the posterior: the lower bound has 95 % confidence."""
ACCEPTED_MIN = 0.02
"""Below this a peer gets no leases. A stranger has 0.05; one failed check brings a stranger to 0.0024, and a peer with
a thousand good results to 0.97. The submitter's list of bans excludes that one."""
PROBATION = 10
"""The first results in a row, all of which are checked (BOINC's adaptive replication)."""
CHECK_PROBABILITY_MIN = 0.005
"""This share of results is checked, however many have passed."""


class Beta(NamedTuple):
    """Counts of good and bad results, with a uniform prior."""

    good: float = 0.0
    bad: float = 0.0

    @property
    def lower(self) -> float:
        """The 5 % quantile of Beta(good + 1, bad + 1)."""
        return quantile(self.good + 1, self.bad + 1, QUANTILE)

    def fade(self) -> Beta:
        """Return the counts reduced as one batch of results later."""
        return Beta(self.good * FORGETTING, self.bad * FORGETTING)


class Trust(NamedTuple):
    """The evidence about one peer."""

    correct: Beta = Beta()
    timely: Beta = Beta()
    in_a_row: int = 0
    """Results that passed since the last one that failed."""
    in_batch: int = 0

    @property
    def accepted(self) -> bool:
        """Whether it may have leases."""
        return self.correct.lower >= ACCEPTED_MIN

    @property
    def check_probability(self) -> float:
        """The probability that a part of its next result is searched again."""
        return 1.0 if self.in_a_row < PROBATION else max(CHECK_PROBABILITY_MIN, 1 / self.in_a_row)

    def add_success(self) -> Trust:
        """Return the trust after a result that passed all checks that were drawn for it."""
        grown = Trust(
            correct=Beta(self.correct.good + 1, self.correct.bad),
            timely=Beta(self.timely.good + 1, self.timely.bad),
            in_a_row=self.in_a_row + 1,
            in_batch=self.in_batch + 1,
        )
        if grown.in_batch < BATCH:
            return grown
        return grown._replace(correct=grown.correct.fade(), timely=grown.timely.fade(), in_batch=0)

    def add_failure(self) -> Trust:
        """Return the trust after a wrong result."""
        return self._replace(correct=Beta(self.correct.good, self.correct.bad + FAILED_WEIGHT), in_a_row=0)

    def add_timeout(self) -> Trust:
        """Return the trust after a lease that ran out."""
        return self._replace(timely=Beta(self.timely.good, self.timely.bad + 1))

    def to_standing(self, node: NodeId) -> Standing:
        """Return the record that keeps this trust in `node`."""
        return Standing(node, *self.correct, *self.timely, self.in_a_row, self.in_batch)


def list_distrusted(trust: Mapping[NodeId, Trust]) -> list[NodeId]:
    """Return the peers whose machines get no work. A browser says nothing about the machine that its id names."""
    failed = [node for node, evidence in trust.items() if evidence.correct.bad and not evidence.accepted]
    return [node for node in failed if not node.startswith(BROWSER_PREFIX)]


def read_standing(standing: Standing) -> Trust:
    """Return the trust that a record holds."""
    _, *evidence, in_a_row, in_batch = standing
    return Trust(Beta(*evidence[:2]), Beta(*evidence[2:]), in_a_row, in_batch)


STRANGER = Trust()


@lru_cache(maxsize=4096)
def quantile(a: float, b: float, p: float) -> float:
    """Return x with `P(X <= x) = p` for X ~ Beta(a, b), to nine digits. It is found by bisection unless b = 1."""
    if b == 1:  # no evidence against the peer, as usual
        return float(p ** (1 / a))
    low, high = 0.0, 1.0
    for _ in range(34):
        middle = (low + high) / 2
        low, high = (middle, high) if _distribution(a, b, middle) < p else (low, middle)
    return (low + high) / 2


def _distribution(a: float, b: float, x: float) -> float:
    """Return the regularised incomplete beta function, by the continued fraction (Lentz) that converges."""
    if x <= 0 or x >= 1:
        return float(x >= 1)
    if x > (a + 1) / (a + b + 2):
        return 1 - _distribution(b, a, 1 - x)
    front = exp(lgamma(a + b) - lgamma(a) - lgamma(b) + a * log(x) + b * log1p(-x)) / a
    tiny, f, c, d = 1e-300, 1.0, 1.0, 0.0
    for step in range(400):
        m = step // 2
        if step == 0:
            numerator = 1.0
        elif step % 2:
            numerator = -(a + m) * (a + b + m) * x / ((a + 2 * m) * (a + 2 * m + 1))
        else:
            numerator = m * (b - m) * x / ((a + 2 * m - 1) * (a + 2 * m))
        d = 1 / ((1 + numerator * d) or tiny)
        c = (1 + numerator / c) or tiny
        f *= c * d
        if abs(1 - c * d) < 1e-12:
            break
    return front * (f - 1)
