"""The worker of a process that hashes by itself, as a local search and `zlb mine` do, and its GPU locks."""

import itertools
from collections.abc import Sequence
from typing import TYPE_CHECKING

from msgspec.structs import replace

from zlb.core.config import WorkerConfig
from zlb.core.ids import NodeId
from zlb.membership.grid_target import GridTarget
from zlb.protocols.search.coordinator.lease_server import NO_LINKS
from zlb.protocols.search.worker.device_slots import DeviceProbes
from zlb.protocols.search.worker.worker import Worker, knows_any_kernel

if TYPE_CHECKING:
    from zlb.kernels.devices.description import DeviceInfo


def make_local_worker(me: NodeId, incarnation: int, config: WorkerConfig, target: GridTarget) -> Worker:
    if target.hash_on is not None:
        config = replace(config, devices=target.hash_on.config)
    probes = make_device_probes(target.devices)
    return Worker(
        me,
        incarnation,
        config,
        itertools.count(1),
        links=NO_LINKS,
        knows_kernel=knows_any_kernel,
        device_probes=probes,
    )


def make_device_probes(devices: Sequence[DeviceInfo]) -> DeviceProbes | None:
    """Return what a worker needs to use its devices; None if it has none.

    Each pauses while a run of this account has its GPU, also one that a peer does not lend.
    """
    if not devices:
        return None
    from zlb.drivers.account_locks import DeviceLocks
    from zlb.drivers.devices.lengths import count_same_length
    from zlb.drivers.system.gpus import find_gpus

    gpus = find_gpus()
    candidates = {device.name: gpus.list_candidates(device.uuid) for device in devices}
    return DeviceProbes(candidates, DeviceLocks(gpus).is_available, count_same_length)
