"""Maps and `zlb run` for `zlb status` and `zlb logs`, as text and as JSON (docs/reference/json.md).

Items, output and host names come from other machines, so control characters in them are escaped.
"""

import time
from collections.abc import Sequence

from zlb.api.catalog.listing import CatalogEntry
from zlb.api.status_fields import format_submitted
from zlb.core import humanize
from zlb.core.job_summary import CANCELLED, Attempt, FailureGroup, JobSummary
from zlb.core.limits import SECOND
from zlb.protocols.tracker.job_state import JobState, State

RUNNING_SHOWN = 5


def list_status_lines(entry: CatalogEntry, may_retry: bool) -> list[str]:
    """`may_retry` says whether this machine can run its failed items again."""
    summary = entry.summary
    line = entry.line
    assert summary is not None
    progress = summary.progress
    job = summary.job
    now_ns = time.time_ns()
    state = entry.state
    status = f"{state.word} ({state.reason})" if state.reason else state.word
    if summary.is_queued:
        status = "queued behind earlier jobs"
    if entry.is_uncollected and not entry.is_open:
        status += ", not collected"
    age = humanize.seconds(max(0, now_ns - progress.began_wall_ns) / SECOND)
    by = f" by {summary.submitter}" if summary.submitter else ""
    title = progress.name if summary.kind == "commands" else line.name
    rows = [
        ("job", f"{job}, {title}"),
        ("status", status),
        ("done", ", ".join([progress.describe_count(), *progress.list_facts()])),
        ("age", f"{age}, submitted {format_submitted(line)}{by}"),
    ]
    if summary.name:
        rows.insert(1, ("name", summary.name))
    if summary.keeper:
        rows.append(("keeper", summary.keeper))
    if summary.standby:
        rows.append(("standby", summary.standby.describe()))
    running = []
    for item in summary.running[:RUNNING_SHOWN]:
        duration = humanize.seconds(max(0, now_ns - item.started_wall_ns) / SECOND)
        place = f" on {humanize.shorten(item.peer)}" if item.peer else ""
        running.append(f"{item.item} ({duration}{place})")
    if len(summary.running) > RUNNING_SHOWN:
        running.append("and more")
    rows += _label_first("running", running)
    rows += _label_first("failed", [_describe_failures(group) for group in summary.failures])
    rows += _label_first("warning", summary.warnings)
    rows += _label_first("next", _list_hints(summary, state, entry.is_uncollected, may_retry))
    return [f"{label:7} {humanize.text(humanize.shorten(text))}" for label, text in rows]


def _describe_failures(group: FailureGroup) -> str:
    text = f"{group.count:,} × {group.cause}, such as {group.item}"
    return text if group.message == group.cause else f"{text}: {group.message}"


def _list_hints(summary: JobSummary, state: JobState, is_uncollected: bool, may_retry: bool) -> list[str]:
    hints = []
    if summary.failures:
        hints.append(f"zlb logs {summary.job} --failed")
    if is_uncollected:
        hints.append(f"zlb wait {summary.job}")
    if may_retry and (summary.state == "failed" or state.state is State.STOPPED):
        hints.append(f"zlb retry {summary.job}")
    return hints


def _label_first(label: str, texts: Sequence[str]) -> list[tuple[str, str]]:
    return [("" if index else label, text) for index, text in enumerate(texts)]


def list_attempt_lines(attempt: Attempt, first_number: int, is_superseded: bool) -> list[str]:
    """Return a heading, and below it the end of the attempt's output."""
    verdict = humanize.shorten(attempt.message or attempt.cause or "ok")
    if attempt.cause and attempt.outcome not in ("raised", "returned", CANCELLED):
        verdict = f"{attempt.outcome}: {verdict}"
    facts = [
        time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(min(attempt.started_wall_ns // SECOND, 1 << 34))),
        humanize.seconds(attempt.duration_ns / SECOND),
        attempt.peer and f"on {humanize.shorten(attempt.peer)}",
        attempt.devices and f"GPU {attempt.devices}",
        f"{attempt.peak_bytes / (1 << 20):,.0f} MiB" if attempt.peak_bytes else "",
        "run again later" if is_superseded and attempt.outcome != CANCELLED else "",
    ]
    heading = f"#{attempt.number + first_number} {attempt.item}: {verdict} ({', '.join(filter(None, facts))})"
    printed = [line for text in (attempt.output, attempt.error) for line in text.splitlines()]
    return [humanize.text(heading), *(f"    {humanize.escape_controls(line)}" for line in printed)]
