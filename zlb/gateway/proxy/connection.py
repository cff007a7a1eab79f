"""The base of a gateway's connections."""

import asyncio
import ssl
from contextlib import suppress
from typing import cast

READ_BYTES = 1 << 16


class ProxyConnection(asyncio.Protocol):
    """A connection that may still be used while it closes. uvloop's transports raise an error then."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self.is_reading = True
        self.is_congested = False
        """Whether the write buffer is full, so that the source of its bytes must not be read."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self._tls: ssl.SSLObject | None = transport.get_extra_info("ssl_object")

    def read_undelivered(self) -> bytes:
        """Return the input that TLS still holds. uvloop drops it if TCP ends while reading is paused."""
        pieces = []
        with suppress(ssl.SSLError):  # nothing is left
            while self._tls is not None and (piece := self._tls.read(READ_BYTES)):
                pieces.append(piece)
        return b"".join(pieces)

    def abort_transport(self) -> None:
        if self._tls is None:
            self.transport.abort()
        else:  # asyncio's TLS fails if it is aborted while it delivers its last input
            asyncio.get_running_loop().call_soon(self.transport.abort)

    def write(self, data: bytes) -> None:
        if not self.transport.is_closing():
            self.transport.write(data)

    def set_reading(self, is_wanted: bool) -> None:
        if is_wanted == self.is_reading or self.transport.is_closing():
            return
        self.is_reading = is_wanted
        if is_wanted:
            self.transport.resume_reading()
        else:
            self.transport.pause_reading()

    def pause_writing(self) -> None:
        self.is_congested = True
        self.on_congestion_change()

    def resume_writing(self) -> None:
        self.is_congested = False
        self.on_congestion_change()

    def on_congestion_change(self) -> None:
        """Called when `is_congested` has changed, perhaps from within `write`."""
