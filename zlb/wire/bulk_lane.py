"""Carries large messages in paced fragments, so that a slow link is neither blocked nor mistaken for a dead one.

At 256 kbit/s a message of 1 MiB takes 33 s. Handed to TCP whole, it holds up every heartbeat, its receiver hears
nothing, and each retry queues another copy. So large messages wait here instead, and only a `SendWindow` of fragments
is in the network. Small messages overtake them, a retry of a waiting message is dropped, and both ends see progress.

Messages of one kind keep their order, and kinds take turns. Nothing is retransmitted: if a connection breaks, the
messages it was carrying are lost, as any message may be. The bus and the simulator both run this code.

Bulk data shares the link's connection. A second one would still fill the router's queue ahead of heartbeats.
"""

from collections import Counter, deque
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from zlb.core import limits
from zlb.core.errors import ErrorCode, RemoteProtocolError
from zlb.core.message import Message
from zlb.core.timers import NEVER
from zlb.wire.capabilities import Capability
from zlb.wire.codec import HEADER_BYTES, KINDS, Frame, find_bytes_max
from zlb.wire.file_messages import FileRequest
from zlb.wire.messages import Hello, Welcome
from zlb.wire.retry_keys import find_retry_key
from zlb.wire.send_window import SendWindow
from zlb.wire.transport_messages import CircuitData, Fragment, FragmentAck, TransferProgress

SUMMARY_BYTES = 128
"""So much of each end of a frame is hashed to find a possible duplicate."""
TRANSFER_OVERHEAD_BYTES = 1024
"""The bookkeeping of a waiting message, which counts towards the queue's bound."""


class Reassembled(NamedTuple):
    """The frames of a message whose last fragment has arrived."""

    frame: Frame
    content: Frame


@dataclass(slots=True, eq=False)
class _Transfer:
    kind: int
    head: bytes
    payload: memoryview
    summary: Hashable
    first_sequence: int = 0
    sent: int = 0

    @property
    def cost(self) -> int:
        return len(self.head) + len(self.payload) + TRANSFER_OVERHEAD_BYTES


class _Unacked(NamedTuple):
    sequence: int
    size: int
    sent_at: int
    in_flight: int
    transfer: _Transfer | None
    """None for a probe."""
    is_last: bool


class _Partial(NamedTuple):
    transfer: int
    size: int
    head: bytes
    data: bytearray


@dataclass(slots=True)
class _Lane:
    """Both directions of one connection."""

    window: SendWindow
    holder: str
    """Whose quota its incoming payloads use; empty for none."""
    waiting: dict[int, deque[_Transfer]] = field(default_factory=dict)
    """Transfers with unsent bytes, by kind. The first `BULK_STREAMS_MAX` kinds take turns."""
    turn: int = 0
    held: dict[Hashable, _Transfer] = field(default_factory=dict)
    """Transfers that are waiting or unacknowledged, by summary."""
    held_bytes: int = 0
    unacked: deque[_Unacked] = field(default_factory=deque)
    in_flight: int = 0
    partial: dict[int, _Partial] = field(default_factory=dict)
    """Incoming payloads, by kind."""
    active_at: int = 0
    """When the other end was last heard, or an idle lane began to send."""
    acked_at: int = 0
    progress_at: dict[int, int] = field(default_factory=dict)
    """The earliest time of the next `TransferProgress`, by kind."""


