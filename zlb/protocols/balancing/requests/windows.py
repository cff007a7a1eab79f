"""How many requests of one `Wanted` a client keeps at peers. The others wait in it for any replica."""

from typing import NamedTuple

from zlb.wire.request_messages import RequestsOffer

REQUESTS_PER_WORKER = 16
BYTES_PER_WORKER = 8 << 20
BATCHES_PER_WORKER = 2
"""The window holds at least one batch that runs and one that waits."""
BYTES_GROWTH_MAX = 4
"""Its bytes grow with its requests only up to this factor, because the queues of peers are bounded."""


class Window(NamedTuple):
    """The room for requests at one replica, or at several together."""

    workers: int = 0
    requests: int = 0
    bytes: int = 0

    def add(self, other: Window, sign: int = 1) -> Window:
        return Window(*(mine + sign * theirs for mine, theirs in zip(self, other, strict=True)))


def size_window(offer: RequestsOffer, task: str) -> Window:
    batch = dict(zip(offer.tasks, offer.batches, strict=False)).get(task, 1)
    requests = max(REQUESTS_PER_WORKER, BATCHES_PER_WORKER * batch)
    size = int(BYTES_PER_WORKER * min(requests / REQUESTS_PER_WORKER, BYTES_GROWTH_MAX))
    return Window(offer.workers, offer.workers * requests, offer.workers * size)
