"""The place of one reader among the collected items of a job."""

from collections.abc import Iterator

from zlb.jobs.submitter.collected import Collected, CollectedItem


class ItemCursor:
    """How far a reader has come. A failure counts only if no retry is going to replace it."""

    def __init__(self, collected: Collected, is_ordered: bool) -> None:
        self._collected = collected
        self._is_ordered = is_ordered
        self._next_number = 0
        self._after = 0, 0
        self._postponed: set[int] = set()
        """Items that had failed in an earlier round."""
        self._failed: set[int] = set()
        """Items whose failure was yielded, so that a retry that begins later does not yield them again."""

    def take(self, current_round: int | None, is_last: bool = True) -> Iterator[CollectedItem]:
        """`current_round` is None once the job has ended. With `is_last`, gaps do not hold up the items behind them."""
        if self._is_ordered:
            return self._take_in_order(current_round, is_last)
        return self._take_as_arrived(current_round)

    def _take_in_order(self, current_round: int | None, is_last: bool) -> Iterator[CollectedItem]:
        while page := self._collected.list_by_number(self._next_number):
            for item in page:
                is_final = _is_final(item, current_round)
                if not (is_final or is_last):
                    return
                self._next_number = item.number + 1
                if is_final:
                    yield item

    def _take_as_arrived(self, current_round: int | None) -> Iterator[CollectedItem]:
        while page := self._collected.list_by_arrival(self._after):
            for item in page:
                assert item.delivery is not None
                self._after = item.delivery, item.offset
                if not _is_final(item, current_round):
                    self._postponed.add(item.number)
                elif item.number not in self._failed:
                    self._postponed.discard(item.number)
                    if item.has_failed:
                        self._failed.add(item.number)
                    yield item
        if current_round is None:  # the retry was cancelled before it reached these
            yield from (self._collected.list_by_number(number)[0] for number in sorted(self._postponed))


def _is_final(item: CollectedItem, current_round: int | None) -> bool:
    is_pending = item.has_failed and current_round is not None and item.round < current_round
    return item.delivery is not None and not is_pending
