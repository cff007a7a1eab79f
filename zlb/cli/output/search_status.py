"""`zlb status` for a search, as text and as JSON (docs/reference/json.md)."""

import time
from collections.abc import Iterator

from zlb.api.catalog.handles import JobDetails
from zlb.api.catalog.listing import CatalogEntry, Kind
from zlb.api.status_fields import format_submitted, format_time
from zlb.cli.options.command import as_json
from zlb.cli.output.best_hit import describe_best
from zlb.cli.output.continuation import describe_continuation, describe_rest
from zlb.cli.output.dry_run import kernel_rows, stop_words
from zlb.cli.output.result_limits import limit_fields, list_limits
from zlb.cli.output.tables import entry_fields
from zlb.core import humanize
from zlb.core.limits import RESUME_RANGES_MAX, SECOND
from zlb.core.work import Hit
from zlb.protocols.tracker.queries import JobLine
from zlb.search.request import SearchRequest

Row = tuple[str, str]


def list_lines(details: JobDetails) -> list[str]:
    entry, request = details.entry, details.request
    rows = [*_describe_search(entry, request), *_describe_times(details)]
    rows += [("warning", humanize.text(text)) for text in list(details.warnings)]
    if request is not None:
        rows += [("note", text) for text in list_limits(request, details.by_earlier_kernels)]
    return [*(f"{label:7} {text}" for label, text in rows), *describe_continuation(details)]


def format_json(details: JobDetails) -> str:
    entry, request = details.entry, details.request
    fields = entry_fields(entry)
    if request is None:
        return as_json(fields)
    fields["ranges"] = [[str(start), str(stop)] for start, stop in request.ranges]
    if request.rolled is not None:
        fields["versions"] = request.rolled
    fields |= {"stop": request.job.rule.value, "hits_wanted": str(request.job.hits_wanted)}
    fields["deadline_s"] = request.options.within_ns / SECOND if request.options.within_ns else None
    fields |= {"eta_s": _estimate_left_s(entry), "warnings": list(details.warnings)}
    if details.grant_ends_wall_ns:
        fields["grant_ends"] = format_time(details.grant_ends_wall_ns)
    fields |= limit_fields(request, details.by_earlier_kernels)
    return as_json(fields | describe_rest(request, details.progress, entry.line.hits))


def _describe_search(entry: CatalogEntry, request: SearchRequest | None) -> Iterator[Row]:
    line = entry.line
    _, status, reason = entry.state
    detail = f" ({humanize.text(reason)})" if reason else ""
    priority = f", priority {line.priority}" if entry.kind is Kind.TRACKED_SEARCH else ""
    yield "job", ", ".join(filter(None, [line.job, humanize.text(line.name)]))
    yield "status", f"{status}{detail}{priority}"
    if request is None:
        yield "kernel", humanize.text(line.kernel)
    else:
        yield "range", _describe_ranges(request)
        yield from kernel_rows(request)
        yield "stop", stop_words(request)
    hits = humanize.count(line.hits, "hit")
    yield "done", f"{humanize.share(line.done, line.size)}: {line.done} of {line.size} integers, {hits}"
    if line.best is not None:
        yield "best", describe_best(Hit(*line.best), line.kernel, request)
    if request is None:
        return
    tested = f"{line.tested} integers, about {line.recomputed} of them twice"
    if request.options.lends and request.options.confirms_volunteers:
        tested += ", and all that browsers did a second time"
    yield "tested", tested
    if entry.kind is Kind.HELD_SEARCH:
        yield "keeper", humanize.text(request.options.keeper) or "unknown"
    elif entry.is_open and line.coordinator:
        yield "peer", f"coordinated by {humanize.shorten(line.coordinator)}, epoch {line.epoch}"
    elif entry.is_open:
        yield "peer", "nobody works on it yet"


def _describe_ranges(request: SearchRequest) -> str:
    ranges = request.ranges
    if len(ranges) > RESUME_RANGES_MAX:
        return f"{len(ranges):,} ranges within [{ranges[0][0]}, {ranges[-1][1]})"
    return " and ".join(f"[{start}, {stop})" for start, stop in ranges)


def _describe_times(details: JobDetails) -> Iterator[Row]:
    entry, request = details.entry, details.request
    line = entry.line
    if line.submitted_wall_ns:
        yield "age", f"{humanize.seconds(_measure_age_ns(line) / SECOND)}, submitted {format_submitted(line)}"
    if not entry.is_open:
        yield "took", humanize.seconds(line.elapsed_ns / SECOND)
        return
    if request is not None and request.options.within_ns:
        allowed_s = max(0, request.options.within_ns - line.elapsed_ns) / SECOND
        yield "fails", f"if not done within another {humanize.seconds(allowed_s)}"
    if (left_s := _estimate_left_s(entry)) is not None:
        yield "left", f"about {humanize.seconds(left_s)} to the end of the range, at its average rate so far"
    if details.grant_ends_wall_ns:
        end = format_time(details.grant_ends_wall_ns)
        yield "grant", f"until {end}; only the submitting machine can renew it, with zlb retry"


def _measure_age_ns(line: JobLine) -> int:
    """Since it was submitted, as far as two wall clocks agree."""
    return max(time.time_ns() - line.submitted_wall_ns, 0)


def _estimate_left_s(entry: CatalogEntry) -> float | None:
    line = entry.line
    if not (entry.state.may_advance and line.done):
        return None
    return (line.size - line.done) / line.done * line.elapsed_ns / SECOND
