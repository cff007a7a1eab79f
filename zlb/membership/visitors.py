"""Lists machines that are connected to a port of this one, from /proc/net of Linux."""

from __future__ import annotations

import socket
import struct
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from pathlib import Path

ESTABLISHED = "01"


def list_visitors(port: int, folder: Path = Path("/proc/net")) -> set[str]:
    """Return the addresses of other machines that are connected to `port`; none if the system does not tell."""
    found = set()
    for name in ("tcp", "tcp6"):
        with suppress(OSError):
            for line in (folder / name).read_text().splitlines()[1:]:
                _, local, remote, state = line.split()[:4]
                if state == ESTABLISHED and int(local.rpartition(":")[2], 16) == port:
                    found.add(_read_address(remote.partition(":")[0]))
    return {one for one in found if not ip_address(one).is_loopback}


def _read_address(text: str) -> str:
    """Convert an address from words of 32 bits in the byte order of this CPU."""
    packed = b"".join(struct.pack("=I", int(text[at : at + 8], 16)) for at in range(0, len(text), 8))
    if len(packed) == 4:
        return socket.inet_ntoa(packed)
    address = IPv6Address(packed)
    return str(address.ipv4_mapped or address)
