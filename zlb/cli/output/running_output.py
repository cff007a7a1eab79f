"""What `zlb logs` prints about the items that are still running."""

import time
from collections.abc import Iterator

from zlb.core import humanize
from zlb.core.job_summary import JobSummary, RunningItem
from zlb.core.limits import SECOND


class RunningOutput:
    """The output of running items that has been shown so far, so that following a job prints only what is new."""

    def __init__(self) -> None:
        self._shown: dict[tuple[int, int], RunningItem] = {}
        """By number and start, which tells the attempts of an item apart."""

    def take_news(self, summary: JobSummary) -> list[tuple[RunningItem, str, str]]:
        """Return the items that have started or printed since the last call, each with its new output and stderr."""
        earlier = self._shown
        self._shown = {(item.number, item.started_wall_ns): item for item in summary.running}
        news = []
        for key, item in self._shown.items():
            if key not in earlier:
                news.append((item, item.output, item.error))
                continue
            output = _drop_overlap(earlier[key].output, item.output)
            error = _drop_overlap(earlier[key].error, item.error)
            if output or error:
                news.append((item, output, error))
        return news


def list_running_lines(item: RunningItem, first_number: int, output: str, error: str) -> Iterator[str]:
    age = humanize.seconds(max(0, time.time_ns() - item.started_wall_ns) / SECOND)
    yield humanize.text(f"#{item.number + first_number} {item.item}: running ({age})")
    for line in (*output.splitlines(), *error.splitlines()):
        yield f"    {humanize.escape_controls(line)}"


def _drop_overlap(shown: str, tail: str) -> str:
    """Both are ends of one stream, and begin with an ellipsis and perhaps half a character if they were cut."""
    shown = shown.lstrip("…\ufffd")
    text = tail.lstrip("…\ufffd")
    if shown in text:
        return text.partition(shown)[2] if shown else tail
    for size in range(min(len(shown), len(text)), 0, -1):
        if shown.endswith(text[:size]):
            return text[size:]
    return tail
