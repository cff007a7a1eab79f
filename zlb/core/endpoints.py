"""Parses and changes endpoints: `tcp://host:port`, `tcp://KEY@host:port`, `ipc://path`, `inproc://name`.

KEY is the public CURVE key of the listener: who dials such an endpoint reaches the owner of that key, or nobody.
"""

import base64
import re
from functools import lru_cache
from typing import NamedTuple

from zlb.core.ids import Endpoint, NodeId
from zlb.core.limits import ENDPOINT_BYTES_MAX

PEER_PORT, TRACKER_PORT = 7401, 7101
"""Where the members of a grid listen by default."""
DEFAULT_TRACKER = Endpoint(f"tcp://127.0.0.1:{TRACKER_PORT}")
ENDPOINTS_CACHED = 1_024
"""Answers of `is_local` that are remembered: a node of a feed asks at each poll."""
_TCP = re.compile(
    r"(?:(?P<key>[\w-]{43})@)?(?P<host>\[[0-9A-Fa-f:.%\w]+\]|[\w.-]+|\*):(?P<port>\d{1,5}|\*)\Z"
)

_ADDRESS = re.compile(r"(?:\[(?P<ipv6>[0-9A-Fa-f:.%\w]+)\]|(?P<host>[\w.*-]+)):(?P<port>[0-9]{1,5})")
_RELAYED = re.compile(r"relay://([A-Za-z0-9_-]{43})@([!-.0-~]{1,64})/([!-.0-~]{1,64})")


class Relayed(NamedTuple):
    """`relay://KEY@RELAY/TARGET`: the node `target`, which owns `key`, through our neighbour `relay`."""

    key: bytes
    relay: NodeId
    target: NodeId


class Parts(NamedTuple):
    """An endpoint's transport and address; for tcp also host, port (`*`: any free one) and key, which may be empty."""

    transport: str
    address: str
    host: str = ""
    port: str = ""
    key: bytes = b""


def parse(endpoint: str) -> Parts:
    """Return the parts of an endpoint. Raises `ValueError` with one line that says what is wrong."""
    transport, mark, address = endpoint.partition("://")
    if not mark or transport not in ("tcp", "ipc", "inproc"):
        raise ValueError(f"{endpoint!r} is not a valid endpoint: use tcp://HOST:PORT or ipc://PATH")
    if len(endpoint.encode()) > ENDPOINT_BYTES_MAX:
        raise ValueError(f"endpoint is longer than {ENDPOINT_BYTES_MAX} bytes")
    if not address:
        raise ValueError(f"{endpoint!r} names no {'host' if transport == 'tcp' else 'path'}")
    if transport != "tcp":
        return Parts(transport, address)
    found = _TCP.match(address)
    if found is None:
        raise ValueError(f"{endpoint!r} is not tcp://HOST:PORT")
    port = found["port"]
    if port != "*" and not 1 <= int(port) <= 65535:
        raise ValueError(f"port {port} of {endpoint!r} is not in 1..65535")
    key = base64.urlsafe_b64decode(found["key"] + "=") if found["key"] else b""
    return Parts(transport, f"{found['host']}:{port}", found["host"], port, key)


def read(text: str, port: int | None = None) -> Endpoint:
    """Return the endpoint that a person has written: `HOST:PORT` is short for `tcp://HOST:PORT`.

    Another machine's name or address alone gets `port`. Raise `ValueError` with one line that says what is wrong.
    """
    if port is not None and _is_remote_host(host := text.removeprefix("tcp://")):
        text = f"{host}:{port}"
    if re.fullmatch(r"[^/]+:(\d+|\*)", text):
        text = f"tcp://{text}"
    parse(text)
    return Endpoint(text)


def _is_remote_host(text: str) -> bool:
    """A number alone is probably a port. Local peers have another default port, unless they are in a grid."""
    is_host = _TCP.match(f"{text}:1") is not None and text != "*" and not text.isdigit()
    return is_host and not is_local(f"tcp://{text}:1")


