"""How likely a range holds the hits that are wanted."""

import math

from zlb.core import humanize
from zlb.search.request import SearchRequest

SUM_MAX = 10_000
"""Terms of an exact Poisson sum; beyond, the normal distribution is near enough."""

ODDS_MIN = 0.01
"""A search whose chance is lower begins with a warning."""


def chance_of_none(size: int, tests_per_hit: float) -> float:
    """The probability that `size` integers hold no hit."""
    if tests_per_hit <= 1:
        return 0.0 if size else 1.0
    return math.exp(size * math.log1p(-1 / tests_per_hit))


def chance(size: int, tests_per_hit: float, wanted: int) -> float:
    """The probability of at least `wanted` hits; beyond the first by Poisson's law, good where hits are rare."""
    mean = size / tests_per_hit
    if wanted <= 0:
        return 1.0
    if tests_per_hit <= 1:
        return 1.0 if size >= wanted else 0.0
    if wanted == 1:
        return -math.expm1(size * math.log1p(-1 / tests_per_hit))
    if wanted > SUM_MAX:
        return 0.5 * math.erfc((wanted - 0.5 - mean) / math.sqrt(2 * mean))
    fewer = math.fsum(math.exp(k * math.log(mean) - mean - math.lgamma(k + 1)) for k in range(wanted))
    return min(max(1 - fewer, 0.0), 1.0)


def warn_of_bad_odds(request: SearchRequest) -> str:
    """Return a warning if the range hardly holds the hits that are wanted, else nothing.

    Digits of a digest are mostly those of a message that somebody has hashed: that hit is no matter of chance.
    """
    tries = None if "digest" in request.params else request.tests_per_hit
    odds = 1.0 if tries is None else chance(request.size, tries, max(request.job.hits_wanted, 1))
    if odds >= ODDS_MIN:
        return ""
    how = f"1 chance in {humanize.number(round(1 / odds))}" if odds else "almost no chance"
    return f"warning: a hit is unlikely, {how}: choose a wider --range or a lower --difficulty"
