"""Sends items to other nodes in batches, and repeats each until it is acknowledged."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from itertools import islice

from zlb.core.ids import NodeId
from zlb.core.limits import MS, SECOND, TASKS_BYTES_PER_MESSAGE, TASKS_IN_FLIGHT_MAX, TASKS_PER_MESSAGE_MAX
from zlb.core.timers import NEVER, Backoff

RETRY_NS_MIN, RETRY_NS_MAX = 200 * MS, 2 * SECOND
"""First wait for an answer before items are sent again, and the longest."""


@dataclass(slots=True)
class _Receiver[Item]:
    """The items for one node, by task."""

    backoff: Backoff[int]
    retry_at: int = NEVER
    unsent: dict[str, Item] = field(default_factory=dict)
    sent: dict[str, Item] = field(default_factory=dict)


class Outbox[Item]:
    """Sends each item at once, and again after waits that double from `RETRY_NS_MIN` to `RETRY_NS_MAX`."""

    def __init__(self) -> None:
        self._lanes: dict[NodeId, _Receiver[Item]] = {}
        self._fresh: dict[NodeId, None] = {}
        """Nodes for which something waits that was never sent, in the order it came."""
        self.retry_at = NEVER
        """ns; when something has to be sent again. To be read only."""

    def put(self, to: NodeId, task: str, item: Item) -> None:
        """Send `item`, which is about `task`, to `to`."""
        self._lanes.setdefault(to, _Receiver(Backoff(RETRY_NS_MIN, RETRY_NS_MAX))).unsent[task] = item
        self._fresh[to] = None

    def holds(self, to: NodeId, task: str) -> bool:
        """Return whether `to` has not acknowledged the item about `task`."""
        lane = self._lanes.get(to)
        return lane is not None and (task in lane.sent or task in lane.unsent)

    def acknowledge(self, to: NodeId, task: str) -> Item | None:
        """Remove and return the item that `to` has received; None if that was known."""
        lane = self._lanes.get(to)
        if lane is None:
            return None
        item = lane.sent.pop(task, None)
        if item is None:
            item = lane.unsent.pop(task, None)
        else:
            lane.backoff.reset()
        if lane.unsent:
            self._fresh[to] = None
        elif not lane.sent:
            self.forget(to)
        return item

    def postpone(self, to: NodeId, until: int) -> None:
        if lane := self._lanes.get(to):
            lane.retry_at = max(lane.retry_at, until)
            self._find_retry()

    def forget(self, to: NodeId) -> None:
        """Remove all items for `to`."""
        if self._lanes.pop(to, None) is not None:
            self._find_retry()
        self._fresh.pop(to, None)

    def take_due(self, now: int) -> Iterable[tuple[NodeId, list[Item]]]:
        """Return what is due, in batches that fit a message."""
        if not self._fresh and now < self.retry_at:
            return ()
        due = list(self._take(now))
        self._find_retry()
        return due

    def _find_retry(self) -> None:
        self.retry_at = min((lane.retry_at for lane in self._lanes.values()), default=NEVER)

    def _take(self, now: int) -> Iterator[tuple[NodeId, list[Item]]]:
        for to, lane in self._lanes.items():
            if now >= lane.retry_at:
                lane.backoff.take()  # that wait is over
                lane.retry_at = now + lane.backoff.wait
                yield from ((to, batch) for batch in split_into_batches(list(lane.sent.values())))
        if not self._fresh:
            return
        fresh, self._fresh = self._fresh, {}
        for to in fresh:
            lane = self._lanes[to]
            room = TASKS_IN_FLIGHT_MAX - len(lane.sent)
            tasks = list(islice(lane.unsent, max(0, room)))
            if not tasks:
                continue
            items = [lane.unsent.pop(task) for task in tasks]
            lane.sent.update(zip(tasks, items, strict=True))
            lane.retry_at = min(lane.retry_at, now + lane.backoff.wait)
            yield from ((to, batch) for batch in split_into_batches(items))


def split_into_batches[Item](items: list[Item]) -> Iterator[list[Item]]:
    """Split `items` so that each part fits a message."""
    batch: list[Item] = []
    size = 0
    for item in items:
        needed = _estimate_bytes(item)
        if batch and (len(batch) == TASKS_PER_MESSAGE_MAX or size + needed > TASKS_BYTES_PER_MESSAGE):
            yield batch
            batch, size = [], 0
        batch.append(item)
        size += needed
    if batch:
        yield batch


def _estimate_bytes(item: object) -> int:
    """Return about how many bytes an item takes: parameters, hits and values count, the rest is small."""
    data = getattr(item, "params", b"") or getattr(item, "value", b"")
    return len(data) + len(getattr(item, "feeds", b"")) + 76 * len(getattr(item, "hits", ())) + 128
