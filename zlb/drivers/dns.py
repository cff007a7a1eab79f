"""Looks up host names in threads, so that a slow name server does not hold up a node."""

import socket
import threading
from collections.abc import Iterable
from contextlib import suppress

from zlb.core import endpoints
from zlb.core.ids import Endpoint
from zlb.core.limits import LOOKUPS_MAX
from zlb.drivers.system.sockets import list_interface_addresses

SOON_S = 0.02
"""A name from a file or a cache is known by then; others are asked for again."""
ELSEWHERE = "192.0.2.1", 9
"""An address of documentation (RFC 5737): the route to it is the one to most of the world."""
PROBE_S = 1.0
"""How long one of several addresses of a name may take to accept a connection, before the next is tried."""


def resolve_all(given: Iterable[Endpoint]) -> tuple[Endpoint, ...]:
    """Replace each endpoint whose host name has several addresses by one endpoint for each address.

    Names with one address stay, so that a machine that moves is found again; names without any may get one later.
    """
    found: dict[Endpoint, None] = {}
    for endpoint in given:
        parts = endpoints.parse(endpoint)
        hosts = _look_up(parts.host) if _has_name(parts) and parts.host != "localhost" else []
        for host in hosts if len(hosts) > 1 else [parts.host]:
            alone = endpoints.with_key(f"tcp://{host}:{parts.port}", parts.key)
            found[alone if len(hosts) > 1 else endpoint] = None
    return tuple(found)


def resolve_now(endpoint: Endpoint) -> Endpoint | None:
    """Return the endpoint with a numeric address for its host name, IPv4 first; None if the host has no address."""
    parts = endpoints.parse(endpoint)
    if not _has_name(parts):
        return endpoint
    hosts = _look_up(parts.host)
    return Endpoint(f"tcp://{hosts[0]}:{parts.port}") if hosts else None


def list_addresses(endpoint: Endpoint) -> list[str] | None:
    """Return the numeric addresses of the endpoint's host name, IPv4 first; None if it has no host name."""
    parts = endpoints.parse(endpoint)
    return _look_up(parts.host) if _has_name(parts) else None


class Resolver:
    """Finds numeric addresses of endpoints to dial, in threads."""

    def __init__(self) -> None:
        self._lookups: dict[Endpoint, _Lookup] = {}

    def resolve(self, endpoint: Endpoint) -> Endpoint | None:
        """Return the endpoint with a numeric address in place of a host name; None if it is not known, or not yet.

        Waits for `SOON_S` at most, and only once. Raises `ValueError` for what is no endpoint.
        """
        if not _has_name(endpoints.parse(endpoint)):
            return endpoint
        lookup = self._lookups.get(endpoint)
        if lookup is None and len(self._lookups) >= LOOKUPS_MAX:
            return None
        if lookup is None:
            lookup = self._lookups[endpoint] = _Lookup(endpoint)
            lookup.join(SOON_S)
        if lookup.is_alive():
            return None
        del self._lookups[endpoint]  # asked anew next time: machines move
        return lookup.found


class _Lookup(threading.Thread):
    """A thread that looks for an address of an endpoint; if there are several, for one that accepts connections."""

    def __init__(self, endpoint: Endpoint) -> None:
        super().__init__(name=f"look up {endpoint}", daemon=True)
        self.found: Endpoint | None = None
        self._parts = endpoints.parse(endpoint)
        self.start()

    def run(self) -> None:
        hosts, port = _look_up(self._parts.host), self._parts.port
        answering = (host for host in hosts if _answers(host, int(port))) if len(hosts) > 1 else iter(hosts)
        host = next(answering, hosts[0] if hosts else None)
        self.found = None if host is None else Endpoint(f"tcp://{host}:{port}")


def _has_name(parts: endpoints.Parts) -> bool:
    if parts.transport != "tcp" or parts.host == "*" or parts.host.startswith("["):
        return False
    try:
        socket.inet_pton(socket.AF_INET, parts.host)
    except OSError:
        return True
    return False


def _answers(host: str, port: int) -> bool:
    try:
        with socket.create_connection((host.strip("[]"), port), PROBE_S):
            return True
    except OSError:
        return False


def _look_up(host: str) -> list[str]:
    """Return numeric addresses, those of IPv4 first; IPv6 in brackets."""
    try:
        known = socket.getaddrinfo(host, None, type=socket.SOCK_STREAM)
    except OSError, UnicodeError:
        return []
    hosts = dict.fromkeys(str(address[0]) for *_, address in known)
    return sorted((f"[{host}]" if ":" in host else host for host in hosts), key=lambda host: "[" in host)


def with_own_address(endpoint: Endpoint) -> Endpoint:
    """Replace a wildcard address by the likeliest of this machine; without a network by that of its loopback."""
    if not endpoints.is_wildcard(endpoint):
        return endpoint
    host = next(iter(list_own_addresses()), "127.0.0.1")
    return Endpoint(endpoints.with_host(endpoint, host.strip("[]")))


def show_own(endpoint: Endpoint | None) -> str:
    """Return the endpoint at which other machines can dial a local one, without its key."""
    return endpoints.shown(with_own_address(endpoint)) if endpoint else ""


def list_own_addresses() -> list[str]:
    """Return addresses at which other machines may reach this one, the likeliest first; IPv6 in brackets.

    Nothing is sent to find them out.
    """
    found = []
    for family, elsewhere in ((socket.AF_INET, ELSEWHERE[0]), (socket.AF_INET6, "2001:db8::1")):
        with suppress(OSError), socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((elsewhere, ELSEWHERE[1]))
            found.append(str(probe.getsockname()[0]))
    found += list_interface_addresses()
    distinct = dict.fromkeys(f"[{one}]" if ":" in one else one for one in found)
    return [one for one in distinct if not one.startswith(("127.", "[::1]", "[fe80:"))]
