"""What an operator configures for a backend: its capacity, and which requests it serves."""

import re
from typing import NamedTuple

PORT = re.compile(r":\d*\Z")


class RequestMatch(NamedTuple):
    """The requests for `host`, or any host if it is empty, whose path begins with `segments`. Both are normalised."""

    host: str = ""
    segments: tuple[str, ...] = ()
    model: str = ""
    """What their body or query names; empty for whatever no other line of that host and path lists."""

    def __str__(self) -> str:
        place = f"{self.host}/{'/'.join(self.segments)}"
        return f"{place} model={self.model}" if self.model else place


ANY_REQUEST = RequestMatch()


class BackendSettings(NamedTuple):
    """The options of all lines with one address. The last two belong to single lines, and the others to the server."""

    slots: int = 0
    """The limit on its requests from all gateways together; 0 for the gateway's default."""
    weight: int = 0
    """0 if it is not given, which counts as 1."""
    is_tls: bool = False
    matches: tuple[RequestMatch, ...] = (ANY_REQUEST,)
    host_headers: tuple[tuple[RequestMatch, str], ...] = ()
    """The lines that state a `host-header=`, in their order."""


def normalise_host(host: str) -> str:
    """Return a host in lower case, without its port and final dot."""
    return PORT.sub("", host).removesuffix(".").lower()


def split_path(path: str) -> tuple[str, ...]:
    """Return the segments of a percent-decoded path, with `.`, `..` and repeated slashes resolved."""
    segments: list[str] = []
    for segment in path.split("/"):
        if segment == "..":
            del segments[-1:]
        elif segment not in ("", "."):
            segments.append(segment)
    return tuple(segments)
