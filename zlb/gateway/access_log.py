"""Writes the access log: a line for each request, in the combined format of Apache and nginx."""

import logging
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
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
        self._lines: list[str] = []
        try:
            self._handler = _Handler(path, say)
        except OSError as error:
            raise ZlbError(f"{path}: {error.strerror}", ExitCode.USAGE) from None

    def write(self, served: Served) -> None:
        """Keep a line until the next `flush`."""
        self._lines.append(format_line(served))

    def flush(self) -> None:
        """Append the lines in one write, so that gateways can share a file."""
        if not self._lines:
            return
        record = logging.LogRecord("zlb.access", logging.INFO, "", 0, "\n".join(self._lines), None, None)
        self._lines.clear()
        try:
            self._handler.handle(record)
        except OSError:  # it cannot be opened again after a rotation
            self._handler.handleError(record)

    def close(self) -> None:
        """Write the last lines, and close the file."""
        self.flush()
        with suppress(OSError):  # which was told before
            self._handler.close()


def format_line(served: Served) -> str:
    """Return a line in the combined format, followed by the server and the duration in ms."""
    request = served.request
    at = _format_time(int(time.time()))
    target = request.target.decode(errors="surrogateescape")
    asked = _quote(f"{request.method} {target} HTTP/{request.version}")
    referer = _quote(", ".join(request.list_values(b"referer")) or "-")
    agent = _quote(", ".join(request.list_values(b"user-agent")) or "-")
    took_ms = served.took_ns / MS
    return (
        f"{served.client or '-'} - - [{at}] {asked} {served.status} {served.size} {referer} {agent}"
        f" {served.server} {took_ms:.1f}"
    )


@lru_cache(1)
def _format_time(seconds: int) -> str:
    return time.strftime("%d/%b/%Y:%H:%M:%S %z", time.localtime(seconds))


def _quote(text: str) -> str:
    """Return `text` in quotes, escaped so that no client can end them."""
    if text.isprintable() and '"' not in text and "\\" not in text:
        return f'"{text}"'
    safe = (one if one.isprintable() and one not in '"\\' else f"\\x{ord(one):02x}" for one in text)
    return f'"{"".join(safe)}"'
