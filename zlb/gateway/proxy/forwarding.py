"""Determines the client's address, scheme and host, also behind trusted proxies, and tells them to the backend.

Any client can send `X-Forwarded-*` headers, so they count only on a connection from a trusted proxy.
"""

import re
from collections.abc import Sequence
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network, ip_address
from typing import NamedTuple

from zlb.gateway.proxy.messages import Controls, encode_fields
from zlb.gateway.proxy.requests import HOST, HttpRequest
from zlb.protocols.gateway.backend import Backend
from zlb.protocols.gateway.pools import BackendPool

Network = IPv4Network | IPv6Network
WITH_PORT = re.compile(r"\[(.*)\](?::\d+)?|([\d.]+):\d+")
"""Some proxies add the client's port to its address."""


class Origin(NamedTuple):
    """Where a request comes from. `client` is empty if unknown, and `host` unless a trusted proxy has named one."""

    client: str
    scheme: str
    host: str = ""


def find_origin(direct: Origin, controls: Controls, trusted: Sequence[Network]) -> Origin:
    """Return the origin of a request: that of its connection, unless a proxy in `trusted` reports another."""
    client = direct.client
    if not _is_trusted(_parse_address(client), trusted):
        return direct
    # Each proxy appends its own client. Whatever precedes the first untrusted address may be forged.
    for entry in reversed(_list_values(controls, b"x-forwarded-for")):
        if (address := _parse_address(entry)) is None:
            break
        client = str(address)
        if not _is_trusted(address, trusted):
            break
    scheme = _list_values(controls, b"x-forwarded-proto")[-1].lower()
    host = _list_values(controls, b"x-forwarded-host")[-1]
    return Origin(
        client,
        {"http": "http", "ws": "http", "https": "https", "wss": "https"}.get(scheme, direct.scheme),
        host if HOST.fullmatch(host.encode()) else "",
    )


def encode_head(
    request: HttpRequest, origin: Origin, remote: str, backend: Backend, pool: BackendPool
) -> bytes:
    """Return the head for the backend. `remote` is the other end of the client's connection."""
    host = backend.address.encode() if request.host is None else request.host
    return b"%b %b HTTP/1.1\r\nHost: %b\r\n%b%b%b%b\r\n" % (
        request.method.encode(),
        request.target,
        pool.host_headers.get(backend, host),
        encode_fields(request.fields),
        _encode_origin(origin, remote, host, request.controls.get(b"x-forwarded-for")),
        request.framing,
        request.offers,
    )


@lru_cache(1024)  # most requests of a connection get the same
def _encode_origin(origin: Origin, remote: str, host: bytes, earlier_hops: bytes | None) -> bytes:
    """Return the header lines that say where a request comes from (RFC 7239)."""
    client = origin.client or "unknown"
    if ":" in client:
        client = f'"[{client}]"'
    public_host = origin.host or host.decode()
    hops = remote.encode() or b"unknown"
    if earlier_hops is not None:
        hops = earlier_hops + b", " + hops
    fields = [
        (b"Forwarded", f'for={client};host="{public_host}";proto={origin.scheme}'.encode()),
        (b"X-Forwarded-For", hops),
        (b"X-Forwarded-Proto", origin.scheme.encode()),
        (b"X-Forwarded-Host", public_host.encode()),
    ]
    return encode_fields(fields)


def _list_values(controls: Controls, name: bytes) -> list[str]:
    """Return the comma-separated values of all headers of that name; [""] if there are none."""
    return [value.strip() for value in controls.get(name, b"").decode("latin-1").split(",")]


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
