"""Sends a peer only the jobs of the roster that have changed since the version that it has.

With a thousand running jobs, a whole roster takes 100 KB, and it changes many times a second. A lost or dropped change
needs no retry: the peer's next heartbeat names its version, and is answered with all changes since then.
"""

from itertools import takewhile

from msgspec.structs import replace

from zlb.wire.tracker_messages import Roster, RosterJob

VERSIONS_KEPT = 256
"""At least ten seconds of broadcasts. A peer that is further behind gets the whole roster."""


class RosterHistory:
    """The latest `roster` that a tracker has made, and how it differs from the earlier ones."""

    def __init__(self) -> None:
        self.roster = Roster(0, (), ())
        self._jobs: dict[str, RosterJob] = {}
        self._versions: dict[int, None] = {}
        self._changed_after: dict[str, int] = {}
        """For each job, ended ones too, the last version that had another entry for it. The latest change is last."""

    def knows(self, version: int) -> bool:
        return version in self._versions

    def add(self, roster: Roster) -> None:
        jobs = {job.job: job for job in roster.jobs}
        if roster.history != self.roster.history:
            self._versions.clear()
        for name in self._jobs | jobs:
            if self._jobs.get(name) != jobs.get(name):
                self._changed_after.pop(name, None)
                self._changed_after[name] = self.roster.version
        self.roster, self._jobs = roster, jobs
        self._versions[roster.version] = None
        if len(self._versions) > VERSIONS_KEPT:
            del self._versions[next(iter(self._versions))]
        oldest = next(iter(self._versions))
        for name in list(takewhile(lambda name: self._changed_after[name] < oldest, self._changed_after)):
            del self._changed_after[name]

    def describe_since(self, version: int) -> Roster:
        """Return the changes since that version; the whole roster if the version is unknown, or that is no longer."""
        if not version or version not in self._versions:
            return self.roster
        latest_first = reversed(self._changed_after)
        names = list(takewhile(lambda name: self._changed_after[name] >= version, latest_first))[::-1]
        if len(names) >= len(self._jobs):
            return self.roster
        changed = tuple(self._jobs[name] for name in names if name in self._jobs)
        removed = tuple(name for name in names if name not in self._jobs)
        return replace(self.roster, jobs=changed, since=version, removed=removed)


def apply_changes(roster: Roster, changes: Roster) -> Roster:
    """Return the whole roster that `changes` describe. `roster` must have a version from `changes.since` on."""
    jobs = {job.job: job for job in (*roster.jobs, *changes.jobs)}
    for name in changes.removed:
        jobs.pop(name, None)
    return replace(changes, jobs=tuple(jobs.values()), since=0, removed=())
