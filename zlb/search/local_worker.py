"""The worker of a process that hashes by itself, as a local search and `zlb mine` do, and its GPU locks."""

from __future__ import annotations

import itertools

from msgspec.structs import replace

from zlb.core.config import WorkerConfig
from zlb.core.ids import NodeId
from zlb.membership.grid_target import GridTarget
from zlb.protocols.search.worker.worker import Worker


def make_local_worker(me: NodeId, incarnation: int, config: WorkerConfig, target: GridTarget) -> Worker:
    if target.hash_on is not None:
        config = replace(config, devices=target.hash_on.config)
    worker = Worker(me, incarnation, config, itertools.count(1))
    connect_devices(worker)
    return worker


def connect_devices(worker: Worker) -> None:
    """Tell a worker what it needs to know to use its devices.

    They pause while a run of this account has a GPU, also one that a peer does not lend.
    """
    if not worker.config.devices.models:
        return
    from zlb.drivers.account_locks import DeviceLocks
    from zlb.drivers.devices.lengths import count_same_length
    from zlb.drivers.system.gpus import find_gpus

    worker.devices.count_same_length = count_same_length
    gpus = find_gpus()
    locks = DeviceLocks(gpus)
    worker.devices.is_locked = lambda: not all(map(locks.is_available, gpus.names))
