"""The base of a gateway's connections."""

from __future__ import annotations

import asyncio
from typing import cast


class ProxyConnection(asyncio.Protocol):
    """A connection that may still be used while it closes. uvloop's transports raise an error then."""

    transport: asyncio.Transport

    def __init__(self) -> None:
        self.is_reading = True
        self.is_congested = False
        """Whether the write buffer is full, so that the source of its bytes must not be read."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)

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
