"""What a real machine adds to a peer's `PeerConfig`."""

from collections.abc import Callable
from typing import NamedTuple

from zlb.protocols.balancing.policy import Policy
from zlb.protocols.search.coordinator.job_warnings import CompareVersions, has_no_versions
from zlb.protocols.search.worker.device_slots import DeviceProbes
from zlb.protocols.search.worker.worker import ReviewMining, knows_any_kernel
from zlb.wire.status_messages import DeviceStatus, MachineUsage


class PeerSetup(NamedTuple):
    """The facts and callbacks that a driver gives to a peer. The defaults suit the simulator."""

    host: str = ""
    functions: str = ""
    read_usage: Callable[[], MachineUsage | None] = lambda: None
    read_gpu_searches: Callable[[], list[DeviceStatus]] = list
    """These four are for dashboards: see `NodeStatus`. The last has the GPUs on which sent kernels run."""
    has_kernel: Callable[[str], bool] = knows_any_kernel
    """Whether a kernel is installed. Unlike with `knows_kernel`, a job of a missing one is still taken, and fails."""
    find_version: Callable[[str], str] = lambda kernel: ""
    """Loads an installed kernel, and returns its version."""
    keeps_jobs: bool = False
    """Whether the driver follows the events of the peer's keeper."""
    policy: Policy | None = None
    """Chooses the peer for a single task; None is the default policy."""
    knows_kernel: Callable[[str], bool] = knows_any_kernel
    review_mining: ReviewMining | None = None
    device_probes: DeviceProbes | None = None
    compare_versions: CompareVersions = has_no_versions
    """For these four, see `Worker`."""
    has_tasks: bool = False
    """Whether the driver has workers for requests, and reports them to `Peer.on_service`."""


PLAIN_SETUP = PeerSetup()
