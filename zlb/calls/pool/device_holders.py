"""Keeps a new worker off a GPU until the processes that had it are gone.

`Capacity` frees a device when its call ends, but GPU libraries keep their memory until their process exits. So the pool
counts processes as well: the shares of all workers on a device, idle or dying, never exceed it. For the same
reason, other processes of the account are locked out of a device for as long as a worker is on it.

Workers are reused because a new process for each call would import the GPU library and load the model every time.
"""

from collections.abc import Collection
from typing import TYPE_CHECKING

from zlb.calls.pool.helper_processes import holds_memory
from zlb.core.devices import WHOLE_DEVICE, find_share
from zlb.drivers.account_locks import DeviceLocks

if TYPE_CHECKING:
    from zlb.calls.packing.call_batch import Batch
    from zlb.calls.pool.worker_handle import WorkerHandle


class DeviceHolders:
    """The processes of one pool that are on GPUs."""

    def __init__(self) -> None:
        self._exited: list[WorkerHandle] = []
        """Workers whose helpers may still be dying."""
        self._locks: set[DeviceLocks] = set()
        """Those through which it has claimed devices."""

    def claim(self, locks: DeviceLocks, batch: Batch) -> bool:
        """Return False if another process has taken one of the batch's devices since they were chosen."""
        self._locks.add(locks)
        return locks.claim(batch.devices)

    def release_unused(self, workers: Collection[WorkerHandle]) -> bool:
        """Unlock the devices that no process is on. Return whether some wait for helpers to die."""
        if not self._locks:
            return False
        self._forget_gone()
        used = {device for worker in (*workers, *self._exited) for device in worker.devices}
        for locks in self._locks:
            locks.keep_only(used)
        return bool(self._exited)

    def release_all(self) -> None:
        for locks in self._locks:
            locks.keep_only(())

    def _forget_gone(self) -> None:
        self._exited = [worker for worker in self._exited if any(map(holds_memory, worker.helpers))]

    def on_exit(self, worker: WorkerHandle) -> None:
        self._exited.append(worker)

    def list_in_the_way(self, batch: Batch, workers: Collection[WorkerHandle]) -> list[WorkerHandle]:
        """Return the workers on those devices of a batch that have no room for another worker."""
        self._forget_gone()
        in_the_way = []
        for device in batch.devices:
            holders = [worker for worker in (*workers, *self._exited) if device in worker.devices]
            if sum(find_share(worker.gpus) for worker in holders) + find_share(batch.gpus) > WHOLE_DEVICE:
                in_the_way += holders
        return in_the_way
