"""Lets the batches of one session wait for room on a peer's disk, before their files are transferred.

```
 batch:  waiting ──reserves──► its files arrive ──► it waits for a slot, runs ──► released
 file:   FileSizes ──► unclaimed ──a batch reserves──► claimed ──► released by the submitter
                          ▲                               │
                          └── room is short, and no batch here needs it
```

The `BlobCached` of an unclaimed file is held back, so the file is neither looked up nor fetched. Room is always taken
before slots, and all at once, so no two batches can wait for each other.
"""

from collections import OrderedDict
from collections.abc import Container, Iterable
from dataclasses import dataclass

from zlb.core.disk_room import DiskAccount, NeedEstimator, NeverFits, count_copied
from zlb.core.timers import NEVER
from zlb.wire.call_batches import RunSetup
from zlb.wire.call_messages import BlobCached, CallBatch, FileSizes


@dataclass(slots=True)
class _Reservation:
    """What one batch has of the `DiskAccount`."""

    setup: RunSetup
    batch: CallBatch
    size: int
    arriving: int
    """The part of `size` for its inputs. Once they are here, the free space shows them."""
    own_bytes: int
    """The inputs that have come for it alone."""


class SessionRoom:
    """The reservations of one session. Its owner empties `due` and `postponed` after `advance`."""

    def __init__(self, account: DiskAccount) -> None:
        self._account = account
        self._estimator = NeedEstimator()
        self.waiting: OrderedDict[int, tuple[RunSetup, CallBatch]] = OrderedDict()
        self.waiting_since = NEVER
        self.reservations: dict[int, _Reservation] = {}
        self._sizes: dict[int, int] = {}
        self._unclaimed: set[int] = set()
        self._questions: dict[int, BlobCached] = {}
        self._common: tuple[RunSetup | None, int] = None, 0
        """The latest set-up whose files are all claimed, and their `count_copied`."""
        self.due: list[BlobCached] = []
        """Files to look up now."""
        self.postponed: set[int] = set()
        """Files that other peers must not expect from this one."""

    def add_sizes(self, item: FileSizes) -> None:
        for blob, size in item.sizes:
            if blob not in self._sizes:
                self._sizes[blob] = size
                self._unclaimed.add(blob)

    def holds_back(self, question: BlobCached) -> bool:
        """Return whether a file is to be looked up only when it is `due`."""
        if question.blob in self._sizes:
            self._questions[question.blob] = question
        if is_held := question.blob in self._unclaimed:
            self.postponed.add(question.blob)
        return is_held

    def forget(self, blobs: Iterable[int]) -> None:
        for blob in blobs:
            if self._sizes.pop(blob, None) is not None:
                self._questions.pop(blob, None)
                self._unclaimed.discard(blob)
                self.postponed.discard(blob)

    def advance(self, now: int) -> dict[int, str]:
        """Reserve for as many waiting batches as possible. Return those that can never fit, with the reason."""
        refused = {}
        while self.waiting:
            setup, batch = next(iter(self.waiting.values()))
            try:
                if not self._reserve(now, setup, batch):
                    self.waiting_since = min(self.waiting_since, now)
                    break
            except NeverFits as error:
                refused[batch.number] = str(error)
            self._stop_waiting(batch.number)
        return refused

    def _reserve(self, now: int, setup: RunSetup, batch: CallBatch) -> bool:
        own, own_copied = self._split(batch.files)
        claimed_setup, common_copied = self._common
        common: dict[int, int] = {}
        if setup is not claimed_setup:
            common, common_copied = self._split(setup.files)
            own = {blob: size for blob, size in own.items() if blob not in common}
        need = self._estimator.estimate(own.values(), common.values(), own_copied + common_copied)
        reserved = self._account.reserve(now, self, setup.depth, need)
        if reserved is None:
            return False
        self.reservations[batch.number] = _Reservation(
            setup, batch, reserved.total, reserved.inputs, sum(own.values())
        )
        self._common = setup, common_copied + count_copied(common.values())
        for blob in common | own:
            self._unclaimed.remove(blob)
            self.postponed.discard(blob)
            if question := self._questions.get(blob):
                self.due.append(question)
        return True

    def _split(self, blobs: tuple[int, ...]) -> tuple[dict[int, int], int]:
        """Return the sizes of the unclaimed blobs, and `count_copied` of the others."""
        unclaimed = {blob: self._sizes[blob] for blob in blobs if blob in self._unclaimed}
        return unclaimed, count_copied([self._sizes.get(blob, 0) for blob in blobs if blob not in unclaimed])

    def _stop_waiting(self, number: int) -> None:
        if self.waiting.pop(number, None) and not self.waiting:
            self.waiting_since = NEVER
            self._account.withdraw(self)

    def on_arrived(self, number: int) -> None:
        """Called when a batch has all its blobs."""
        if reservation := self.reservations.get(number):
            self._account.release(reservation.setup.depth, reservation.arriving)
            reservation.size -= reservation.arriving
            reservation.arriving = 0

    def end(self, now: int, number: int, output_bytes: int = 0, has_succeeded: bool = False) -> None:
        """Called when a batch leaves this peer, whether it has run or not."""
        self._stop_waiting(number)
        if reservation := self.reservations.pop(number, None):
            self._account.release(reservation.setup.depth, reservation.size)
            self._account.expect_freed(now, reservation.own_bytes + output_bytes)
            if has_succeeded:
                self._estimator.learn(reservation.own_bytes, output_bytes)

    def unclaim_idle(self, now: int, present: Container[int]) -> tuple[int, ...]:
        """Return the files that only later batches might need. The owner releases them, so that they can be evicted."""
        idle = {blob for blob in self._questions if blob in present}
        users = [(one.setup, one.batch) for one in self.reservations.values()]
        users += list(self.waiting.values())[:1]
        setups = {id(setup): setup for setup, _ in users}
        idle.difference_update(
            *(batch.blobs for _, batch in users), *(setup.blobs for setup in setups.values())
        )
        if latest := self._common[0]:  # idle workers have its files
            idle.difference_update(latest.blobs)
        if idle:
            self._unclaimed |= idle
            self.postponed |= idle
            self._account.expect_freed(now, sum(self._sizes[blob] for blob in sorted(idle)))
        return tuple(sorted(idle))

    def close(self, now: int) -> None:
        for number in (*self.waiting, *self.reservations):
            self.end(now, number)