class BulkLanes[Route: Hashable]:
    """The bulk lanes of one node. `transmit` puts a message on a connection, and returns whether it could.

    Connections for which `find_holder` returns the same name share a quota, so that no one sender takes all buffers.
    """

    def __init__(
        self,
        transmit: Callable[[Route, Fragment | FragmentAck], bool],
        find_holder: Callable[[Route], str] = lambda route: "",
    ) -> None:
        self._transmit, self._find_holder = transmit, find_holder
        self._capable: dict[Route, None] = {}
        """Connections whose other end has a bulk lane, the latest announcement last."""
        self._lanes: dict[Route, _Lane] = {}
        self.backlogged: set[Route] = set()
        """Connections with waiting transfers. Small messages to all others need not ask `takes`."""
        self.delivered_bytes = 0
        """The size of all acknowledged fragments. Those that a relay carries count only inside their circuit."""
        self._sequence = 0
        self._partial_bytes = 0
        self._partial_bytes_of: Counter[str] = Counter()
        self.tick_at = NEVER
        """The time in ns at which to call `on_tick`."""

    def on_unlinked(self, route: Route, message: Message) -> None:
        """Learn from a greeting, or from a message outside a link, whether the other end has a bulk lane."""
        if isinstance(message, Hello | Welcome):
            if Capability.BULK_LANE not in message.software.capabilities:
                self.forget(route)
                return
        elif isinstance(message, FileRequest) and message.has_bulk_lane:
            if route not in self._capable:  # File servers send no WELCOME, so this is their announcement.
                self._transmit(route, FragmentAck(0))
        elif not isinstance(message, FragmentAck):
            return
        self._capable.pop(route, None)
        self._capable[route] = None
        if len(self._capable) > limits.CONNECTIONS_KNOWN_MAX:
            self.forget(next(iter(self._capable)))

    def forget(self, route: Route) -> None:
        """Drop everything about a connection."""
        self._capable.pop(route, None)
        self._drop_lane(route)

    def on_tick(self, now: int) -> None:
        """Free idle lanes, and probe stalled ones: a reconnect may have swallowed their whole window."""
        for route, lane in list(self._lanes.items()):
            if now - lane.active_at >= limits.BULK_IDLE_NS:
                self._drop_lane(route)
            elif lane.unacked and now - lane.acked_at >= limits.BULK_PROBE_NS:
                self._probe(now, route, lane)
        self.tick_at = now + limits.BULK_PROBE_NS if self._lanes else NEVER

    # -- sending

    def takes(self, route: Route, frame: Frame, content: Frame) -> bool:
        """Return whether a message belongs in the lane: it is large, or one of its kind is waiting."""
        if len(content or frame) > find_bytes_max(frame[HEADER_BYTES - 1]):
            return False  # The receiver refuses it, and says why.
        if len(frame) + len(content) > limits.BULK_BYTES_MIN:
            return route in self._capable
        return route in self.backlogged and frame[HEADER_BYTES - 1] in self._lanes[route].waiting

    def send(self, now: int, route: Route, message: Message, frame: Frame, content: Frame) -> bool:
        """Queue a message that the lane `takes`, without copying its payload. Return False if it is lost."""
        lane = self._open_lane(now, route)
        head, payload = bytes(frame) if content else b"", memoryview(content or frame)
        retry_key = find_retry_key(message)
        summary = retry_key or (
            head,
            len(payload),
            bytes(payload[:SUMMARY_BYTES]),
            bytes(payload[-SUMMARY_BYTES:]),
        )
        earlier = lane.held.get(summary)
        # Views compare far more slowly than bytes.
        if earlier and (retry_key or bytes(earlier.payload) == bytes(payload)):
            return True
        transfer = _Transfer(frame[HEADER_BYTES - 1], head, payload, summary)
        if lane.held_bytes + transfer.cost > limits.BULK_QUEUE_BYTES_MAX:
            return False
        if not lane.unacked:
            if not lane.acked_at:  # An empty fragment measures the base round trip.
                self._probe(now, route, lane)
            lane.active_at = lane.acked_at = now
        lane.held[summary] = transfer
        lane.held_bytes += transfer.cost
        lane.waiting.setdefault(transfer.kind, deque()).append(transfer)
        self._fill(now, route, lane, lane.window.size)
        return route in self._lanes

    def flush(self, now: int, route: Route) -> None:
        """Send a short backlog regardless of the window, because the connection is about to close."""
        if route in self.backlogged and self._lanes[route].held_bytes <= limits.MESSAGE_BYTES_MAX:
            self._fill(now, route, self._lanes[route], limits.MESSAGE_BYTES_MAX)

    def on_ack(self, now: int, route: Route, ack: FragmentAck) -> TransferProgress | None:
        """Send what the window now allows."""
        lane = self._lanes.get(route)
        if lane is None or not lane.unacked or not lane.unacked[0].sequence <= ack.sequence <= self._sequence:
            return None
        lane.active_at = lane.acked_at = now
        while lane.unacked and lane.unacked[0].sequence <= ack.sequence:
            acked = lane.unacked.popleft()
            lane.in_flight -= acked.size
            if acked.transfer is not None and KINDS.get(acked.transfer.kind) is not CircuitData:
                self.delivered_bytes += acked.size
            if acked.transfer is not None and acked.is_last:
                _release(lane, acked.transfer)
        lane.window.on_ack(now, now - acked.sent_at, acked.in_flight)
        transfer = acked.transfer
        if ack.is_dropped and transfer is not None and transfer.sent < len(transfer.payload):
            transfer.sent = len(transfer.payload)
            _dequeue(lane, transfer.kind)
            _release(lane, transfer)
        self._fill(now, route, lane, lane.window.size)
        if transfer is None or ack.is_dropped or not lane.in_flight:
            return None
        return self.note_progress(now, route, transfer.kind)

    def _fill(self, now: int, route: Route, lane: _Lane, window: int) -> None:
        while lane.waiting and lane.in_flight < window:
            lane.turn = (lane.turn + 1) % min(len(lane.waiting), limits.BULK_STREAMS_MAX)
            transfer = next(islice(lane.waiting.values(), lane.turn, None))[0]
            if not self._transmit(route, self._cut_fragment(now, lane, transfer)):
                self._drop_lane(route)
                return
        if lane.waiting:
            self.backlogged.add(route)
        else:
            self.backlogged.discard(route)

    def _cut_fragment(self, now: int, lane: _Lane, transfer: _Transfer) -> Fragment:
        self._sequence += 1
        offset, total, head = transfer.sent, len(transfer.payload), b""
        if not offset:
            transfer.first_sequence, head = self._sequence, transfer.head
        data = transfer.payload[offset : offset + min(lane.window.fragment_bytes, limits.BULK_DATA_BYTES_MAX)]
        transfer.sent += len(data)
        size, is_last = len(head) + len(data), transfer.sent == total
        lane.in_flight += size
        lane.unacked.append(_Unacked(self._sequence, size, now, lane.in_flight, transfer, is_last))
        if is_last:
            _dequeue(lane, transfer.kind)
        return Fragment(self._sequence, transfer.kind, transfer.first_sequence, total, offset, head, data)

    def _probe(self, now: int, route: Route, lane: _Lane) -> None:
        self._sequence += 1
        if lane.unacked and lane.unacked[-1].transfer is None and now - lane.acked_at > limits.BULK_IDLE_NS:
            lane.unacked.pop()  # The other end sends but never acknowledges.
        # The bytes ahead of it may be lost, so a probe must not count them as delivered.
        lane.unacked.append(_Unacked(self._sequence, 0, now, 0, None, False))
        self._transmit(route, Fragment(self._sequence))

    # -- receiving

    def on_fragment(
        self, now: int, route: Route, fragment: Fragment
    ) -> Reassembled | TransferProgress | None:
        """Acknowledge a fragment. Raises `RemoteProtocolError` if it does not fit its payload."""
        if fragment.offset + len(fragment.data) > fragment.size:
            raise RemoteProtocolError(ErrorCode.MALFORMED, "a fragment extends beyond its message")
        if fragment.size > find_bytes_max(fragment.kind):
            raise RemoteProtocolError(
                ErrorCode.MALFORMED, f"a fragment of a message of {fragment.size} bytes"
            )
        if len(fragment.data) == fragment.size:
            self._transmit(route, FragmentAck(fragment.sequence))
            return _reassemble(fragment.head, fragment.data) if fragment.size else None
        lane = self._open_lane(now, route)
        lane.active_at = now
        partial = self._find_partial(lane, fragment)
        self._transmit(route, FragmentAck(fragment.sequence, is_dropped=partial is None))
        if partial is None:
            return None
        partial.data.extend(fragment.data)
        self._count_partial(lane, len(fragment.data))
        if len(partial.data) < partial.size:
            return self.note_progress(now, route, fragment.kind)
        self._drop_partial(lane, fragment.kind)
        return _reassemble(partial.head, memoryview(partial.data).toreadonly())

    def note_progress(self, now: int, route: Route, kind: int) -> TransferProgress | None:
        """Return `TransferProgress` for a kind of message, unless the node has just been told."""
        lane = self._open_lane(now, route)
        if now < lane.progress_at.get(kind, 0):
            return None
        lane.progress_at[kind] = now + limits.BULK_PROGRESS_NS
        return TransferProgress(KINDS.get(kind))

    def _find_partial(self, lane: _Lane, fragment: Fragment) -> _Partial | None:
        """Return the payload that a fragment starts or continues; None after a gap, or if memory is short."""
        if not fragment.offset:
            self._drop_partial(lane, fragment.kind)
            if len(lane.partial) >= limits.BULK_STREAMS_MAX:  # The sender has abandoned one of them.
                self._drop_partial(lane, next(iter(lane.partial)))
            lane.partial[fragment.kind] = _Partial(
                fragment.transfer, fragment.size, fragment.head, bytearray()
            )
            self._count_partial(lane, len(fragment.head))
        partial = lane.partial.get(fragment.kind)
        if (
            partial is not None
            and (partial.transfer, partial.size) == (fragment.transfer, fragment.size)
            and len(partial.data) == fragment.offset
            and self._partial_bytes + len(fragment.data) <= limits.BULK_PARTIAL_BYTES_MAX
            and self._partial_bytes_of[lane.holder] + len(fragment.data)
            <= limits.BULK_PARTIAL_PER_HOLDER_BYTES_MAX
        ):
            return partial
        self._drop_partial(lane, fragment.kind)
        return None

    def _drop_partial(self, lane: _Lane, kind: int) -> None:
        if partial := lane.partial.pop(kind, None):
            self._count_partial(lane, -len(partial.head) - len(partial.data))

    def _count_partial(self, lane: _Lane, size: int) -> None:
        self._partial_bytes += size
        if lane.holder:
            self._partial_bytes_of[lane.holder] += size
            if not self._partial_bytes_of[lane.holder]:
                del self._partial_bytes_of[lane.holder]

    def _open_lane(self, now: int, route: Route) -> _Lane:
        lane = self._lanes.get(route)
        if lane is None:
            window = SendWindow(len(self.backlogged))
            lane = self._lanes[route] = _Lane(window, self._find_holder(route), active_at=now)
            self.tick_at = min(self.tick_at, now + limits.BULK_PROBE_NS)
        return lane

    def _drop_lane(self, route: Route) -> None:
        self.backlogged.discard(route)
        if lane := self._lanes.pop(route, None):
            for kind in list(lane.partial):
                self._drop_partial(lane, kind)


def _dequeue(lane: _Lane, kind: int) -> None:
    queue = lane.waiting[kind]
    queue.popleft()
    if not queue:
        del lane.waiting[kind]
    elif len(lane.waiting) > limits.BULK_STREAMS_MAX:  # Make way for a kind that has had no turn.
        lane.waiting[kind] = lane.waiting.pop(kind)


def _release(lane: _Lane, transfer: _Transfer) -> None:
    lane.held_bytes -= transfer.cost
    if lane.held.get(transfer.summary) is transfer:
        del lane.held[transfer.summary]


def _reassemble(head: bytes, payload: Frame) -> Reassembled:
    return Reassembled(head, payload) if head else Reassembled(payload, b"")
