"""Says which peers and trackers no longer answer, for `zlb peers`, `zlb top` and `zlb doctor`."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from zlb.core import humanize
from zlb.core.machine_names import name_nodes

NAMES_SHOWN_MAX = 12


class MissingNodes(NamedTuple):
    """The peers that somebody has recently lost, and in words which trackers are down."""

    peers: frozenset[str] = frozenset()
    trackers: str = ""

    def describe_peers(self) -> str:
        if not self.peers:
            return ""
        names = sorted(name_nodes(dict.fromkeys(self.peers, "")).values())
        verb = "answers" if len(names) == 1 else "answer"
        return f"{humanize.count(len(names), 'peer')} no longer {verb}: {humanize.list_some(names, NAMES_SHOWN_MAX)}"

    def describe(self) -> list[str]:
        return list(filter(None, (self.describe_peers(), self.trackers)))

    def correct(self, lost: Iterable[str], present: Iterable[str]) -> MissingNodes:
        """Add what another source has lost, and take out those that are known to be there."""
        return self._replace(peers=self.peers.union(lost).difference(present))


NONE_MISSING = MissingNodes()
