"""The worker of a process that hashes by itself, as a local search and `zlb mine` do, and its GPU locks."""

from __future__ import annotations

import itertools

from msgspec.structs import replace

from zlb.core.config import WorkerConfig
from zlb.core.ids import NodeId
from zlb.membership.grid_target import GridTarget
from zlb.protocols.search.coordinator.lease_server import NO_LINKS
from zlb.protocols.search.worker.device_slots import DeviceProbes
from zlb.protocols.search.worker.worker import Worker, knows_any_kernel


def make_local_worker(me: NodeId, incarnation: int, config: WorkerConfig, target: GridTarget) -> Worker:
    if target.hash_on is not None:
        config = replace(config, devices=target.hash_on.config)
    probes = make_device_probes(config)
    return Worker(
        me,
        incarnation,
        config,
        itertools.count(1),
        links=NO_LINKS,
        knows_kernel=knows_any_kernel,
        device_probes=probes,
    )


def make_device_probes(config: WorkerConfig) -> DeviceProbes | None:
    """Return what a worker needs to use its devices; None if it has none.

    They pause while a run of this account has a GPU, also one that a peer does not lend.
    """
    if not config.devices.models:
        return None
    from zlb.drivers.account_locks import DeviceLocks
    from zlb.drivers.devices.lengths import count_same_length
    from zlb.drivers.system.gpus import find_gpus

    gpus = find_gpus()
    locks = DeviceLocks(gpus)
    return DeviceProbes(lambda: not all(map(locks.is_available, gpus.names)), count_same_length)
