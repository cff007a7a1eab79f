"""Compares the hits that a search expects with the number that trackers and the dashboard keep."""

import logging
import math

from zlb.core.limits import HITS_PER_JOB_MAX
from zlb.search.request import SearchRequest

log = logging.getLogger(__name__)


def estimate_hits(request: SearchRequest) -> float:
    """Return the mean number of hits until the stop rule ends the search, or 0 if the kernel cannot tell."""
    hits = request.expected_hits or 0
    if request.job.rule.covers_range:
        return hits
    return min(hits, request.job.hits_wanted)


def check_hit_limit(request: SearchRequest) -> None:
    """Warn of a search that would fail at the limit. It is not refused, because its user may cancel it in time."""
    hits = estimate_hits(request)
    if hits <= HITS_PER_JOB_MAX:
        return
    expected = f"this search expects {math.ceil(hits):,} hits"
    limit = f"at most {HITS_PER_JOB_MAX:,}"
    if request.target.trackers:
        remedy = "split the range, or search without trackers"
        log.warning("%s, but trackers keep %s, and then fail the job: %s", expected, limit, remedy)
