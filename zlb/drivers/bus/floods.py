"""Gives back-pressure to a link that floods a bus.

A socket that one link keeps full is read a tenth of the time. A rate limit would cost as much to enforce as the
messages cost to handle.
"""

import time
from collections import Counter
from collections.abc import Mapping

from zlb.core import limits
from zlb.core.ids import NodeId
from zlb.drivers.bus.link_guard import Route, Socket
from zlb.drivers.bus.sockets import PolledSockets


class FloodControl:
    """The sockets of a bus that are flooded. `nodes` is the bus's live table of links, and `counts` its counters."""

    def __init__(self, sockets: PolledSockets, nodes: Mapping[Route, NodeId], counts: Counter[str]) -> None:
        self._sockets = sockets
        self._nodes = nodes
        self._counts = counts
        self.busy_ns: dict[Socket, int] = {}
        """Time spent on sockets that have been full of messages of one link. To be read only."""
        self.resting: dict[Socket, int] = {}
        """Sockets that are left alone, and until when, in ns. To be read only."""

    def find_allowance(self, socket: Socket) -> tuple[int, int]:
        """Return how many messages and bytes the bus may read from a socket in one turn."""
        if socket in self.busy_ns:
            return limits.FLOOD_DRAIN_MAX, limits.FLOOD_BYTES_MAX
        return limits.DRAIN_MAX, limits.DRAIN_BYTES_MAX

    def on_calm(self, socket: Socket) -> None:
        """Called when a socket has run empty early in its turn, or was filled by a paced transfer."""
        self.busy_ns.pop(socket, None)

    def on_full(self, socket: Socket, began_ns: int, samples: list[Route]) -> None:
        """Leave a socket alone for a while if most of its messages come from one of several links, and go on and on."""
        source, times = Counter(samples).most_common(1)[0]
        if 2 * times <= len(samples):
            return
        if not self._nodes.keys() - {source}:  # it holds up nobody else
            return
        now = time.monotonic_ns()
        spent_ns = now - began_ns
        self.busy_ns[socket] = self.busy_ns.get(socket, 0) + spent_ns
        if self.busy_ns[socket] > limits.FLOOD_NS and not socket.closed:
            self.resting[socket] = now + min(limits.FLOOD_REST * spent_ns, limits.FLOOD_REST_NS_MAX)
            self._sockets.poller.unregister(socket)
            self._counts[f"flood of {self._nodes.get(source, 'strangers')}"] += 1

    def on_tick(self, now: int) -> None:
        """Have the sockets read again whose rest is over."""
        for socket, until in list(self.resting.items()):
            if now >= until:
                del self.resting[socket]
                self._sockets.watch(socket)

    def forget(self, socket: Socket) -> None:
        self.resting.pop(socket, None)
        self.busy_ns.pop(socket, None)
