"""Copies the collected results of a detached job to its checkpoint."""

import os
from contextlib import closing

from zlb.core.job_summary import JobSummary
from zlb.jobs.stored.checkpoint_feed import CheckpointFeed
from zlb.jobs.stored.formats import SubmittedItem
from zlb.jobs.stored.result_reader import KeptResultReader
from zlb.jobs.submitter.collected import Collected


def export_results(
    collected: Collected,
    reader: KeptResultReader,
    path: str | os.PathLike[str],
    summary: JobSummary,
) -> None:
    """Add the deliveries that the job's checkpoint lacks. Raise `ZlbError`.

    The checkpoint is committed first. If this process dies before `collected` is, the rows are replaced by themselves.
    """
    try:
        with closing(CheckpointFeed(path, summary.job, reader, collected.list_stored_keys())) as feed:
            arrival = 0
            while arrivals := collected.list_unexported(arrival):
                for arrival in arrivals:
                    _export_delivery(collected, feed, arrival)
            feed.commit(summary)
        collected.commit()
    finally:
        collected.rollback()


def _export_delivery(collected: Collected, feed: CheckpointFeed, arrival: int) -> None:
    kept, files, _ = collected.find_delivery(arrival)
    items: list[SubmittedItem | None] = [None] * len(kept.numbers)
    for counted in collected.list_of_delivery(arrival):
        items[counted.offset] = counted.item
    rows = feed.add(kept, files, items)
    if rows is not None:
        collected.mark_exported(arrival, [(row.number, row.key) for row in rows])
