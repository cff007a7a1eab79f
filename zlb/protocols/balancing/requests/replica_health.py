"""Keeps a client's requests away from a replica that fails while others succeed.

A broken replica fails fast, so it looks idle and attracts most requests. A single task is repeated elsewhere to find
out whether it or its peer is at fault (`failing_peers.py`), but a request that has raised is never repeated.

So a replica with several failures in a row is a *suspect*, and gets only one request at a time, a *probe*. After each
failed probe, other replicas must succeed twice as often before the next. One success clears it. Bad requests fail
everywhere, so they never let that gap grow far, and while all replicas are suspects, all are used.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from zlb.core.ids import NodeId
from zlb.core.limits import SECOND

SUSPECT_FAILURES = 3
GAP_MAX = 1024
PROBE_NS_MAX = 30 * SECOND
"""However few requests end, a suspect waits only a second for each success of its gap, and no longer than this."""
REPORTED_GAP = 64
"""A gap that chance hardly explains, so that the user is told."""


@dataclass(slots=True)
class _Streak:
    """The failures of one replica since its last success."""

    failures: int = 0
    gap: int = 0
    """How many successes elsewhere the next probe waits for."""
    successes_before: int = 0
    failed_at: int = 0
    """`ReplicaHealth._successes`, and the time, at its latest failure."""
    probe: int | None = None
    """The number of the attempt that probes it now."""


class ReplicaHealth:
    """The record of the replicas for requests of one task with one choice of labels."""

    def __init__(self) -> None:
        self._streaks: dict[NodeId, _Streak] = {}
        self._successes = 0

    def is_suspect(self, node: NodeId) -> bool:
        return node in self._streaks and self._streaks[node].failures >= SUSPECT_FAILURES

    def select(self, now: int, replicas: list[NodeId]) -> list[NodeId]:
        """Return the replicas that may get the next request."""
        if not self._streaks or all(map(self.is_suspect, replicas)):
            return replicas
        return [node for node in replicas if not self.is_suspect(node) or self._is_due(now, node)]

    def _is_due(self, now: int, node: NodeId) -> bool:
        streak = self._streaks[node]
        if streak.probe is not None:
            return False
        has_waited = now - streak.failed_at >= min(streak.gap * SECOND, PROBE_NS_MAX)
        return has_waited or self._successes - streak.successes_before >= streak.gap

    def on_sent(self, node: NodeId, attempt: int) -> None:
        if self.is_suspect(node):
            self._streaks[node].probe = attempt

    def on_unstarted(self, node: NodeId, attempt: int) -> None:
        if node in self._streaks and self._streaks[node].probe == attempt:
            self._streaks[node].probe = None

    def on_success(self, node: NodeId) -> None:
        self._successes += 1
        self.forget(node)

    def on_failure(self, now: int, node: NodeId, attempt: int) -> bool:
        """Return whether it is time to tell the user about this replica."""
        streak = self._streaks.setdefault(node, _Streak())
        former_gap = streak.gap
        if streak.probe == attempt:
            streak.probe = None
            if self._successes > streak.successes_before:
                streak.gap = min(2 * streak.gap, GAP_MAX)
        streak.failures += 1
        streak.gap = max(streak.gap, 1)
        streak.successes_before = self._successes
        streak.failed_at = now
        return former_gap < REPORTED_GAP <= streak.gap

    def forget(self, node: NodeId) -> None:
        self._streaks.pop(node, None)

    def keep_sessions(self, began_at: Mapping[NodeId, int]) -> None:
        """Forget the failures of sessions that have ended. `began_at` has the start of each present one."""
        for node, streak in list(self._streaks.items()):
            if node not in began_at or streak.failed_at <= began_at[node]:
                self.forget(node)
