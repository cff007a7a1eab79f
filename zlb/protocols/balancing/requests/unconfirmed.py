"""Remembers the attempts or replies that the other end of one link has not confirmed.

`Outbox` repeats all its items every 200 ms, which would multiply the traffic of large arguments. Here an item is
repeated only if it is old and cannot be in transit any more. The client's polls are the clock for both ends.
"""

from zlb.core.limits import BULK_STALL_NS, SECOND
from zlb.protocols.balancing.outbox import split_into_batches
from zlb.wire.request_messages import RequestReply, SentRequest

RESEND_NS = SECOND


class Unconfirmed[Item: (SentRequest, RequestReply)]:
    """The unconfirmed items for one node, by the decimal numbers that confirmations name."""

    def __init__(self) -> None:
        self._items: dict[str, tuple[Item, int]] = {}
        """Each with the time when it was last sent, in the order in which they were added."""
        self._due: list[Item] = []
        self._arrived_until = 0
        """When the latest confirmed item was sent. Messages keep their order, so earlier ones are not in transit."""
        self._moving_until = 0

    def __bool__(self) -> bool:
        return bool(self._items)

    @property
    def first_number(self) -> int:
        """The number of the oldest item; 0 if there is none."""
        return int(next(iter(self._items), 0))

    def add(self, now: int, item: Item) -> None:
        self._items[str(item.number)] = item, now
        self._due.append(item)

    def confirm(self, number: str) -> Item | None:
        """Remove and return an item; None if it was confirmed before."""
        if number not in self._items:
            return None
        item, sent_at = self._items.pop(number)
        self._arrived_until = max(self._arrived_until, sent_at)
        return item

    def on_progress(self, now: int) -> None:
        """Note that a large message of these items is on its way."""
        self._moving_until = now + BULK_STALL_NS

    def repeat_lost(self, now: int) -> None:
        for number, (item, sent_at) in list(self._items.items()):
            may_be_in_transit = now < self._moving_until and sent_at >= self._arrived_until
            if now - sent_at >= RESEND_NS and not may_be_in_transit:
                self._items[number] = item, now
                self._due.append(item)

    def take_due(self) -> list[tuple[Item, ...]]:
        """Return what is to be sent now, in batches that fit a message."""
        due, self._due = self._due, []
        if len(due) == 1:  # the usual case, which needs no sizes
            return [(due[0],)]
        return [tuple(batch) for batch in split_into_batches(due)]
