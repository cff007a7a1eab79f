"""Sends and receives ZeroMQ frames without copying large ones."""

from collections.abc import Callable

import zmq

from zlb.core.errors import ErrorCode, RemoteProtocolError
from zlb.wire.codec import LARGE_BYTES, Frame

COPIED_BYTES = 64 * 1024
"""Longer frames are handed to libzmq as they are; for shorter ones keeping track costs more than a copy."""
DONTWAIT, MORE = int(zmq.DONTWAIT), int(zmq.DONTWAIT | zmq.SNDMORE)
"""Plain integers: pyzmq's enum flags cost more than a microsecond a call."""
send_part: Callable[..., object] = zmq.backend.Socket.send
"""Without pyzmq's wrapper, which looks for options that we never give: that takes a microsecond a call."""
POLLIN = int(zmq.POLLIN)


def is_readable(socket: zmq.Socket[bytes]) -> bool:
    """Cheaper than a `recv` that fails, and than reading EVENTS. False for a closed socket."""
    return bool(socket.underlying and zmq.zmq_poll([(socket, POLLIN)], 0))


def view_frame(part: zmq.Frame) -> Frame:
    """Return the content of a frame, without a copy if it is large."""
    return part.bytes if len(part) < LARGE_BYTES else part.buffer  # that is no copy


def take_content(socket: zmq.Socket[bytes]) -> Frame:
    """Receive the second frame of a message. Raise `RemoteProtocolError` if more follow, after receiving them."""
    part = socket.recv(DONTWAIT, copy=False)
    if not part.more:
        return view_frame(part)
    while socket.getsockopt(zmq.RCVMORE):
        socket.recv(DONTWAIT)
    raise RemoteProtocolError(ErrorCode.MALFORMED, "a message has one frame, or two with bulk data")
