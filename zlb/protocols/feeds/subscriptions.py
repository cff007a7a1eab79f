"""Which server of a pushed feed serves which sink: a table that all servers share, and rules that balance it.

Load is pushes an hour, in whole numbers, so that all servers calculate the same from the same table.
"""

from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Collection, Iterable
from zlib import crc32

from zlb.core.limits import SECOND
from zlb.wire.feed_messages import Subscription

HOUR_NS = 3600 * SECOND
NOBODY = ""
"""Stands for a server if the sink has left, or waits for one."""


def calculate_load(row: Subscription) -> int:
    """Return how many pushes an hour a sink wants."""
    return HOUR_NS // row.every_ns


class SubscriptionTable:
    """One row for each sink. The row with the greater (epoch, server) is valid, so that all tables converge."""

    def __init__(self) -> None:
        self.by_sink: dict[str, Subscription] = {}
        self.by_server: defaultdict[str, dict[str, Subscription]] = defaultdict(dict)
        self.loads: defaultdict[str, int] = defaultdict(int)
        """Pushes an hour of each server."""
        self._checksums: defaultdict[str, int] = defaultdict(int)

    def find_epoch(self, sink: str) -> int:
        """Return since which epoch the present server of `sink` serves it; 0 if there is none."""
        return self.by_sink[sink].epoch if sink in self.by_sink else 0

    def merge(self, row: Subscription) -> bool:
        """Take in a row. Return false if ours is as new."""
        known = self.by_sink.get(row.sink)
        if known is not None:
            if (row.epoch, row.server) <= (known.epoch, known.server):
                return False
            self.remove(row.sink)
        self.by_sink[row.sink] = self.by_server[row.server][row.sink] = row
        self.loads[row.server] += calculate_load(row)
        self._checksums[row.server] ^= _hash(row)
        return True

    def remove(self, sink: str) -> None:
        """Remove the row of a sink."""
        row = self.by_sink.pop(sink)
        del self.by_server[row.server][sink]
        self.loads[row.server] -= calculate_load(row)
        self._checksums[row.server] ^= _hash(row)

    def summarize(self, server: str) -> tuple[int, int]:
        """Return how many sinks a server has, and a checksum of their rows."""
        return len(self.by_server[server]), self._checksums[server]

    def find_unserved(self, alive: Collection[str]) -> list[Subscription]:
        """Return the rows of sinks whose server is not among those."""
        servers = [server for server, rows in self.by_server.items() if rows and server not in alive]
        return [row for server in servers for row in self.by_server[server].values()]


def _hash(row: Subscription) -> int:
    return crc32(f"{row.sink} {row.epoch}".encode())


def share_sinks(rows: Iterable[Subscription], loads: dict[str, int]) -> dict[str, str]:
    """Return a server for each sink: the largest load first, to the least busy server (LPT, Graham 1969).

    `loads` are those of the servers that live. Equal arguments give equal results on all servers, so no vote is needed.
    """
    loads, chosen = dict(loads), {}
    for row in sorted(rows, key=lambda row: (-calculate_load(row), row.sink)):
        server = min(loads, key=lambda server: (loads[server], server))
        loads[server] += calculate_load(row)
        chosen[row.sink] = server
    return chosen


def find_moves(table: SubscriptionTable, servers: Iterable[str], most: int) -> list[tuple[Subscription, str]]:
    """Return at most `most` sinks that should move, each with its new server, to make the loads equal.

    Each takes about half the difference between the busiest and the idlest server, so that few sinks move.
    """
    loads = {server: table.loads[server] for server in servers}
    movable: dict[str, list[Subscription]] = {}
    moves: list[tuple[Subscription, str]] = []
    while loads and len(moves) < most:
        busiest = max(loads, key=lambda server: (loads[server], server))
        idlest = min(loads, key=lambda server: (loads[server], server))
        gap = loads[busiest] - loads[idlest]
        if busiest not in movable:
            theirs = table.by_server[busiest].values()
            movable[busiest] = sorted(theirs, key=lambda row: (calculate_load(row), row.sink))
        rows = movable[busiest]
        end = bisect_left(rows, gap, key=calculate_load)
        if not end:
            break
        half = bisect_right(rows, gap // 2, key=calculate_load)
        row = rows.pop(half - 1 if half else 0)
        loads[busiest] -= calculate_load(row)
        loads[idlest] += calculate_load(row)
        moves.append((row, idlest))
    return moves
