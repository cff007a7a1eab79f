"""What is said of a job once it is over: how it went, who did it, what was done twice."""

from __future__ import annotations

from zlb.cli.options.job_request import JobRequest
from zlb.cli.output.terminal import highlight
from zlb.core import humanize
from zlb.core.events import JobEnded
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.core.work import StopRule
from zlb.protocols.verification.credit import split

CREDITED_MAX = 8
"""Peers named in the summary."""


def summarise(request: JobRequest, ended: JobEnded) -> list[str]:
    """Return one line on how it went, and more if several peers did it or work was done twice."""
    outcome, is_good = _describe_outcome(request, ended), ended.outcome in ("found", "complete")
    facts = [humanize.rate(per_s(ended.tested, ended.elapsed_ns))]
    workers = sum(worker.tested > 0 or worker.credit > 0 for worker in ended.workers)
    if workers or not request.tracked:
        facts.append(humanize.count(workers, "peer"))
    word, colon, rest = outcome.partition(" ")
    details = f"{colon}{rest} ({', '.join(facts)})"
    lines: list[str] = [highlight(f"{request.title}: ", word, details, "green" if is_good else "yellow")]
    by_credit = sorted(rewards(ended).items(), key=lambda item: (-item[1], item[0]))
    if len(by_credit) > 1:
        parts = (f"{node} {humanize.percent(ppm / 1e6)}" for node, ppm in by_credit[:CREDITED_MAX])
        more = f", and {len(by_credit) - CREDITED_MAX} more" if len(by_credit) > CREDITED_MAX else ""
        lines.append(f"done by {', '.join(parts)}{more}")
    if ended.recomputed and ended.done:
        lines.append(f"about {humanize.count(ended.recomputed, 'integer')} were searched twice")
    return lines


def _describe_outcome(request: JobRequest, ended: JobEnded) -> str:
    """Return what the job came to, in one sentence without its end."""
    hits, after = humanize.count(ended.hits, "hit"), f"in {humanize.seconds(ended.elapsed_ns / SECOND)}"
    so_far = f"{hits} in {humanize.share(ended.done, request.search.size)} of the range, {after}"
    match ended.outcome:
        case "found":
            which = f"{hits} " if request.job.rule is StopRule.COUNT else ""
            return f"found {which}after {_count_tries(ended.tested)} {after}"
        case "complete":
            return f"complete: {hits} among {humanize.count(ended.done, 'integer')}, {after}"
        case "exhausted":
            wanted = f"only {ended.hits} of {humanize.count(request.job.hits_wanted, 'hit')} found"
            return (
                f"{wanted if ended.hits else 'not found'}: {_describe_range(request)} was searched, {after}"
            )
        case "timeout":
            return f"timeout: {so_far}"
        case outcome:
            why = f" ({ended.detail})" if ended.detail else ""
            return f"{outcome}{why}: {so_far}"


def _describe_range(request: JobRequest) -> str:
    ranges = request.search.ranges
    if len(ranges) > 1:
        return "every range"
    start, stop = ranges[0]
    return f"all of {start:,} to {stop - 1:,}"


def _count_tries(tested: int) -> str:
    return "1 try" if tested == 1 else f"{humanize.number(tested)} tries"


def rewards(ended: JobEnded) -> dict[NodeId, int]:
    """Return how a reward would be split, in parts per million: by what each peer has contributed."""
    return split({view.node: view.credit for view in ended.workers if view.credit})


def per_s(integers: int, elapsed_ns: int) -> float:
    """Return integers a second."""
    return round(integers * SECOND / elapsed_ns, 1) if elapsed_ns > 0 else 0.0
