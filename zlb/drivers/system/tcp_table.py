"""Lists the open TCP sockets of this machine with their owners. Only Linux tells those to every account.

sock_diag(7) answers in 0.1 ms. Some kernels are built without it; /proc/net/tcp has the same rows, but takes 13 ms.
"""

import os
import socket
import struct
import sys
from collections.abc import Iterator
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import NamedTuple

ESTABLISHED, LISTENING = 1, 10
AF_NETLINK, NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY = 16, 4, 20
DUMP_REQUEST = 0x301
NLMSG_ERROR, NLMSG_DONE = 2, 3
HEADER = struct.Struct("=IHH8x")
"""`struct nlmsghdr`: length, kind and flags."""
REQUEST = struct.Struct("=BBxxIHH44x")
"""`struct inet_diag_req_v2`: family, protocol, states, local port and remote port."""
REPLY = struct.Struct("=4xHH16s16s24xII")
"""`struct inet_diag_msg`: local and remote port, local and remote address, owner and inode."""
REPLY_BYTES_MAX = 1 << 16

Host = IPv4Address | IPv6Address


class TcpSocket(NamedTuple):
    """A socket that listens or is connected. `account` is its owner's user id."""

    local: tuple[Host, int]
    remote: tuple[Host, int]
    account: str


def read_host(host: str | bytes) -> Host:
    """Return a numeric address in the form in which it can be compared."""
    address = ip_address(host.strip("[]") if isinstance(host, str) else host)
    if isinstance(address, IPv6Address):
        return address.ipv4_mapped or address
    return address


def list_sockets(local_port: int = 0, remote_port: int = 0) -> list[TcpSocket]:
    """Return the sockets with these ports, where 0 stands for any. Other systems than Linux show none.

    A socket that no process holds is left out. It has no inode, and some kernels show root as its owner.
    """
    if sys.platform != "linux":
        return []
    try:
        found = [*_ask_kernel(socket.AF_INET, local_port, remote_port)]
        found += _ask_kernel(socket.AF_INET6, local_port, remote_port)
    except OSError:
        found = [*_read_table("tcp"), *_read_table("tcp6")]
    return [row for row in found if local_port in (0, row.local[1]) and remote_port in (0, row.remote[1])]


def _ask_kernel(family: int, local_port: int, remote_port: int) -> Iterator[TcpSocket]:
    states = 1 << ESTABLISHED | 1 << LISTENING
    ports = socket.htons(local_port), socket.htons(remote_port)
    request = REQUEST.pack(family, socket.IPPROTO_TCP, states, *ports)
    header = HEADER.pack(HEADER.size + REQUEST.size, SOCK_DIAG_BY_FAMILY, DUMP_REQUEST)
    address_bytes = 4 if family == socket.AF_INET else 16
    with socket.socket(AF_NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG) as kernel:
        kernel.send(header + request)
        for reply in _read_replies(kernel):
            own_port, other_port, own_host, other_host, account, inode = REPLY.unpack_from(reply)
            local = read_host(own_host[:address_bytes]), socket.ntohs(own_port)
            remote = read_host(other_host[:address_bytes]), socket.ntohs(other_port)
            if inode:
                yield TcpSocket(local, remote, str(account))


def _read_replies(kernel: socket.socket) -> Iterator[bytes]:
    while True:
        replies, start = kernel.recv(REPLY_BYTES_MAX), 0
        while start < len(replies):
            length, kind, _ = HEADER.unpack_from(replies, start)
            reply = replies[start + HEADER.size : start + length]
            if kind in (NLMSG_ERROR, NLMSG_DONE):
                if number := -int.from_bytes(reply[:4], sys.byteorder, signed=True):
                    raise OSError(number, os.strerror(number))
                return
            yield reply
            start += length


def _read_table(name: str) -> Iterator[TcpSocket]:
    """See proc_net(5)."""
    try:
        rows = Path("/proc/net", name).read_text().splitlines()[1:]
    except OSError:  # no IPv6, or no /proc
        return
    for row in rows:
        _, local, remote, state, _, _, _, account, _, inode, *_ = row.split()
        if int(state, 16) in (ESTABLISHED, LISTENING) and inode != "0":
            yield TcpSocket(_read_address(local), _read_address(remote), account)


def _read_address(text: str) -> tuple[Host, int]:
    host, _, port = text.partition(":")
    words = [int(host[start : start + 8], 16) for start in range(0, len(host), 8)]
    return read_host(b"".join(word.to_bytes(4, sys.byteorder) for word in words)), int(port, 16)
