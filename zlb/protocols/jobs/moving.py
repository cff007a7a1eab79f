"""The rules for a job that leaves its keeper, because it is moved to another one or given up.

A keeper that does not answer may be running all the same, so for a while two keepers can have one job. That is safe,
because the submitter collects from one of them only, and counts by item (`collecting.py`). The other is stopped by
whichever comes first: its submitter dismisses it, or a peer that has seen the later grant refuses it
(`calls/latest_grants.py`).
"""

from typing import Literal

from msgspec.structs import replace

from zlb.core.job_phase import Running
from zlb.core.job_summary import JobSummary

KeeperState = Literal["keeping", "moving", "dismissed"]
"""What the submitter makes of the keeper in its record.

    keeping     it is asked and collected from
    moving      a move has begun to change the submitter's files; only repeating it, or giving up, ends this state
    dismissed   the job was cancelled or replaced without it; nothing more is collected
"""


def restart_summary(first: JobSummary, last: JobSummary, keeper: str, succeeded: int) -> JobSummary:
    """Return the first summary for a new keeper, which gets only the items without a collected success.

    A move begins a round, as any retry does. Otherwise the collector would keep the failures that it has.
    """
    progress = replace(first.progress, done=succeeded)
    return replace(first, progress=progress, keeper=keeper, retries=last.retries + 1).in_phase(Running())


def is_dismissal_due(dismissed: str, keeper: str, state: KeeperState) -> bool:
    """Return whether to act on a note that the machine `dismissed` must drop a job. The others are from its record.

    Such a note is written before the record changes, so after an interruption it may name the present keeper.
    """
    return state == "dismissed" or (state == "keeping" and dismissed != keeper)
