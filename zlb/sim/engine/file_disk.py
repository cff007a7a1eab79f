"""Simulates the disk of a file server and its cache in memory, which is fast, and lost when the power fails."""

import errno
import heapq
from collections import OrderedDict
from collections.abc import Callable
from enum import StrEnum

from zlb.core.files import (
    Attributes,
    Content,
    FileKind,
    FileOutcome,
    GetAttributes,
    Handle,
    ReadFile,
    SyncFile,
    WriteFile,
)
from zlb.core.ids import RunId
from zlb.core.limits import MS, SECOND
from zlb.core.work import Outcome, Work
from zlb.sim.engine.cpu import Cpu

DISK_NS = 8 * MS
"""The time of one access: a seek, and half a turn of a disk with 7,200 turns a minute."""
MEMORY_NS = MS // 50
FLUSH_NS = 30 * SECOND
"""The time after which a delayed write is on the disk, as on Linux."""


class Writes(StrEnum):
    """When the server acknowledges a write."""

    THROUGH = "through"
    """Write-through: when it is on the disk."""
    BACK = "back"
    """Write-back: at once. It is on the disk half a minute later."""
    COMMIT = "commit"
    """At once. But the client keeps a copy until the file is synced, and writes again if the server has restarted."""


class FileDisk(Cpu):
    """Performs the runs of a file server. `durable` has the version of each file that is on the disk, by number."""

    def __init__(
        self, durable: dict[int, int], memory: int, writes: Writes, on_write: Callable[[int, int], None]
    ) -> None:
        super().__init__(1, 1.0, {})
        self._durable, self._files_in_memory, self._writes, self._on_write = durable, memory, writes, on_write
        self._memory: OrderedDict[int, int] = OrderedDict()
        self._delayed: dict[int, tuple[int, int]] = {}
        """For each file with a delayed write, the new version and when it will be on the disk."""
        self._free_at = 0
        self._ends: list[tuple[int, RunId, Work]] = []

    def run(self, now: int, run_id: RunId, work: Work) -> None:
        """Start an operation. Those that need the disk are done one after the other."""
        assert isinstance(work, ReadFile | GetAttributes | WriteFile | SyncFile)
        number = work.handle.number
        match work:
            case WriteFile():
                needs_disk = self._writes is Writes.THROUGH
            case SyncFile():
                needs_disk = number in self._delayed
            case _:
                needs_disk = number not in self._memory and number not in self._delayed
        if needs_disk:
            self._free_at = max(self._free_at, now) + DISK_NS
        heapq.heappush(self._ends, (self._free_at if needs_disk else now + MEMORY_NS, run_id, work))

    def next_at(self) -> int | None:
        """Return when the next operation ends; None if there is none."""
        return self._ends[0][0] if self._ends else None

    def finish(self, now: int) -> tuple[RunId, Outcome]:
        """Remove the operation that ended first. Return its id and result."""
        _, run_id, work = heapq.heappop(self._ends)
        self.flush(now)
        match work:
            case WriteFile(handle, _, data):
                version = int.from_bytes(data)
                self._on_write(handle.number, version)
                if self._writes is Writes.THROUGH:
                    self._durable[handle.number] = version
                else:
                    self._delayed[handle.number] = version, now + FLUSH_NS
                self._remember(handle.number, version)
                return run_id, FileOutcome("", self._describe(handle, version))
            case SyncFile(handle):
                version = self._read(handle.number)
                self._durable[handle.number] = version
                self._delayed.pop(handle.number, None)
                return run_id, FileOutcome("", self._describe(handle, version))
            case GetAttributes(handle):
                return run_id, FileOutcome("", self._describe(handle, self._read(handle.number)))
            case ReadFile(handle):
                version = self._read(handle.number)
                return run_id, FileOutcome("", Content(memoryview(version.to_bytes(8)), version, 8))
        return run_id, FileOutcome(errno.errorcode[errno.ENOTSUP])

    def flush(self, now: int) -> None:
        """Write to the disk what is due by now."""
        for number, (version, due) in list(self._delayed.items()):
            if due <= now:
                self._durable[number] = version
                del self._delayed[number]

    def _read(self, number: int) -> int:
        delayed = self._delayed.get(number)
        version = self._memory.get(number, self._durable.get(number, 0)) if delayed is None else delayed[0]
        self._remember(number, version)
        return version

    def _remember(self, number: int, version: int) -> None:
        self._memory[number] = version
        self._memory.move_to_end(number)
        while len(self._memory) > self._files_in_memory:
            self._memory.popitem(last=False)

    def _describe(self, handle: Handle, version: int) -> Attributes:
        """Return the attributes of a file. Its version is the time of the last write."""
        return Attributes(handle, FileKind.FILE, 8, version, 0, 0o644, 1, version)
