"""Keeps a new worker off a GPU until the processes that had it are gone.

`Capacity` frees a device when its call ends, but GPU libraries keep their memory until their process exits. So the pool
counts processes as well: the shares of all workers on a device, idle or dying, never exceed it.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from zlb.calls.pool.helper_processes import holds_memory
from zlb.core.devices import WHOLE_DEVICE, find_share

if TYPE_CHECKING:
    from zlb.calls.packing.call_batch import Batch
    from zlb.calls.pool.worker_handle import WorkerHandle


class DeviceHolders:
    def __init__(self) -> None:
        self._exited: list[WorkerHandle] = []
        """Workers whose helpers may still be dying."""

    def on_exit(self, worker: WorkerHandle) -> None:
        self._exited.append(worker)

    def list_in_the_way(self, batch: Batch, workers: Collection[WorkerHandle]) -> list[WorkerHandle]:
        """Return the workers on those devices of a batch that have no room for another worker."""
        self._exited = [worker for worker in self._exited if any(map(holds_memory, worker.helpers))]
        in_the_way = []
        for device in batch.devices:
            holders = [worker for worker in (*workers, *self._exited) if device in worker.devices]
            if sum(find_share(worker.gpus) for worker in holders) + find_share(batch.gpus) > WHOLE_DEVICE:
                in_the_way += holders
        return in_the_way
