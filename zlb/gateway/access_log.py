"""Writes the access log: a line for each request, in the combined format of Apache and nginx."""

from __future__ import annotations

import logging
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from logging.handlers import WatchedFileHandler
from pathlib import Path
from typing import NamedTuple

from zlb.core.complaint import Complaint
from zlb.core.errors import ExitCode, ZlbError
from zlb.core.limits import MS
from zlb.gateway.proxy.requests import HttpRequest


class Served(NamedTuple):
    """A request and its answer. `server` is `-` if no server got it; `size` is the bytes sent to the client."""

    request: HttpRequest
    status: int
    size: int
    server: str
    took_ns: int
    client: str
    """The client's address, as far as trusted proxies have reported it; empty if unknown."""


Log = Callable[[Served], None]


class _Handler(WatchedFileHandler):
    """Says once why the file cannot be written. Python would write a traceback for each line."""

    def __init__(self, path: Path, say: Callable[[str], None]) -> None:
        super().__init__(path, encoding="utf-8", errors="backslashreplace")
        self._complain = Complaint(say)

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802
        error = sys.exception()
        why = getattr(error, "strerror", None) or str(error)
        self._complain(f"access log {self.baseFilename}: {why}")


class AccessLog:
    """Appends lines to the file `path`, which may be moved away. Raises `ZlbError` if it cannot be opened."""

    def __init__(self, path: Path, say: Callable[[str], None]) -> None:
        try:
            self._handler = _Handler(path, say)
        except OSError as error:
            raise ZlbError(f"{path}: {error.strerror}", ExitCode.USAGE) from None

    def write(self, served: Served) -> None:
        """Append a line."""
        line = format_line(served)
        self._handler.handle(logging.LogRecord("zlb.access", logging.INFO, "", 0, line, None, None))

    def close(self) -> None:
        """Close the file."""
        with suppress(OSError):  # which was told before
            self._handler.close()


def format_line(served: Served) -> str:
    """Return a line in the combined format, followed by the server and the duration in ms."""
    request = served.request
    at = time.strftime("%d/%b/%Y:%H:%M:%S %z")
    target = request.target.decode(errors="surrogateescape")
    asked = _quote(f"{request.method} {target} HTTP/{request.version}")
    referer = _quote(", ".join(request.list_values(b"referer")) or "-")
    agent = _quote(", ".join(request.list_values(b"user-agent")) or "-")
    took_ms = served.took_ns / MS
    return (
        f"{served.client or '-'} - - [{at}] {asked} {served.status} {served.size} {referer} {agent}"
        f" {served.server} {took_ms:.1f}"
    )


def _quote(text: str) -> str:
    """Return `text` in quotes, escaped so that no client can end them."""
    if text.isprintable() and '"' not in text and "\\" not in text:
        return f'"{text}"'
    safe = (one if one.isprintable() and one not in '"\\' else f"\\x{ord(one):02x}" for one in text)
    return f'"{"".join(safe)}"'
