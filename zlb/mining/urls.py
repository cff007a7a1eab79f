"""URLs of nodes and pools. Their text form never includes credentials."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import unquote, urlsplit

from zlb.core.endpoints import join_address

RPC_SCHEMES = {"http": 80, "https": 443}
POOL_SCHEMES = {"stratum+tcp": 0, "stratum+ssl": 0, "stratum+tls": 0}


@dataclass(frozen=True)
class ServerUrl:
    scheme: str
    host: str
    port: int
    path: str = field(default="/", repr=False)
    user: str = ""
    password: str = field(default="", repr=False)

    def __str__(self) -> str:
        return f"{self.scheme}://{join_address(self.host, self.port)}"

    @property
    def uses_tls(self) -> bool:
        return self.scheme not in ("http", "stratum+tcp")


def parse_url(text: str, schemes: Mapping[str, int]) -> ServerUrl:
    """`schemes` maps to default ports, and the first is the default scheme. Raise `ValueError`."""
    expected = ValueError(f"expected {' or '.join(f'{scheme}://HOST:PORT' for scheme in schemes)}")
    if set(text.split("://", 1)[-1].rpartition("@")[0]) & set("/?#[]"):
        raise ValueError("write / ? # [ ] % in a password as %2F %3F %23 %5B %5D %25")
    try:
        parts = urlsplit(text if "://" in text else f"{next(iter(schemes))}://{text}")
        port = schemes[parts.scheme] if parts.port is None else parts.port
        host = (parts.hostname or "").encode("idna").decode()
    except ValueError, KeyError:
        raise expected from None
    is_plain = text.isprintable() and " " not in host + parts.path and parts.path.isascii()
    if not (host and port and is_plain and parts.scheme in schemes):
        raise expected
    user, password = unquote(parts.username or ""), unquote(parts.password or "")
    return ServerUrl(parts.scheme, host, port, parts.path or "/", user, password)
