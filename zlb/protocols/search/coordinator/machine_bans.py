"""Which machines get no leases of a job.

A peer chooses its own id, but not the fingerprint of its machine's key in that id. So a ban covers the machine. There
are two exceptions, in which it covers only the node: the coordinator's own machine, and browser volunteers, whose ids
carry the fingerprint of their dashboard.
"""

from collections.abc import Mapping

from zlb.core.config import CoordinatorConfig
from zlb.core.ids import BROWSER_PREFIX, NodeId, find_machine
from zlb.protocols.search.verification.trust import Trust, list_distrusted


class MachineBans:
    """The bans of the job's submitter, those that follow from the coordinator's `trust`, and the job's own."""

    def __init__(self, coordinator: NodeId, config: CoordinatorConfig, trust: Mapping[NodeId, Trust]) -> None:
        self._own_machine = find_machine(coordinator)
        self._pardoned = frozenset(config.pardoned)
        distrusted = set(map(find_machine, list_distrusted(trust)))
        self._banned = {*config.banned, *(distrusted - self._pardoned - {self._own_machine})}
        """Machines, and single nodes."""
        self.dashboards: set[str] = set()
        """The machines that have lent browsers. Any other peer could merely call itself a browser."""

    def covers(self, node: NodeId) -> bool:
        return node in self._banned or find_machine(node) in self._banned

    def is_pardoned(self, node: NodeId) -> bool:
        """Return whether the submitter has lifted its ban, which overrides what the coordinator remembers."""
        return find_machine(node) in self._pardoned

    def is_browser(self, node: NodeId) -> bool:
        machine = find_machine(node)
        return node.startswith(BROWSER_PREFIX) and (machine == node or machine in self.dashboards)

    def add(self, node: NodeId, is_browser: bool) -> None:
        machine = find_machine(node)
        self._banned.add(node if is_browser or machine == self._own_machine else machine)
