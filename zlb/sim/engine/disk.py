"""Simulates the disk of a machine: records are durable once a sync after them has succeeded."""

import random
from collections import Counter

from zlb.core.work import Record
from zlb.sim.engine.faults import Faults

KEPT = 0.5
"""Probability that a transaction is on the disk although its sync failed or was interrupted."""


class Disk:
    """The records of a machine, which survive its crashes. After a crash, those of one sync are all there or none is.

    SQLite's write-ahead log has the same property: each sync is one transaction. Without `rng`, records are durable as
    soon as they are written.
    """

    def __init__(self, rng: random.Random | None = None) -> None:
        self.durable: list[Record] = []
        self.counts: Counter[str] = Counter()
        """How often each kind of event occurred."""
        self._rng = rng
        self._syncing: list[Record] = []
        self._in_doubt: list[Record] = []

    @property
    def needs_no_sync(self) -> bool:
        """Whether records are durable without a sync."""
        return self._rng is None

    def write(self, record: Record) -> None:
        """Write a record to a disk that needs no sync."""
        assert self.needs_no_sync
        self.durable.append(record)

    def begin(self, records: list[Record], faults: Faults | None) -> int:
        """Begin to sync `records`, in order, as one transaction. Return how long that will take, in ns."""
        assert self._rng is not None and records and not self._syncing
        self._syncing = records
        self.counts["syncs"] += 1
        self.counts["group syncs"] += len(records) > 1
        return self._rng.randint(0, faults.sync_ns_max) if faults is not None else 0

    def end(self, faults: Faults | None) -> bool:
        """End the sync. Return False if it failed: then the process must restart from what `read` returns."""
        assert self._rng is not None
        if faults is not None and self._rng.random() < faults.sync_fails:
            self.counts["failed syncs"] += 1
            return False
        self.durable += self._syncing
        self._syncing = []
        return True

    def crash(self, written: int) -> None:
        """Handle a crash with `written` records that are not durable. Those of an unfinished sync may survive."""
        self.counts["unsynced suffixes lost"] += written > len(self._syncing)
        if self._syncing:
            self.counts["transactions in doubt"] += 1
            self._in_doubt, self._syncing = self._syncing, []

    def read(self) -> list[Record]:
        """Return the records that are found when the machine starts. They are durable: a store syncs them first."""
        if self._in_doubt and self._rng is not None and self._rng.random() < KEPT:
            self.counts["transactions found again"] += 1
            self.durable += self._in_doubt
        self._in_doubt = []
        return list(self.durable)
