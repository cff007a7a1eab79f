"""Says what browsers have done of a search, and what that was worth."""

from zlb.core import humanize
from zlb.core.events import JobEnded, count_by_browsers
from zlb.core.held_searches import is_held
from zlb.search.request import SearchRequest


def describe_browsers(request: SearchRequest, ended: JobEnded) -> list[str]:
    """Return a line for this run, and one for all runs of a checkpoint, each only if browsers have a share."""
    lines = []
    by_browsers = count_by_browsers(ended.workers)
    if by_browsers:
        credited = sum(worker.credit for worker in ended.workers)
        whole = "the work" if request.checkpoint is None else "this run"
        worth = _describe_worth(request, by_browsers, ended.repeated_here, credited)
        lines.append(f"browsers did {humanize.share(by_browsers, credited)} of {whole}{worth}")
    if ended.by_earlier_browsers:
        in_all_runs = by_browsers + ended.by_earlier_browsers
        share = humanize.share(in_all_runs, max(ended.done, in_all_runs))
        lines.append(f"browsers did {share} of all runs")
    return lines


def _describe_worth(request: SearchRequest, by_browsers: int, repeated: int, credited: int) -> str:
    if not request.options.confirms_volunteers:
        return "; a hit that one of them withheld would be missing"
    if is_held(request.job.kernel):  # trackers do not learn how much its keeper has repeated
        return (
            ", but saved only what two of them have confirmed to each other: its keeper has repeated the rest"
        )
    if not repeated:
        return ", and have confirmed each other's results"
    saved = humanize.share(max(0, by_browsers - repeated), credited)
    return f", but saved {saved}: this machine has repeated the rest to confirm it"