def is_relayed(endpoint: str) -> bool:
    """Return whether it is a valid relayed endpoint. Nodes learn these from relays; `parse` refuses them."""
    return _RELAYED.fullmatch(endpoint) is not None


def join_relayed(parts: Relayed) -> Endpoint:
    key = base64.urlsafe_b64encode(parts.key).decode().rstrip("=")
    return Endpoint(f"relay://{key}@{parts.relay}/{parts.target}")


def split_relayed(endpoint: str) -> Relayed:
    found = _RELAYED.fullmatch(endpoint)
    if found is None:
        raise ValueError(f"{endpoint!r} is not relay://KEY@RELAY/TARGET")
    return Relayed(base64.urlsafe_b64decode(found[1] + "="), NodeId(found[2]), NodeId(found[3]))


def split(text: str) -> list[str]:
    """Return the endpoints in the value of a variable such as ZLB_PEERS, separated by blanks or commas."""
    return [one for one in re.split(r"[\s,]+", text) if one]


def with_key(endpoint: str, key: bytes) -> Endpoint:
    """Return a TCP endpoint with that public key instead of any other; without a key if `key` is empty."""
    address = endpoint.removeprefix("tcp://").rpartition("@")[2]
    owner = base64.urlsafe_b64encode(key).decode().rstrip("=") + "@" if key else ""
    return Endpoint(f"tcp://{owner}{address}")


def shown(endpoint: str) -> str:
    """Return the endpoint without its key, for people."""
    if is_relayed(endpoint):
        return f"via {split_relayed(endpoint).relay.partition('.')[0]}"
    return with_key(endpoint, b"") if endpoint.startswith("tcp://") else endpoint


@lru_cache(ENDPOINTS_CACHED)
def is_local(endpoint: str) -> bool:
    """Return whether only this machine can reach it: loopback, `ipc` and `inproc`."""
    parts = parse(endpoint)
    if parts.transport != "tcp":
        return True
    return parts.host in ("localhost", "[::1]") or re.fullmatch(r"127(\.\d{1,3}){3}", parts.host) is not None


def needs_key(endpoint: str) -> bool:
    """Return whether links with that endpoint have keys: it names one, or is not local."""
    return bool(parse(endpoint).key) or not is_local(endpoint)


def is_wildcard(endpoint: str) -> bool:
    """Return whether it stands for all addresses of a machine. Such endpoints cannot be dialled."""
    return shown(endpoint).startswith(tuple(f"tcp://{host}:" for host in ("*", "0.0.0.0", "[::]")))


def with_host(endpoint: str, host: str) -> str:
    """Return the endpoint with `host`, a numeric address, instead of a wildcard. Others are returned unchanged."""
    if not is_wildcard(endpoint):
        return endpoint
    owner, mark, address = endpoint.removeprefix("tcp://").rpartition("@")
    port = address.rpartition(":")[2]
    return f"tcp://{owner}{mark}[{host}]:{port}" if ":" in host else f"tcp://{owner}{mark}{host}:{port}"


def join_address(host: str, port: int) -> str:
    """Return HOST:PORT, with brackets around an IPv6 address."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def split_address(text: str) -> tuple[str, int]:
    """Return host and port of HOST:PORT, an IPv6 address without its brackets; raises `ValueError`."""
    found = _ADDRESS.fullmatch(text)
    if found is None or int(found["port"]) >= 1 << 16:
        raise ValueError(f"{text!r} is not HOST:PORT")
    return found["ipv6"] or found["host"], int(found["port"])


def publish_beside(listen: Endpoint) -> Endpoint:
    """Return where a node that listens there publishes by default: at a free port of that host, or a similar name."""
    parts = parse(listen)
    if parts.transport == "tcp":
        return Endpoint(f"tcp://{parts.host}:*")
    return Endpoint(f"{listen}.pub")
