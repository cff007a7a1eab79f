"""Hits are delivered once each, whatever happens to the trackers' list between two polls."""

from dataclasses import dataclass

import pytest

from zlb.core.work import StopRule
from zlb.protocols.tracker.commands import Status
from zlb.protocols.tracker.queries import JobLine, JobView, WatchJob
from zlb.tracker.hit_reader import HitReader


@dataclass
class Listing:
    """Trackers that answer with two hits at a time."""

    cluster_id: str
    hits: list[int]

    def ask(self, query: WatchJob) -> JobView:
        line = JobLine("j", "", "k", Status.RUNNING, "", 5, "", 1, 100, 10, len(self.hits), 10, 0, 0, 0)
        page = self.hits[query.hits_from : query.hits_from + 2]
        return JobView(line, StopRule.ALL, 0, tuple((n, b"") for n in page))


@pytest.mark.parametrize(
    ("states", "delivered", "surplus"),
    [
        ([("x", [1, 2, 3]), ("x", [1, 2, 3, 4])], [1, 2, 3, 4], 0),
        ([("x", [1, 2, 3]), ("y", [1]), ("y", [1, 4, 5, 3, 2])], [1, 2, 3, 4, 5], 0),
        ([("x", [1, 2, 3]), ("y", [1, 4, 5, 6])], [1, 2, 3, 4, 5, 6], 2),
        ([("x", [1, 2, 3]), ("x", [4])], [1, 2, 3, 4], 3),
        ([("x", [1, 2, 3]), ("x", [1, 4, 5, 3, 2])], [1, 2, 3, 4, 5], 0),
    ],
    ids=["no restore", "restored", "restored with other hits", "rolled back", "rolled back and overtaken"],
)
def test_each_hit_is_delivered_once(states, delivered: list[int], surplus: int) -> None:
    reader, got = HitReader("j"), []
    for state in states:
        is_last = False
        while not is_last:
            _, new_hits, is_last, *_ = reader.read(Listing(*state))
            got += [n for n, _ in new_hits]
    assert (got, reader.surplus) == (delivered, surplus)
