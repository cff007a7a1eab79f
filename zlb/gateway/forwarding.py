"""Determines the client's address, scheme and host, also behind trusted proxies.

Any client can send `X-Forwarded-*` headers, so they count only on a connection from a trusted proxy.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import NamedTuple

from aiohttp import web

Network = IPv4Network | IPv6Network
HOST = re.compile(r"[\w.~!$&'()*+,;=%:\[\]-]*", re.ASCII)
"""Valid values of `Host` (RFC 3986, 3.2.2). They are copied into `Forwarded`, between quotes."""
WITH_PORT = re.compile(r"\[(.*)\](?::\d+)?|([\d.]+):\d+")
"""Some proxies add the client's port to its address."""


class Origin(NamedTuple):
    """Where a request comes from. `client` is empty if unknown, and `host` unless a trusted proxy has named one."""

    client: str
    scheme: str
    host: str = ""


def find_origin(request: web.BaseRequest, trusted: Sequence[Network]) -> Origin:
    """Return the origin of a request: that of its connection, unless a proxy in `trusted` reports another."""
    client = request.remote or ""
    if not trusted or not _is_trusted(_parse_address(client), trusted):
        return Origin(client, request.scheme)
    # Each proxy appends its own client. Whatever precedes the first untrusted address may be forged.
    for entry in reversed(_list_values(request, "X-Forwarded-For")):
        if (address := _parse_address(entry)) is None:
            break
        client = str(address)
        if not _is_trusted(address, trusted):
            break
    scheme = _list_values(request, "X-Forwarded-Proto")[-1].lower()
    host = _list_values(request, "X-Forwarded-Host")[-1]
    return Origin(
        client,
        {"http": "http", "ws": "http", "https": "https", "wss": "https"}.get(scheme, request.scheme),
        host if HOST.fullmatch(host) else "",
    )


def _list_values(request: web.BaseRequest, name: str) -> list[str]:
    """Return the comma-separated values of all headers of that name; [""] if there are none."""
    return [value.strip() for value in ",".join(request.headers.getall(name, ())).split(",")]


def _parse_address(text: str) -> IPv4Address | IPv6Address | None:
    """Return the address without port and zone, or None. A zone is free text, which must not reach headers or logs."""
    if found := WITH_PORT.fullmatch(text):
        text = found[1] or found[2] or ""
    try:
        address = ip_address(text.partition("%")[0])
    except ValueError:
        return None
    return address.ipv4_mapped or address if isinstance(address, IPv6Address) else address


def _is_trusted(address: IPv4Address | IPv6Address | None, trusted: Sequence[Network]) -> bool:
    return address is not None and any(address in network for network in trusted)
