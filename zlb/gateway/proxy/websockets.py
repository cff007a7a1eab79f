"""Copies the bytes of a WebSocket in both directions after its handshake.

Frames are neither buffered nor changed. Only their lengths are read, so that a gateway which shuts down can insert
its close frame between two of them.
"""

import asyncio
import socket
from time import monotonic_ns

from zlb.core.limits import SECOND
from zlb.core.timers import NEVER
from zlb.gateway.proxy.connection import ProxyConnection
from zlb.gateway.proxy.server import Proxy
from zlb.protocols.gateway.backend import Backend

GOING_AWAY = (1001).to_bytes(2) + b"the gateway ends"
CLOSE_FOR_CLIENT = bytes((0x88, len(GOING_AWAY))) + GOING_AWAY
CLOSE_FOR_BACKEND = bytes((0x88, 0x80 | len(GOING_AWAY), 0, 0, 0, 0)) + GOING_AWAY
"""Frames to a server must be masked. A key of zeros leaves the payload as it is."""
EXTENDED_LENGTH_BYTES = {126: 2, 127: 8}
FRAME_HEAD_BYTES = 10
"""The first bytes of a frame, which tell its length at the latest."""
GOODBYE_NS = 2 * SECOND
"""How long both sides have to answer the gateway's close frames."""


def measure_frame(head: bytes) -> int | None:
    """Return the size of the frame that begins so (RFC 6455, 5.2); None if that takes more bytes."""
    if len(head) < 2:
        return None
    length = head[1] & 0x7F
    end = 2 + EXTENDED_LENGTH_BYTES.get(length, 0)
    if len(head) < end:
        return None
    if end > 2:
        length = int.from_bytes(head[2:end])
    mask_bytes = 4 if head[1] & 0x80 else 0
    return end + mask_bytes + length


class FrameCursor:
    """A position in a stream of frames."""

    def __init__(self) -> None:
        self._head = b""
        """The start of a frame whose size is not known yet."""
        self._remaining = 0

    @property
    def is_between_frames(self) -> bool:
        return not self._head and not self._remaining

    def advance(self, data: bytes, position: int) -> int:
        """Pass over `data` from `position` to the end of the current frame, or of the data. Return that position."""
        if not self._remaining:
            head = self._head + data[position : position + FRAME_HEAD_BYTES]
            size = measure_frame(head)
            if size is None:
                self._head = head
                return len(data)
            self._remaining = size - len(self._head)
            self._head = b""
        passed = min(self._remaining, len(data) - position)
        self._remaining -= passed
        return position + passed


class _TunnelEnd(ProxyConnection):
    """One of a tunnel's two connections. What it receives is written to `other`."""

    other: _TunnelEnd

    def __init__(self, tunnel: WebSocketTunnel, transport: asyncio.Transport, close_frame: bytes) -> None:
        super().__init__()
        self._tunnel = tunnel
        self.connection_made(transport)
        self.close_frame = close_frame
        """What this side gets when the gateway shuts down; empty once it was sent."""
        self._cursor = FrameCursor()
        self.is_lost = transport.is_closing()
        if not self.is_lost:
            transport.set_protocol(self)
            # A tunnel has no idle timeout, so only TCP notices a machine that has vanished.
            transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)

    def data_received(self, data: bytes) -> None:
        if self._tunnel.proxy.is_draining:
            self.say_goodbye(data)
            return
        position = 0
        while position < len(data):
            position = self._cursor.advance(data, position)
        self.other.write(data)

    def say_goodbye(self, data: bytes = b"") -> None:
        """Pass on the rest of the current frame, then the close frame, and nothing after that."""
        if not self._cursor.is_between_frames:
            self.other.write(data[: self._cursor.advance(data, 0)])
        if self._cursor.is_between_frames:
            self.other.write(self.other.close_frame)
            self.other.close_frame = b""

    def release(self) -> None:
        del self.other, self._tunnel

    def on_congestion_change(self) -> None:
        self.other.set_reading(not self.is_congested)

    def eof_received(self) -> None:
        if rest := self.read_undelivered():
            self.data_received(rest)
        self._tunnel.close()

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_lost = True
        self.eof_received()


class WebSocketTunnel:
    """The two connections of an open WebSocket. When one ends, the other is closed after its output is sent."""

    def __init__(
        self, proxy: Proxy, backend: Backend, to_client: asyncio.Transport, to_backend: asyncio.Transport
    ) -> None:
        self.proxy = proxy
        self._backend = backend
        self._client_end = _TunnelEnd(self, to_client, CLOSE_FOR_CLIENT)
        self._backend_end = _TunnelEnd(self, to_backend, CLOSE_FOR_BACKEND)
        self._client_end.other = self._backend_end
        self._backend_end.other = self._client_end
        self._ends = self._client_end, self._backend_end
        self._abort_at = NEVER

    def open(self, response_head: bytes, from_client: bytes, from_backend: bytes) -> None:
        """Complete the handshake, and pass on the bytes that came with it."""
        self.proxy.connections.add(self)
        self._backend.websockets += 1
        self._client_end.write(response_head)
        self._client_end.data_received(from_client)
        self._backend_end.data_received(from_backend)
        if any(end.is_lost for end in self._ends):
            self.close()

    def close(self) -> None:
        self._abort_at = min(self._abort_at, monotonic_ns() + self.proxy.idle_timeout_ns)
        for end in self._ends:
            if not end.transport.is_closing():
                end.transport.close()
        if all(end.is_lost for end in self._ends) and self in self.proxy.connections:
            self.proxy.connections.remove(self)
            self._backend.websockets -= 1
            for end in self._ends:  # TLS has large buffers, and cycles such as ours are seldom collected
                end.release()

    def expire(self, now: int) -> None:
        if now >= self._abort_at:
            self.abort()
        elif self.proxy.is_draining:
            for end in self._ends:
                end.say_goodbye()
            if not any(end.close_frame or end.is_congested for end in self._ends):
                self._abort_at = min(self._abort_at, now + GOODBYE_NS)

    def abort(self) -> None:
        for end in self._ends:
            end.transport.abort()
