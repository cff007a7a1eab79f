"""Shows what calls print or log in the submitter's process."""

import logging
import sys
from contextlib import suppress

from zlb.calls.exchange.log_records import list_receivers
from zlb.calls.packing.log_lines import LogReader
from zlb.core.humanize import escape_controls

NAME_LENGTH_MAX = 1024
_reader = LogReader()


def show_output(stream: int, data: bytes) -> None:
    for part in _reader.split(data):
        if isinstance(part, bytes):
            _write(stream, part)
            continue
        try:
            _log(part.record, part.handled)
        except Exception as error:  # noqa: BLE001 - a filter of the program must not end the thread of a grid
            _write(2, f"a log record of a call was lost: {error!r}\n".encode(errors="backslashreplace"))


def _log(record: logging.LogRecord, handled: list[str]) -> None:
    """Do what `Logger.handle` does, but skip the loggers that have handlers of their own in the worker."""
    logger = _find_logger(record.name)
    if logger.name == record.name and (logger.disabled or not logger.filter(record)):
        return
    receivers = [receiver for receiver in list_receivers(logger) if receiver.name not in handled]
    handlers = [handler for receiver in receivers for handler in receiver.handlers]
    if not (handlers or handled) and logging.lastResort:
        handlers = [logging.lastResort]
    for handler in handlers:
        if record.levelno >= handler.level:
            handler.handle(record)


def _find_logger(name: str) -> logging.Logger:
    """Return the nearest one that exists, as a volunteer could invent any number of names."""
    name = name[:NAME_LENGTH_MAX]
    while name and not isinstance(logging.root.manager.loggerDict.get(name), logging.Logger):
        name = name.rpartition(".")[0]
    return logging.getLogger(name)


def _write(stream: int, data: bytes) -> None:
    """Write to `sys.stdout` (1) or `sys.stderr` (2), as the call would have done here."""
    file = sys.stdout if stream == 1 else sys.stderr
    text = data.decode(errors="replace")
    with suppress(OSError, ValueError, AttributeError):  # the stream is closed or None, so it has no reader
        if hasattr(file, "isatty") and file.isatty():  # carriage returns stay, for progress bars
            text = "\r".join(map(escape_controls, text.split("\r")))
        try:
            file.write(text)
        except UnicodeEncodeError:
            file.write(text.encode(file.encoding, "backslashreplace").decode(file.encoding))
        file.flush()
