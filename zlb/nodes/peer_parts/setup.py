"""What a real machine adds to a peer's `PeerConfig`."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from zlb.core.effects import Effect
from zlb.core.ids import JobId, NodeId
from zlb.protocols.balancing.policy import Policy
from zlb.wire.messages import JobSpec
from zlb.wire.status_messages import MachineUsage


class PeerSetup(NamedTuple):
    """The facts and callbacks that a driver gives to a peer. The defaults suit the simulator."""

    host: str = ""
    functions: str = ""
    read_usage: Callable[[], MachineUsage | None] = lambda: None
    """These three are for dashboards: see `NodeStatus`."""
    keeps_jobs: bool = False
    """Whether the driver follows the events of the peer's keeper."""
    policy: Policy | None = None
    """Chooses the peer for a single task; None is the default policy."""
    knows_kernel: Callable[[str], bool] = lambda kernel: True
    review_mining: Callable[[NodeId, JobId, JobSpec], tuple[bool, list[Effect]]] | None = None
    """For these two, see `Worker`."""


PLAIN_SETUP = PeerSetup()
