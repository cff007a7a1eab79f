"""Finds the log records in what workers print. See `exchange/log_records.py`. A volunteer may have written anything."""

import logging
import re
import threading
from collections.abc import Iterator
from typing import NamedTuple

from zlb.calls.exchange.log_records import MARK
from zlb.core.humanize import escape_controls

RECORD_BYTES_MAX = 16 << 20
"""For all unfinished records together."""
_LINE = re.compile(re.escape(MARK) + rb"([0-9a-f]{8}) ([01]) ([^\n]*)\n")
_BLANK = vars(logging.makeLogRecord({}))


class ReceivedRecord(NamedTuple):
    """A log record from a worker."""

    record: logging.LogRecord
    handled: list[str]
    """The loggers whose handlers in the worker have had it."""


class LogReader:
    """A parser that separates records from other output, and joins their pieces. Several threads may use it."""

    def __init__(self) -> None:
        self._pieces: dict[bytes, bytearray] = {}
        self._size = 0
        self._lock = threading.Lock()

    def split(self, data: bytes) -> Iterator[bytes | ReceivedRecord]:
        end = 0
        for line in _LINE.finditer(data):
            if line.start() > end:
                yield data[end : line.start()]
            end = line.end()
            if packed := self._join(line[1], line[2] == b"1", line[3]):
                yield _decode(packed) or packed + b"\n"
        if end < len(data):
            yield data[end:]

    def _join(self, number: bytes, has_more: bool, piece: bytes) -> bytes:
        """Return the record once it is complete. With too many pieces waiting, they are shown as they are."""
        with self._lock:
            self._pieces.setdefault(number, bytearray()).extend(piece)
            self._size += len(piece) + len(MARK)
            if self._size > RECORD_BYTES_MAX:
                joined = b"\n".join(self._pieces.values())
                self._pieces.clear()
            elif has_more:
                return b""
            else:
                joined = bytes(self._pieces.pop(number))
            self._size = sum(len(rest) + len(MARK) for rest in self._pieces.values())
            return joined

    def to_text(self, data: bytes) -> bytes:
        """Return output with its records as plain lines."""
        return b"".join(
            part if isinstance(part, bytes) else _format(part.record) for part in self.split(data)
        )


def _format(record: logging.LogRecord) -> bytes:
    return f"{logging.Formatter().format(record)}\n".encode(errors="backslashreplace")


def _decode(packed: bytes) -> ReceivedRecord | None:
    import json  # most calls log nothing

    try:
        parts = json.loads(packed)
    except ValueError, RecursionError:
        return None
    match parts:
        case {
            "message": str(message),
            "handled": list(handled),
            "fields": {"name": str(), "levelno": int()} as fields,
        }:
            record = logging.makeLogRecord({})
            for name, value in (fields | {"msg": message}).items():
                if _may_set(name, value):
                    setattr(record, name, escape_controls(value) if isinstance(value, str) else value)
            return ReceivedRecord(record, handled)
    return None


def _may_set(name: str, value: object) -> bool:
    """A standard attribute keeps its type, and no other one hides a method."""
    if name in ("args", "exc_info"):
        return False
    if name in ("name", "levelno", "exc_text", "stack_info", "funcName", "taskName"):
        return isinstance(value, str | None) or name == "levelno"
    if name in _BLANK:
        return type(value) is type(_BLANK[name])
    return not hasattr(logging.LogRecord, name)
