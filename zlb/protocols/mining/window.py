"""The sliding window of verified work that a block's reward is split over (pay per last N shares, PPLNS)."""

from collections import Counter
from collections.abc import Mapping
from typing import NamedTuple

from zlb.core.limits import PAYOUT_ACCOUNTS_MAX

SLICES = 64
"""The window moves in steps of this fraction of its size, which bounds its memory."""
LOCAL_WORKER, STRATUM_WORKER = "local", "stratum miners"
"""The miner's own threads, and all its Stratum miners together. No node can have a space in its name."""


class Account(NamedTuple):
    """Work stays with the address that its worker had at the time. Without one, it belongs to the current operator."""

    worker: str
    address: str


class WorkWindow:
    """Holds the last `size` hashes, and up to one slice more. With a size of None nothing expires."""

    def __init__(self, size: int | None, slices: Mapping[int, Counter[Account]] | None = None) -> None:
        self.size = size
        self.slices = dict(sorted((slices or {0: Counter()}).items()))
        self.work: Counter[Account] = sum(self.slices.values(), Counter())
        self.unsaved: set[int] = set()
        """Numbers of slices that were changed or removed."""

    def add(self, account: Account, hashes: int) -> None:
        if account not in self.work and len(self.work) >= PAYOUT_ACCOUNTS_MAX:
            smallest = min(self.work, key=self.work.__getitem__)
            if self.work[smallest] > hashes:
                return
            self.remove(smallest)
        number = next(reversed(self.slices))
        if self.size is not None and self.slices[number].total() * SLICES >= self.size:
            number += 1
            self.slices[number] = Counter()
            self._expire(self.size)
        self.slices[number][account] += hashes
        self.work[account] += hashes
        self.unsaved.add(number)

    def remove(self, account: Account) -> None:
        del self.work[account]
        self.unsaved.update(number for number, work in self.slices.items() if work.pop(account, 0))

    def _expire(self, size: int) -> None:
        for number, oldest in list(self.slices.items()):
            if self.work.total() - oldest.total() < size:
                return
            self.work -= self.slices.pop(number)
            self.unsaved.add(number)
