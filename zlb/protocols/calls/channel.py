"""Exactly-once, ordered delivery between a submitter and one peer, across any number of connections.

Items and pieces of blobs are numbered separately, so that calls never wait behind bulk data. A timeout cannot tell a
slow link from a lost message, so it only sends a probe. The probe queues behind the data, and what is missing when it
arrives was lost.
"""

from collections import deque
from collections.abc import Container, Sequence
from typing import Protocol

from zlb.core import limits
from zlb.core.limits import MS, SECOND
from zlb.core.timers import NEVER
from zlb.protocols.calls.result_part import ResultPart
from zlb.wire.call_messages import BlobPiece, CallFrame, ChannelMessage, FrameItem, RunAck

ACK_DELAY_NS = 50 * MS
"""An acknowledgement waits this long for a frame to carry it."""
PIECES_PER_ACK = 8
"""A quarter of what may be in flight."""
PROBE_NS, PROBE_NS_MAX = 400 * MS, 3 * SECOND
ITEM_BYTES = 64
"""An upper bound for an item without its data and lists."""
ID_BYTES = 9
PACED_BYTES = 16 * 1024
"""A frame of this size is certainly paced by the bus."""


class BlobData(Protocol):
    id: int
    size: int
    is_streamed: bool
    """It may be larger than the memory, so it is only read in pieces."""
    is_lent: bool
    """It is from `Grid.put`, and so is meant for many calls."""
    origin: ResultPart | None
    """Where a peer probably has the same content."""
    cache_name: bytes
    """Its digest, if peers should keep it between runs; otherwise empty."""
    holder: bytes | None
    """The machine that had it earlier, as `name_holder` names it. Empty if none is known; None before looking."""
    is_being_named: bool
    """Whether any of these is being looked up."""

    @property
    def location(self) -> str:
        """Where another process on this machine finds its file."""

    def read(self, offset: int, size: int) -> memoryview: ...

    def to_bytes(self) -> bytes: ...


class _NumberedStream[M: (CallFrame, BlobPiece)]:
    """Both directions of one kind of message."""

    def __init__(self) -> None:
        self.sent = self.received = self.bytes_in_flight = 0
        self.in_flight: dict[int, tuple[M, int, BlobData | None]] = {}
        """With its size, and the blob that must not be released before it has arrived."""
        self._early: dict[int, M] = {}

    @property
    def has_room(self) -> bool:
        return (
            len(self.in_flight) < limits.CALL_FRAMES_MAX
            and self.bytes_in_flight < limits.CALL_BYTES_IN_FLIGHT_MAX
        )

    def add(self, message: M, size: int, blob: BlobData | None = None) -> M:
        self.in_flight[self.sent] = message, size, blob
        self.sent += 1
        self.bytes_in_flight += size
        return message

    def acknowledge(self, count: int) -> bool:
        confirmed = range(self.sent - len(self.in_flight), min(count, self.sent))
        for sequence in confirmed:
            self.bytes_in_flight -= self.in_flight.pop(sequence)[1]
        return bool(confirmed)

    def find(self, sequences: Sequence[int]) -> list[M]:
        return [self.in_flight[sequence][0] for sequence in sequences if sequence in self.in_flight]

    def accept(self, message: M) -> list[M]:
        """Return the messages that are now in order."""
        if message.sequence == self.received and not self._early:
            self.received += 1
            return [message]
        if 0 <= message.sequence - self.received < limits.CALL_FRAMES_MAX:
            self._early[message.sequence] = message
        ready = []
        while self.received in self._early:
            ready.append(self._early.pop(self.received))
            self.received += 1
        return ready

    def list_lost(self, sent: int) -> tuple[int, ...]:
        expected = range(self.received, min(sent, self.received + limits.CALL_FRAMES_MAX))
        return tuple(sequence for sequence in expected if sequence not in self._early)


