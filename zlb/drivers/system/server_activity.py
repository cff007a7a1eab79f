"""Reads from the system how busy a server on this machine is: memory in use, and requests waiting for an answer."""

import socket
import struct
import sys
from collections.abc import Iterator

_SOCK_DIAG, _BY_FAMILY, _DUMP = 4, 20, 0x301
"""The netlink protocol that lists sockets, its request, and the flags that ask for all: `man 7 sock_diag`."""
_DONE = 3
_ESTABLISHED = 1 << 1
_INFO = 2
"""The attribute that holds a `struct tcp_info`."""
_HEADER = struct.Struct("=IHHII")
_REQUEST = struct.Struct("=BBBxI H46x")
"""Family, protocol, attributes, states; then the local port, which is in network order, and addresses."""
_SOCKET = struct.Struct("=56xII8x")
"""The end of `struct inet_diag_msg`: bytes that the server has not read, and bytes that its clients have not
received."""
_LAST_SENT_AT, _LAST_RECEIVED_AT, _SEGMENTS_AT = 44, 52, 152
"""Offsets in `struct tcp_info`: ms since data was sent and received, and numbers of segments with data received and
sent."""


def read_memory_share() -> float:
    """Return the share of memory in use, without cached files."""
    import psutil

    memory = psutil.virtual_memory()
    return 1 - memory.available / memory.total


def count_requests(port: int) -> int | None:
    """Return how many clients of the TCP server at `port` wait for an answer. None if the system does not tell.

    A client waits if its last words came after the last ones of the server, or if part of an answer has not arrived.
    The system's clock ticks every 1 to 10 ms: a request that follows the last answer within a tick is not seen.
    """
    try:
        return sum(
            _is_waiting(found)
            for family in (socket.AF_INET, socket.AF_INET6)
            for found in _list_connections(family, port)
        )
    except OSError:  # another system, or a sandbox
        return None


def _is_waiting(found: bytes) -> bool:
    unread, unsent = _SOCKET.unpack_from(found)
    info = _find_info(found)
    if unread or unsent or info is None:
        return True
    (sent_ms,) = struct.unpack_from("=I", info, _LAST_SENT_AT)
    (received_ms,) = struct.unpack_from("=I", info, _LAST_RECEIVED_AT)
    segments_in, segments_out = struct.unpack_from("=II", info, _SEGMENTS_AT)
    return bool(segments_in and (not segments_out or received_ms < sent_ms))


def _find_info(found: bytes) -> bytes | None:
    at = _SOCKET.size
    while at + 4 <= len(found):
        size, kind = struct.unpack_from("=HH", found, at)
        if kind == _INFO:
            return found[at + 4 : at + size]
        at += max(4, (size + 3) & ~3)
    return None


def _list_connections(family: int, port: int) -> Iterator[bytes]:
    """Yield a `struct inet_diag_msg` with its attributes for each connection of the local `port`."""
    if sys.platform != "linux":
        raise OSError("only Linux lists connections")
    request = _REQUEST.pack(family, socket.IPPROTO_TCP, 1 << _INFO - 1, _ESTABLISHED, socket.htons(port))
    header = _HEADER.pack(_HEADER.size + len(request), _BY_FAMILY, _DUMP, 1, 0)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _SOCK_DIAG) as link:
        link.settimeout(1)
        link.send(header + request)
        while True:
            answer, at = link.recv(1 << 16), 0
            while at < len(answer):
                size, kind, *_ = _HEADER.unpack_from(answer, at)
                if kind == _DONE:
                    return
                if kind != _BY_FAMILY:
                    raise OSError("the system does not list connections")
                yield answer[at + _HEADER.size : at + size]
                at += (size + 3) & ~3
