"""Compares the hits that a search expects with the number that trackers and the dashboard keep."""

from __future__ import annotations

import logging
import math

from zlb.core.limits import HITS_PER_JOB_MAX
from zlb.core.work import StopRule
from zlb.search.request import SearchRequest

log = logging.getLogger(__name__)


def estimate_hits(request: SearchRequest) -> float:
    """Return the mean number of hits until the stop rule ends the search, or 0 if the kernel cannot tell."""
    hits = request.expected_hits or 0
    if request.job.rule is StopRule.ALL:
        return hits
    return min(hits, request.job.hits_wanted)


def check_hit_limit(request: SearchRequest) -> None:
    """Raise `ValueError` for a detached search that would fail at the limit.

    Other searches at trackers only get a warning, because their reader or their deadline may end them in time.
    """
    hits = estimate_hits(request)
    if hits <= HITS_PER_JOB_MAX:
        return
    keeper = "trackers keep" if request.target.trackers else "the dashboard keeps"
    problem = f"this search expects {math.ceil(hits):,} hits, but {keeper} at most {HITS_PER_JOB_MAX:,}"
    if request.is_detached and not request.options.within_ns:
        raise ValueError(f"{problem}: split the range, or use zlb submit without --detach and --tracker")
    if request.target.trackers:
        log.warning("%s, and then fail the job: split the range, or search without trackers", problem)
