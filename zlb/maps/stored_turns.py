"""Reports the stored results of a resumed map that has a halt rule as an undisturbed run would have reported them.

They are all known at the start, but the run may halt before their turn. This is the consumer's side of `HaltCounter`.
It looks only at the outcomes, so it is the same for an attached run and for a collected one.
"""

import os
import pickle
from collections import deque
from collections.abc import Iterable, Iterator
from tempfile import SpooledTemporaryFile
from typing import IO

from zlb.maps.halting import HaltRule
from zlb.maps.result_iterator import CallOutcome

HELD_BYTES_MAX = 16 << 20
"""Further stored results wait for their turn in a file."""


def take_turns[T](
    outcomes: Iterable[tuple[T, CallOutcome]], rule: HaltRule, total: int
) -> Iterator[tuple[T, CallOutcome]]:
    """Yield items with their outcomes, but no stored one that lies behind the halt. Stored ones come in order."""
    with SpooledTemporaryFile(HELD_BYTES_MAX) as file:
        turns: _Turns[T] = _Turns(rule, total, file)
        for item, outcome in outcomes:
            if outcome.is_resumed:
                turns.hold(item, outcome)
            else:
                turns.reached = max(turns.reached, outcome.number)
                yield from turns.release(has_ended=False)
                turns.count(outcome)
                yield item, outcome
            yield from turns.release(has_ended=False)
        yield from turns.release(has_ended=True)


class _Turns[T]:
    """The stored outcomes that wait in `file`, and the count of those that were reported."""

    def __init__(self, rule: HaltRule, total: int, file: IO[bytes]) -> None:
        self.reached = 0
        """The highest number of an item that has run. The map had not halted before it."""
        self._rule = rule
        self._left = rule.count_limit(total)
        self._reported = 0
        self._file = file
        self._held: deque[tuple[int, int]] = deque()
        """The number of each item, and its offset in the file."""

    def hold(self, item: T, outcome: CallOutcome) -> None:
        self._held.append((outcome.number, self._file.seek(0, os.SEEK_END)))
        pickle.dump((item, outcome), self._file, 5)

    def count(self, outcome: CallOutcome) -> None:
        self._reported += 1
        self._left -= self._rule.count_matching(1, outcome.error is not None)

    def release(self, has_ended: bool) -> Iterator[tuple[T, CallOutcome]]:
        while self._held:
            number, offset = self._held[0]
            is_next = has_ended or number == self._reported
            if not (number < self.reached or (is_next and self._left > 0)):
                return
            self._held.popleft()
            self._file.seek(offset)
            item, outcome = pickle.load(self._file)
            self.count(outcome)
            yield item, outcome