class CallChannel:
    """One end. Its owner sends what `poll` returns, after each change and at `deadline`, while there is a link."""

    def __init__(self, token: bytes) -> None:
        self.token = token
        self._frames: _NumberedStream[CallFrame] = _NumberedStream()
        self._pieces: _NumberedStream[BlobPiece] = _NumberedStream()
        self._items: deque[tuple[FrameItem, int]] = deque()
        self._item_bytes = 0
        self._blobs: dict[int, tuple[BlobData, int]] = {}
        """Blobs to send, each with the next offset."""
        self._replies: list[ChannelMessage] = []
        self._ack_at = self._probe_at = NEVER
        self._probe_ns = PROBE_NS

    @property
    def backlog_bytes(self) -> int:
        """The size of all items that are not acknowledged."""
        return self._item_bytes + self._frames.bytes_in_flight

    @property
    def is_sending_blobs(self) -> bool:
        return bool(self._blobs or self._pieces.in_flight)

    @property
    def is_sending_files(self) -> bool:
        return any(blob and blob.is_streamed for _, _, blob in self._pieces.in_flight.values())

    def deadline(self) -> int:
        return min(self._ack_at, self._probe_at)

    def put(self, item: FrameItem, data_bytes: int = 0) -> None:
        self._items.append((item, ITEM_BYTES + data_bytes))
        self._item_bytes += ITEM_BYTES + data_bytes

    def put_blob(self, blob: BlobData, offset: int = 0) -> None:
        self._blobs[blob.id] = blob, offset

    def suspend_blobs(self, needed: Container[int]) -> dict[int, int]:
        """Stop sending all other blobs. Return the offsets at which `put_blob` can resume them."""
        return {blob: self._blobs.pop(blob)[1] for blob in list(self._blobs) if blob not in needed}

    def probe(self, now: int) -> None:
        """Find out at once what was lost, and whether the other end still exists."""
        self._probe_at, self._probe_ns = now, PROBE_NS

    def receive(self, now: int, message: ChannelMessage) -> Sequence[FrameItem | BlobPiece]:
        """Return what is new and in order."""
        frames, pieces = self._frames, self._pieces
        if isinstance(message, CallFrame):
            self._on_acknowledged(frames.acknowledge(message.received))
            if message.items:
                self._ack_at = min(self._ack_at, now + ACK_DELAY_NS)
                return [item for frame in frames.accept(message) for item in frame.items]
            self._acknowledge(frames.list_lost(message.sequence), ())
        elif isinstance(message, BlobPiece):
            if message.blob:
                is_due = message.is_last or not message.sequence % PIECES_PER_ACK
                self._ack_at = min(self._ack_at, now if is_due else now + ACK_DELAY_NS)
                return pieces.accept(message)
            self._acknowledge((), pieces.list_lost(message.sequence))
        else:
            self._on_acknowledged(frames.acknowledge(message.frames) | pieces.acknowledge(message.pieces))
            self._replies += [*frames.find(message.lost_frames), *pieces.find(message.lost_pieces)]
        return ()

    def poll(self, now: int) -> list[ChannelMessage]:
        frames, pieces, out = self._frames, self._pieces, self._replies
        if now >= self._ack_at:
            self._acknowledge((), ())
        self._replies = []
        while self._items and frames.has_room:
            if frames.bytes_in_flight > limits.CALL_UNPACED_BYTES_MAX and self._item_bytes < PACED_BYTES:
                break
            out.append(self._next_frame())
        while self._blobs and pieces.has_room:
            out.append(self._next_piece())
        if now >= self._probe_at:
            out.append(CallFrame(self.token, frames.sent, frames.received, []))
            if pieces.in_flight:
                out.append(BlobPiece(self.token, pieces.sent, 0, 0, 0, memoryview(b"")))
            self._probe_at, self._probe_ns = NEVER, min(2 * self._probe_ns, PROBE_NS_MAX)
        if self._probe_at == NEVER and (frames.in_flight or pieces.in_flight):
            self._probe_at = now + self._probe_ns
        return out

    def _on_acknowledged(self, is_news: bool) -> None:
        # Progress of the frames alone must not put off the probe for lost pieces.
        if is_news and not self._pieces.in_flight:
            self._probe_at, self._probe_ns = NEVER, PROBE_NS

    def _acknowledge(self, lost_frames: tuple[int, ...], lost_pieces: tuple[int, ...]) -> None:
        self._ack_at = NEVER
        self._replies.append(
            RunAck(self.token, self._frames.received, self._pieces.received, lost_frames, lost_pieces)
        )

    def _next_frame(self) -> CallFrame:
        items, size = [], 0
        while self._items and size < limits.CALL_FRAME_BYTES:
            item, item_bytes = self._items.popleft()
            items.append(item)
            size += item_bytes
        self._item_bytes -= size
        self._ack_at = NEVER
        return self._frames.add(CallFrame(self.token, self._frames.sent, self._frames.received, items), size)

    def _next_piece(self) -> BlobPiece:
        blob, offset = next(iter(self._blobs.values()))
        data = blob.read(offset, limits.BULK_DATA_BYTES_MAX)
        piece = BlobPiece(self.token, self._pieces.sent, blob.id, blob.size, offset, data)
        if piece.is_last:
            del self._blobs[blob.id]
        else:
            self._blobs[blob.id] = blob, offset + len(data)
        return self._pieces.add(piece, len(data), blob)
