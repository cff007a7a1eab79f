"""Follows a new job until an item has started, so that its submitter hears of an obstacle before leaving."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable

from zlb.core import humanize
from zlb.core.job_phase import Failed, Waiting
from zlb.core.job_summary import JobSummary
from zlb.jobs.submitter.job_warnings import show_warnings

FOLLOW_S = 10.0
RUNNING_S = 0.5
"""An item counts as started once it has run this long. A missing program or package shows earlier."""
POLL_S = 0.03

log = logging.getLogger("zlb")


def follow_start(read_summary: Callable[[], JobSummary]) -> None:
    """Log what keeps the job from running, if anything does."""
    deadline = time.monotonic() + FOLLOW_S
    running_since = None
    while True:
        summary, now = read_summary(), time.monotonic()
        if not summary.running:
            running_since = None
        elif running_since is None:
            running_since = now
        has_started = running_since is not None and now - running_since >= RUNNING_S
        if has_started or _has_outcome(summary) or now >= deadline:
            break
        time.sleep(POLL_S)
    _report(summary)


def _has_outcome(summary: JobSummary) -> bool:
    if not summary.is_open or summary.progress.done > summary.progress.resumed:
        # The count of failures is a moment ahead of their causes.
        return bool(summary.failures) or not (summary.is_open and summary.progress.failed)
    return isinstance(summary.phase, Waiting) and summary.phase.lacks != "runner"


def _report(summary: JobSummary) -> None:
    job, phase = summary.job, summary.phase
    show_warnings(job, summary.warnings)
    for group in summary.failures:
        text = "%s of %s failed at once, such as %s: %s"
        log.warning(
            text, humanize.count(group.count, "item"), job, *map(humanize.text, (group.item, group.message))
        )
    if isinstance(phase, Failed) and phase.error:
        log.warning("%s has failed: %s", job, humanize.text(phase.error))
    elif summary.is_open and not (summary.running or summary.progress.done > summary.progress.resumed):
        why = "" if summary.detail in ("", *summary.warnings) else f" ({humanize.text(summary.detail)})"
        log.warning("no item of %s has started yet%s: see zlb status %s before you leave", job, why, job)
