"""Says which peers and trackers no longer answer, for `zlb peers`, `zlb top` and `zlb doctor`."""

from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from zlb.core import humanize
from zlb.core.ids import find_machine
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

    def drop_revoked(self, state_dir: Path) -> MissingNodes:
        """Take out the peers of machines that were removed from the grid. Their names may be in use again."""
        from zlb.membership.grid_membership import find_grid  # here, because these slow the start of commands
        from zlb.membership.signing_key import is_signed
        from zlb.protocols.membership.admission import fingerprint_of, read_revocations

        grid = find_grid(state_dir) if self.peers else None
        if grid is None:
            return self
        curves = read_revocations(grid.record.revocations, grid.record.grid, is_signed).curves
        revoked = set(map(fingerprint_of, curves))
        kept = frozenset(node for node in self.peers if find_machine(node) not in revoked)
        return self._replace(peers=kept)


NONE_MISSING = MissingNodes()
