"""One total of credit for each visitor.

Coordinators and trackers own the credit, and take it back from a cheat. So the book never counts results. It keeps
their latest figures, and the same figure can be reported any number of times, also after a restart.
"""

from collections import Counter
from collections.abc import Mapping

from msgspec import Struct

from zlb.core.ids import BROWSER_PREFIX
from zlb.core.limits import CREDITED_TOLD_MAX
from zlb.core.machine_names import name_visitor

SILENT_JOBS_MAX = 16
"""Searches that are no longer reported and keep their own figures, in case their coordinator answers again."""
Credit = Mapping[str, int]
"""Integers by node."""


class CreditBook(Struct):
    """The integers that visitors have searched. Each figure is in one of the three fields."""

    clusters: dict[str, dict[str, int]] = {}
    """By cluster of trackers, for all of its searches."""
    jobs: dict[str, dict[str, int]] = {}
    """By search without a tracker. The one that was reported last comes last."""
    earlier: dict[str, int] = {}
    """The sum of the searches that have left `jobs`."""

    def count(self, visitor: str) -> int:
        accounts = *self.clusters.values(), *self.jobs.values(), self.earlier
        return sum(account.get(visitor, 0) for account in accounts)

    def record_cluster(self, history: str, credit: Credit) -> None:
        """A cluster that was restored or adopted has a new id, but includes the figures of those in its `history`."""
        *continued, cluster = history.split(".")
        for former in continued:
            self.clusters.pop(former, None)
        self.clusters[cluster] = _by_visitor(credit)

    def record_jobs(self, reported: Mapping[str, Credit]) -> None:
        """`reported` has all searches without a tracker that are known at present."""
        for job, credit in reported.items():
            self.jobs.pop(job, None)
            if account := _by_visitor(credit):
                self.jobs[job] = account
        silent = [job for job in self.jobs if job not in reported]
        for job in silent[:-SILENT_JOBS_MAX]:
            total = Counter(self.earlier) + Counter(self.jobs.pop(job))
            self.earlier = dict(total.most_common(CREDITED_TOLD_MAX))


def _by_visitor(credit: Credit) -> dict[str, int]:
    account = Counter[str]()
    for node, integers in credit.items():
        if node.startswith(BROWSER_PREFIX) and integers > 0:
            account[name_visitor(node)] += integers
    return dict(account)
