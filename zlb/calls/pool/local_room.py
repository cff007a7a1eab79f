"""Lets the batches of a local grid wait for room on the disk, as `protocols/calls/host/room.py` does on a peer."""

import time
from collections.abc import Callable
from functools import partial
from weakref import WeakSet

from zlb.calls.packing.call_batch import Batch, BatchEnd, Returned
from zlb.core.disk_room import ROOM_TAKEN, DiskAccount, DiskNeed, NeedEstimator, count_copied
from zlb.store.blobs import Blob
from zlb.store.gauge import StoreGauge
from zlb.wire.call_batches import RunSetup


class LocalRoom:
    """The reservations of one program's own workers. Only the pool's thread uses it."""

    def __init__(self) -> None:
        self._account = DiskAccount(StoreGauge())
        self._estimator = NeedEstimator()
        self._reserved: dict[Batch, int] = {}
        self._seen: WeakSet[Blob] = WeakSet()
        self._common: tuple[RunSetup | None, int] = None, 0
        """The latest set-up whose files have been seen, and their `count_copied`."""

    def explain_wait(self) -> str:
        return ROOM_TAKEN if self._account.waiting and self._reserved else ""

    def reserve(self, batch: Batch, is_alone: bool) -> bool:
        """Return whether a batch may go to a worker. `is_alone` says that no worker is busy."""
        if batch in self._reserved:
            return True
        if is_alone:  # the others were taken back from their workers, and may wait behind this one
            self._account.release(0, sum(self._reserved.values()))
            self._reserved = dict.fromkeys(self._reserved, 0)
        setup = batch.program.setup
        seen_setup, common_copied = self._common
        common_blobs = []
        if setup is not seen_setup:
            common_blobs = [batch.program.blobs[number] for number in setup.files]
            common_copied = count_copied([blob.size for blob in common_blobs])
        own = [blob.size for blob in batch.files if blob not in self._seen]
        common = [blob.size for blob in common_blobs if blob not in self._seen]
        copied = common_copied + count_copied([blob.size for blob in batch.files])
        copied_first = count_copied(own + common)
        need = self._estimator.estimate(own, common, copied - copied_first)
        # Nothing arrives here. Each input is copied once, straight from the user's file, or perhaps only cloned.
        need = DiskNeed(0, need.written + need.inputs - copied_first, need.guessed)
        reserved = self._account.reserve(time.monotonic_ns(), self, 0, need)
        if reserved is None:
            return False
        self._reserved[batch] = reserved.total
        self._seen.update((*batch.files, *common_blobs))
        self._common = setup, common_copied
        batch.on_end = partial(self._on_end, batch.on_end, sum(own))
        return True

    def _on_end(
        self, on_end: Callable[[Batch, BatchEnd], None], own_bytes: int, batch: Batch, end: BatchEnd
    ) -> None:
        batch.on_end = on_end
        self._account.release(0, self._reserved.pop(batch))
        if isinstance(end, Returned):
            output_bytes = end.results.size if isinstance(end.results, Blob) else 0
            self._account.expect_freed(time.monotonic_ns(), output_bytes)
            if end.done and not end.store_failed:
                self._estimator.learn(own_bytes, output_bytes)
        batch.end(end)
