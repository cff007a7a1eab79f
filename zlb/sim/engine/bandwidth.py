"""Simulates uplinks of limited bandwidth, with the bulk lanes that the real bus runs over them."""

from collections.abc import Callable, Hashable
from functools import partial

from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.core.timers import NEVER
from zlb.wire import codec
from zlb.wire.bulk_lane import BulkLanes, Reassembled
from zlb.wire.transport_messages import Fragment, FragmentAck

OVERHEAD_BYTES = 100
"""The headers of IP, TCP, ZMTP and CURVE on one message."""


class Bandwidth[Route: Hashable]:
    """Each machine has one FIFO uplink, which all its connections share. `transmit` puts a message on it."""

    def __init__(self, clock: Callable[[], int], transmit: Callable[[NodeId, Route, Message], bool]) -> None:
        self._clock, self._transmit = clock, transmit
        self.bytes_per_s: dict[NodeId, float] = {}
        """Machines that are not listed have no limit."""
        self._busy_until: dict[NodeId, int] = {}
        self._lanes: dict[NodeId, BulkLanes[Route]] = {}

    def lanes_of(self, machine: NodeId) -> BulkLanes[Route]:
        if machine not in self._lanes:
            self._lanes[machine] = BulkLanes(partial(self._transmit, machine))
        return self._lanes[machine]

    def deadline(self, machine: NodeId) -> int:
        return self._lanes[machine].tick_at if machine in self._lanes else NEVER

    def on_crash(self, machine: NodeId) -> None:
        self._lanes.pop(machine, None)

    def send(self, src: NodeId, route: Route, message: Message) -> bool:
        """Send a message directly or through the bulk lane. Return False if the lane is full."""
        head, content = codec.detach_content(message)
        lanes, frame = self.lanes_of(src), codec.encode(head)
        if lanes.takes(route, frame, content):
            return lanes.send(self._clock(), route, message, frame, content)
        return self._transmit(src, route, message)

    def occupy_uplink(self, src: NodeId, message: Message) -> int:
        """Return the time in ns until the last byte of the message has left."""
        if src not in self.bytes_per_s:
            return 0
        now, size = self._clock(), len(codec.encode(message)) + OVERHEAD_BYTES
        start = max(now, self._busy_until.get(src, 0))
        self._busy_until[src] = start + int(size * SECOND / self.bytes_per_s[src])
        return self._busy_until[src] - now

    def receive(self, receiver: NodeId, route: Route, message: Message) -> Message | None:
        """Return what the node gets to see of a message."""
        lanes = self.lanes_of(receiver)
        lanes.on_unlinked(route, message)
        if isinstance(message, FragmentAck):
            return lanes.on_ack(self._clock(), route, message)
        if not isinstance(message, Fragment):
            return message
        result = lanes.on_fragment(self._clock(), route, message)
        if not isinstance(result, Reassembled):
            return result
        return codec.attach_content(codec.decode(result.frame), result.content)
