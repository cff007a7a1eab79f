"""Follows a new job until an item has started, so that its submitter hears of an obstacle before leaving."""

import logging
import time
from collections.abc import Callable
from enum import Enum, auto

from zlb.core import humanize
from zlb.core.ids import find_machine
from zlb.core.job_phase import Failed, Waiting
from zlb.core.job_summary import JobSummary
from zlb.jobs.submitter.job_warnings import show_warnings
from zlb.wire.call_batches import INSTALLING

FOLLOW_S = 10.0
RUNNING_S = 0.5
"""An item counts as started once it has run this long. A missing program or package shows earlier."""
RUNNING_ELSEWHERE_S = 3.0
"""The same if the submitter may leave. A peer's item counts as running while its function is still being loaded."""
POLL_S = 0.03

log = logging.getLogger("zlb")


class JobStart(Enum):
    """What was seen of a new job, which decides whether its submitter may leave."""

    UNCONFIRMED = auto()
    QUEUED = auto()
    """It waits for earlier jobs, perhaps for hours."""
    ONLY_HERE = auto()
    """Another machine keeps it, but only the submitter's has shown that it can run the items."""
    STARTED = auto()
    ENDED = auto()
    FAILED = auto()
    """All its items so far have failed, so the user has more to do."""


def follow_start(read_summary: Callable[[], JobSummary], leaving: str | None = None) -> JobStart:
    """Log what keeps the job from running. `leaving` is this machine's fingerprint, if another one keeps the job."""
    deadline = time.monotonic() + FOLLOW_S
    running_s = RUNNING_S if leaving is None else RUNNING_ELSEWHERE_S
    first_seen: dict[tuple[int, str], float] = {}
    while True:
        summary = read_summary()
        now = time.monotonic()
        attempts = [(item.number, item.peer) for item in summary.running]
        first_seen = {attempt: first_seen.get(attempt, now) for attempt in attempts}
        lasting = [peer for (_, peer), since in first_seen.items() if now - since >= running_s]
        start = _judge(summary, lasting, leaving)
        if now >= deadline or _is_settled(summary, start, leaving):
            break
        time.sleep(POLL_S)
    _report(summary, start)
    return start


def _judge(summary: JobSummary, lasting: list[str], leaving: str | None) -> JobStart:
    """`lasting` are the peers of the items that have run long enough to count as started."""
    progress = summary.progress
    has_only_failed = 0 < progress.failed == progress.done - progress.resumed
    if not summary.is_open:
        return JobStart.FAILED if has_only_failed else JobStart.ENDED
    if summary.is_queued:
        return JobStart.QUEUED
    if has_only_failed and leaving and not lasting:
        return JobStart.FAILED
    able = lasting + [row.peer for row in progress.timeline if sum(row.calls) > sum(row.failed)]
    if set(map(find_machine, able)) == {leaving}:
        return JobStart.ONLY_HERE
    if lasting or progress.done > progress.resumed:
        return JobStart.STARTED
    return JobStart.UNCONFIRMED


def _is_settled(summary: JobSummary, start: JobStart, leaving: str | None) -> bool:
    """Return whether following the job any longer would add nothing."""
    if not summary.is_open:
        return True
    if summary.progress.failed and not summary.failures:  # the count is a moment ahead of the causes
        return False
    if start is JobStart.UNCONFIRMED:
        return isinstance(summary.phase, Waiting) and not _is_starting(summary.phase)
    if start is JobStart.ONLY_HERE:
        return all(find_machine(item.peer) == leaving for item in summary.running)
    return True


def _is_starting(phase: Waiting) -> bool:
    """Return whether this wait is a normal part of a job's start, and not an obstacle."""
    return phase.lacks == "runner" or phase.explanation.endswith(INSTALLING)


def _report(summary: JobSummary, start: JobStart) -> None:
    job = summary.job
    phase = summary.phase
    show_warnings(job, summary.warnings)
    for group in summary.failures:
        text = "%s of %s failed at once, such as %s: %s"
        log.warning(
            text, humanize.count(group.count, "item"), job, *map(humanize.text, (group.item, group.message))
        )
    if isinstance(phase, Failed) and phase.error:
        log.warning("%s has failed: %s", job, humanize.text(phase.error))
    elif start is JobStart.QUEUED:
        log.warning("no item of %s has started yet: it is queued behind earlier jobs", job)
    elif start is JobStart.ONLY_HERE:
        log.warning("so far, items of %s have started only on this machine", job)
    elif start is JobStart.UNCONFIRMED:
        is_said = not summary.detail or any(text.endswith(summary.detail) for text in summary.warnings)
        why = "" if is_said else f" ({humanize.text(summary.detail)})"
        log.warning("no item of %s has started yet%s: see zlb status %s before you leave", job, why, job)
