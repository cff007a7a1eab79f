"""Socket options, polling and interface addresses."""

import errno
import select
import socket
import struct
import sys
from array import array
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING

from zlb.green_threads import make_poll

if TYPE_CHECKING:
    from asyncio import StreamReader, StreamWriter
    from pathlib import Path

NO_UNIX_SOCKETS = errno.EAFNOSUPPORT, "Unix sockets are not available on Windows"
HAS_IPC = sys.platform != "win32"
"""pyzmq's Windows wheels have no `ipc://` transport."""
HAS_ABSTRACT_SOCKETS = sys.platform == "linux"
CONNECTING = errno.EWOULDBLOCK if sys.platform == "win32" else errno.EINPROGRESS
"""What a non-blocking `connect_ex` returns while the handshake is under way."""
POLLIN = 1
"""The same in `select` and in `zmq`."""
WINDOWS_CONNECTIONS_MAX = 500
"""FD_SETSIZE in python.org's builds, less a listener and the loop's own sockets."""
LOOPBACK, DIALLING_LOOPBACK = "127.0.0.1", "127.0.0.251"
SIOCGIFADDR, TCP_MAXRT = 0x8915, 5
SO_ATTACH_FILTER = 26

if sys.platform == "win32":

    class Poller:
        """The part of `select.poll` that waits for readable sockets, up to 512. Windows cannot poll pipes."""

        def __init__(self) -> None:
            self._sockets: set[int] = set()

        def register(self, descriptor: int, _events: int) -> None:
            self._sockets.add(descriptor)

        def unregister(self, descriptor: int) -> None:
            self._sockets.remove(descriptor)

        def poll(self, wait_ms: float | None = None) -> list[tuple[int, int]]:
            ready, _, _ = select.select(list(self._sockets), (), (), wait_ms and wait_ms / 1000)
            return [(descriptor, POLLIN) for descriptor in ready]
else:
    Poller = make_poll


def limit_selectable(connections: int) -> int:
    """Return how many of these connections fit an asyncio selector loop. On Windows it fails beyond 512 sockets."""
    return min(connections, WINDOWS_CONNECTIONS_MAX) if sys.platform == "win32" else connections


def choose_source_host(host: str, port: int) -> str:
    """Return the address from which to dial that port, so that the connection cannot reach itself; "" for any.

    If nobody listens at a local port of the ephemeral range, the kernel sooner or later picks that port as the source
    of a redial, and TCP connects the socket with itself. It then holds the port against the listener that returns.
    With another source address, the two ends always differ. Only Linux has further loopback addresses by default.
    """
    return DIALLING_LOOPBACK if host == LOOPBACK and port in _find_ephemeral_ports() else ""


def name_remote_host(address: str) -> str:
    """Return the host that a connection with this remote address comes from."""
    host = address.removeprefix("::ffff:")
    return LOOPBACK if host == DIALLING_LOOPBACK else host


@cache
def _find_ephemeral_ports() -> range:
    """Return no ports if they are unknown, or if `DIALLING_LOOPBACK` cannot be used."""
    try:
        with open("/proc/sys/net/ipv4/ip_local_port_range", "rb") as file, socket.socket() as probe:
            first, last = map(int, file.read().split())
            probe.bind((DIALLING_LOOPBACK, 0))
    except OSError, ValueError:
        return range(0)
    return range(first, last + 1)


def allow_rebinding(listener: socket.socket) -> None:
    """Let a TCP socket bind a port in TIME_WAIT. On Windows, SO_REUSEADDR would also take a port that is in use."""
    if sys.platform == "win32":
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)
    else:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)


def has_hung_up(descriptor: int) -> bool:
    """Return whether the other end has closed, although its last bytes are unread. Windows cannot tell."""
    poller = Poller()
    poller.register(descriptor, POLLIN | getattr(select, "POLLRDHUP", 0))
    return any(events & ~POLLIN for _, events in poller.poll(0))


def migrates_connections() -> bool:
    """Return whether the pending connections of a closed listener move to another one of its port."""
    with suppress(OSError), open("/proc/sys/net/ipv4/tcp_migrate_req", "rb") as setting:
        return setting.read(1) == b"1"
    return False


def ignore_new_connections(listener: socket.socket) -> None:
    """On Linux, have a listener drop each SYN, which its client repeats. Handshakes under way still complete.

    Recent kernels raise `PermissionError` without CAP_NET_ADMIN.
    """
    if sys.platform == "linux":
        # Classic BPF: load the TCP flags; test SYN; drop; keep.
        steps = (0x30, 0, 0, 13), (0x45, 0, 1, 0x02), (0x06, 0, 0, 0), (0x06, 0, 0, 0xFFFFFFFF)
        code = array("B", b"".join(struct.pack("HBBI", *step) for step in steps))
        listener.setsockopt(
            socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", len(steps), code.buffer_info()[0])
        )


def share_multicast_port(receiver: socket.socket) -> None:
    """Let several processes bind the same UDP port."""
    receiver.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if sys.platform == "darwin":
        receiver.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)


def unix_family() -> socket.AddressFamily:
    """Return AF_UNIX. Raises `OSError` on Windows."""
    if sys.platform == "win32":
        raise OSError(*NO_UNIX_SOCKETS)
    return socket.AF_UNIX


def create_unix_socket() -> socket.socket:
    return socket.socket(unix_family())


async def open_unix_connection(path: str | Path) -> tuple[StreamReader, StreamWriter]:
    """Like the function of asyncio, but raises `OSError` on Windows."""
    if sys.platform == "win32":
        raise OSError(*NO_UNIX_SOCKETS)
    import asyncio

    return await asyncio.open_unix_connection(path)


@cache
def can_limit_retransmission() -> bool:
    """Wine lacks TCP_MAXRT, and libzmq silently drops each connection on which it cannot set that option."""
    if sys.platform == "win32":
        with socket.socket() as probe:
            try:
                probe.setsockopt(socket.IPPROTO_TCP, TCP_MAXRT, 30)
            except OSError:
                return False
    return True


def list_interface_addresses() -> list[str]:
    """Return the IPv4 addresses of this machine's interfaces."""
    found = []
    if sys.platform == "linux":  # without psutil, which would slow down every command that listens
        import fcntl

        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
            for _, name in socket.if_nameindex():
                with suppress(OSError):  # no IPv4 address
                    answer = fcntl.ioctl(probe.fileno(), SIOCGIFADDR, struct.pack("256s", name.encode()[:15]))
                    found.append(socket.inet_ntoa(answer[20:24]))
    else:
        import psutil

        for addresses in psutil.net_if_addrs().values():
            found += [entry.address for entry in addresses if entry.family == socket.AF_INET]
        found.sort(key=lambda address: address.startswith("169.254."))  # unplugged adapters have these
    return found


def list_visitors(port: int) -> set[str]:
    """Return the addresses of other machines that are connected to `port`. macOS tells only root."""
    from ipaddress import ip_address

    import psutil

    try:
        connections = psutil.net_connections("tcp")
    except psutil.Error, OSError:
        return set()
    found = {
        name_remote_host(entry.raddr.ip)
        for entry in connections
        if entry.status == psutil.CONN_ESTABLISHED
        and entry.raddr
        and entry.laddr
        and entry.laddr.port == port
    }
    return {address for address in found if not ip_address(address).is_loopback}
