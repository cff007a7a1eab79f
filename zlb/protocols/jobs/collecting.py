"""What a collector decides: which deliveries count, and what follows a page.

A keeper may send a result twice, or under another position than before: its runner or the collector may have crashed,
or its folder may have been restored. So positions only say where to read on. What counts is decided item by item, and
a job is finished only when its items have been counted here.
"""

from enum import Enum, auto
from typing import NamedTuple

from zlb.core.job_phase import Complete, Failed
from zlb.core.job_summary import JobSummary


class ItemEnd(NamedTuple):
    """How an item has ended, and in which round."""

    round: int
    has_failed: bool


def replaces(new: ItemEnd, held: ItemEnd | None) -> bool:
    """Return whether a delivery counts for an item of which the collector holds `held`. A success is final."""
    if held is None:
        return True
    if not held.has_failed:
        return False
    return not new.has_failed or new.round > held.round


class Holdings(NamedTuple):
    """How many items the collector has an end of, and how many of these have succeeded."""

    ended: int
    succeeded: int


def count_missing(summary: JobSummary, holdings: Holdings) -> int:
    """Return how many results of a job that has tried every item are not here."""
    if summary.phase not in (Complete(), Failed()):
        return 0
    total = summary.progress.total or 0
    failed = summary.progress.failed
    return max(0, total - holdings.ended, total - failed - holdings.succeeded)


class Conclusion(Enum):
    """What follows the last page of a job that has ended."""

    READ_AGAIN = auto()
    """Results are missing. The keeper may have them under positions that it has used twice."""
    INCOMPLETE = auto()
    """Results are missing for good. The job must not count as collected, nor as a success."""
    COLLECTED = auto()
    """All is here. The keeper keeps the items for a retry."""
    RELEASE = auto()
    """Every item has succeeded and is here, so the keeper may delete the job."""


def conclude(summary: JobSummary, holdings: Holdings, has_read_from_start: bool) -> Conclusion:
    """`summary` was read before the page that was empty."""
    if count_missing(summary, holdings):
        return Conclusion.INCOMPLETE if has_read_from_start else Conclusion.READ_AGAIN
    if summary.state == "complete" and holdings.succeeded == summary.progress.total:
        return Conclusion.RELEASE
    return Conclusion.COLLECTED
