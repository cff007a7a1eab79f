"""The disk's part of a machine's `Capacity`: items with files wait until there is room for them.

Unlike slots, a disk has no fixed size to hand out. Its owner and other programs write to it too, and nobody knows in
advance what an item will write. So an item reserves an estimate, and may begin when the measured free space covers all
reservations. What a running item has written already counts twice, which errs on the safe side.

An estimate never fails an item and never blocks it for good: one that would be alone begins whatever its estimate.
Only inputs that cannot fit even an emptied store are refused.
"""

from collections import Counter, deque
from collections.abc import Collection, Hashable
from typing import NamedTuple, Protocol

from zlb.core.limits import MS, SECOND, SHARED_FILE_BYTES_MIN

ROOM_TAKEN = "its disk has no room for more items at once"
NO_ROOM = "its input files need"
"""`NotRun.why` begins with this if they can never fit. It is part of the protocol."""
NEGLIGIBLE_BYTES = 1 << 20
"""An item that needs less reserves nothing."""
ROOM_RETRY_NS = 100 * MS
"""A disk does not say when it has room again."""
LEAVING_NS = 5 * SECOND
"""The files of an item that has ended are expected to be deleted this soon after its outputs were sent."""
OUTPUTS_REMEMBERED = 16
GUESS_SHARE = 4
"""A guess takes at most one part in this many of the free space. A large input is often only read."""


class DiskGauge(Protocol):
    """The file system of a machine's store. No method may block."""

    def measure_free(self) -> int: ...

    def make_room(self, wanted: int, least: int) -> int | None:
        """Evict cached files until `wanted` bytes are free, unless not even `least` bytes can ever be.

        Return the size that the store then has, or None to be asked again.
        """

    def explain_full(self) -> str:
        """Return the directory and the remedy."""


class NeverFits(Exception):
    """The error for an item whose inputs are too large for a disk. Its text is for the user."""


class DiskNeed(NamedTuple):
    """The bytes that one item is expected to add to a disk."""

    inputs: int = 0
    """Files that have yet to arrive. Only this part is certain."""
    written: int = 0
    """Its private copies and its outputs."""
    guessed: int = 0
    """Further outputs, judged by the size of its inputs."""

    @property
    def total(self) -> int:
        return self.inputs + self.written + self.guessed


def count_copied(sizes: Collection[int]) -> int:
    """Return the bytes that are copied or unpacked of blobs with these sizes. Items share the larger ones."""
    return sum(size for size in sizes if size < SHARED_FILE_BYTES_MIN)


class NeedEstimator:
    """An estimator for the items of one run. Until one has succeeded, it expects each to write as much as it reads."""

    def __init__(self) -> None:
        self._outputs: deque[int] = deque(maxlen=OUTPUTS_REMEMBERED)
        self._read = self._written = 1

    def estimate(self, own: Collection[int], common: Collection[int], copied_again: int) -> DiskNeed:
        """`own` and `common` are the sizes of the new blobs. `copied_again` is `count_copied` of the others."""
        # Beyond this size, a directory that has been unpacked once is shared too.
        copies = count_copied(own) + count_copied(common) + min(copied_again, SHARED_FILE_BYTES_MIN)
        usual = max(self._outputs, default=0)
        proportional = sum(own) * self._written // self._read
        return DiskNeed(sum(own) + sum(common), copies + usual, max(0, proportional - usual))

    def learn(self, own_bytes: int, output_bytes: int) -> None:
        """Note an item that has succeeded."""
        self._outputs.append(output_bytes)
        if own_bytes:
            self._read += own_bytes
            self._written += output_bytes


class DiskAccount:
    """The reservations on one disk. Owners wait in the order of their arrival, and try again after `ROOM_RETRY_NS`.

    Each level of nesting is counted apart, as in `Capacity`, because outer calls wait for inner ones.
    """

    def __init__(self, disk: DiskGauge) -> None:
        self._disk = disk
        self._reserved: Counter[int] = Counter()
        """Bytes by level."""
        self.waiting: dict[Hashable, int] = {}
        """The level of each waiting owner."""
        self._idle_free = 0
        """The free space when nothing was last reserved. Items may have written more than their estimates since."""
        self._leaving = self._leaving_until = 0
        """At most so many bytes belong to items that have ended, and may be freed until that time."""

    def reserve(self, now: int, owner: Hashable, level: int, need: DiskNeed) -> DiskNeed | None:
        """Return what was reserved, or None if the owner has to wait. Raise `NeverFits`."""
        if need.total < NEGLIGIBLE_BYTES:
            self.withdraw(owner)
            return DiskNeed()
        self.waiting[owner] = level
        first = next(other for other, its_level in self.waiting.items() if its_level == level)
        if first != owner:
            return None
        free = self._disk.measure_free()
        if not self._reserved.total():
            self._idle_free = free
        # An item that writes nothing still holds a little, so that others wait for its inputs to leave.
        need = DiskNeed(
            need.inputs, max(need.written, NEGLIGIBLE_BYTES), min(need.guessed, free // GUESS_SHARE)
        )
        if self._reserved[level] + need.total > free and not self._may_try_anyway(now, level, need):
            return None
        self.withdraw(owner)
        self._reserved[level] += need.total
        return need

    def _may_try_anyway(self, now: int, level: int, need: DiskNeed) -> bool:
        """Return whether waiting would gain nothing. Raise `NeverFits`."""
        reserved = self._reserved[level]
        leaving = self._leaving if now < self._leaving_until else 0
        stored = self._disk.make_room(reserved + need.total, need.inputs)
        if stored is None:
            return False
        free = self._disk.measure_free()
        room = (
            max(free + reserved, self._idle_free) + stored
        )  # what others have pinned may be these very files
        if need.inputs > room + leaving:
            measured = max(
                free + stored, self._idle_free
            )  # `room` may count a file twice, and exceed the disk
            sizes = f"{need.inputs:,} bytes, but there is room for about {measured:,}"
            raise NeverFits(f"{NO_ROOM} {sizes}: {self._disk.explain_full()}")
        is_worth_waiting = any(free < size <= free + leaving for size in (need.inputs, need.total))
        return not (reserved or is_worth_waiting)

    def release(self, level: int, size: int) -> None:
        self._reserved[level] -= size

    def withdraw(self, owner: Hashable) -> None:
        self.waiting.pop(owner, None)

    def expect_freed(self, now: int, size: int) -> None:
        """Note files that nothing needs any more, but that may still be on the disk."""
        if size < NEGLIGIBLE_BYTES:  # such items never wait, and must not keep another waiting
            return
        if now >= self._leaving_until:
            self._leaving = 0
        self._leaving += size
        self.prolong_leaving(now)

    def prolong_leaving(self, now: int) -> None:
        """Note that outputs are still being sent."""
        self._leaving_until = now + LEAVING_NS
