"""The limits that all confined runs of a peer share: memory and processes, which are polled, and disk space."""

import shutil
import weakref
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

from zlb.core import limits
from zlb.drivers.system.priorities import AUTOGROUP_PAUSE_S
from zlb.store.blobs import Blob, create_file_blob
from zlb.store.scratch import scratch_directory
from zlb.wire.call_batches import RunSetup

if TYPE_CHECKING:
    from zlb.calls.pool.confined_worker import ConfinedWorker
    from zlb.drivers.system.sandbox.bubblewrap import Sandbox


class Confinement:
    def __init__(self, sandbox: Sandbox) -> None:
        self.sandbox = sandbox
        sandbox.use_cgroup()
        self._stored: dict[int, int] = {}
        """The sizes of live blobs, by id. Any thread may change it."""
        self._workers: list[ConfinedWorker] = []
        """Guarded by the pool's lock."""
        self._poll_at = 0

    def start_worker(
        self,
        needed: Sequence[str],
        python: str,
        setup: RunSetup,
        scratch: str,
        slots: int,
        cores: int,
        nice: int,
        variables: Mapping[str, str],
    ) -> ConfinedWorker:
        from zlb.calls.pool.confined_worker import ConfinedWorker  # most programs have no sandbox

        self._workers.append(
            ConfinedWorker(self, needed, python, setup, scratch, slots, cores, nice, variables)
        )
        return self._workers[-1]

    def forget(self, worker: ConfinedWorker) -> None:
        self._workers.remove(worker)

    def create_blob(self, size: int) -> Blob:
        """Like `create_file_blob`, but raise `OSError` beyond the quota or the share of the free space."""
        quota = self.sandbox.limits.disk
        needed = size + sum(self._stored.copy().values())
        if needed > quota:
            raise OSError(f"the data of sandboxed calls would exceed the limit of {quota:,} bytes")
        # All blobs count, because those that are still arriving have not taken their space yet.
        free = shutil.disk_usage(scratch_directory()).free
        if needed > free * limits.SANDBOX_FREE_SPACE_SHARE:
            raise OSError(
                f"the data of sandboxed calls would take too much of the {free:,} free bytes on the disk"
            )
        blob = create_file_blob(size)
        self._stored[blob.id] = max(size, limits.SANDBOX_BLOB_BYTES_MIN)
        weakref.finalize(blob, self._stored.pop, blob.id)
        return blob

    def enforce(self, now: int) -> int:
        """Kill workers that exceed a limit; for memory, the largest one. Return when to call again."""
        if now < self._poll_at:
            return self._poll_at
        self._poll_at = now + limits.SANDBOX_POLL_NS
        bounds, workers = self.sandbox.limits, self._workers
        for worker in workers:
            if worker.count_threads() > bounds.processes:  # the kernel's own limit does not apply to root
                worker.abort(f"exceeding the sandbox's limit of {bounds.processes} processes and threads")
        if sum(worker.measure_memory(is_exact=False) for worker in workers) > bounds.memory:
            used = {worker: worker.measure_memory(is_exact=True) for worker in workers}
            if sum(used.values()) > bounds.memory:
                largest = max(used, key=used.__getitem__)
                largest.abort(self.describe_memory_excess())
        if not all(worker.lower_sessions() for worker in workers):
            self._poll_at = now + int(AUTOGROUP_PAUSE_S * limits.SECOND)
        return self._poll_at

    def describe_memory_excess(self) -> str:
        return f"exceeding the sandbox's limit of {self.sandbox.limits.memory:,} bytes of memory"
