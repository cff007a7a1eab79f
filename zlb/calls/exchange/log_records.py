"""Carries the levels of the submitter's loggers to a worker, and the log records of calls back.

A record travels like a print, as a marked line of JSON on stderr. So it arrives at once and survives a crash, peers of
any release pass it on, and nothing has to be unpickled. `client/printed_output.py` gives it to the program's handlers.
"""

import logging
import os
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from zlb.calls.exchange.process_identity import choose_process_name
from zlb.workspace.notices import restore_text

MARK = b"\x1ezlb-log "
PIECE_BYTES = 3_900
"""A pipe never splits a write of up to 4,096 bytes. So a longer record is sent as lines `MARK number more piece`."""
DISABLED = " disabled"
"""The key for the level of `logging.disable`. That of the root logger is empty."""
_SEEN = -7
"""A level that no program asks about."""
_LOCAL_FIELDS = ("msg", "args", "exc_info", "message", "asctime", "relativeCreated")

Levels = Mapping[str, int]
_captured: list[Levels] = [{}]


def capture_levels() -> Levels:
    """Return the levels that are set. This runs at every `submit`, and a program may have hundreds of loggers."""
    # Any change of a level empties the cache of `isEnabledFor`.
    if _SEEN not in getattr(logging.root, "_cache", ()):
        logging.root.isEnabledFor(_SEEN)
        levels = {logger.name: logger.level for logger in _list_loggers()[1:] if logger.level}
        _captured[0] = levels | {"": logging.root.level, DISABLED: logging.root.manager.disable}
    return _captured[0]


def _list_loggers() -> list[logging.Logger]:
    """The root logger comes first."""
    others = list(logging.root.manager.loggerDict.values())
    return [logging.root, *(logger for logger in others if isinstance(logger, logging.Logger))]


def list_receivers(logger: logging.Logger) -> Iterator[logging.Logger]:
    """Yield the loggers whose handlers get the records of this one."""
    yield logger
    if logger.propagate and logger.parent:
        yield from list_receivers(logger.parent)


class LogForwarder(logging.Handler):
    """The handler of a worker's root logger. Other handlers, as from an initializer, replace the program's."""

    def __init__(self, is_importing: Callable[[], bool]) -> None:
        super().__init__()
        self._levels: Levels = {}
        self._is_importing = is_importing
        """Whether a module is running that the program has imported too."""
        self._remembered: dict[logging.Logger, tuple[int, list[logging.Handler]]] = {}
        self._configure: Any = logging.basicConfig
        logging.root.addHandler(self)
        logging.basicConfig = self._configure_if_asked

    def _configure_if_asked(self, **options: Any) -> None:
        """`basicConfig` would do nothing because of this handler. That is right for a module that the program ran."""
        if self._is_importing():
            return
        logging.root.removeHandler(self)
        try:
            self._configure(**options)
        finally:
            logging.root.addHandler(self)

    def apply(self, levels: Levels) -> None:
        """Set only the levels that have changed, so that those of an initializer last."""
        for name in self._levels.keys() | levels.keys():
            if levels.get(name) != self._levels.get(name):
                _set_level(name, levels.get(name, logging.NOTSET))
        self._levels = levels
        self.remember()

    def remember(self) -> None:
        self._remembered = {logger: (logger.level, list(logger.handlers)) for logger in _list_loggers()}

    def restore(self) -> None:
        """Undo the levels and handlers that were set since `remember`, so that the program's own ones count."""
        for logger in _list_loggers():
            name = "" if logger is logging.root else logger.name
            level, handlers = self._remembered.get(logger, (self._levels.get(name, logging.NOTSET), []))
            _set_level(name, level)
            if logger.handlers != handlers or not handlers:
                logger.handlers = list(handlers)
                logger.propagate = True
        logging.root.addHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        try:
            packed = self._pack(record)
            number = os.urandom(4).hex().encode()
            for start in range(0, len(packed), PIECE_BYTES):
                has_more = start + PIECE_BYTES < len(packed)
                os.write(2, b"%b%b %d %b\n" % (MARK, number, has_more, packed[start : start + PIECE_BYTES]))
        except Exception:  # noqa: BLE001 - as in every handler
            self.handleError(record)

    def _pack(self, record: logging.LogRecord) -> bytes:
        import json

        if record.exc_info and not record.exc_text:
            record.exc_text = logging.Formatter().formatException(record.exc_info)
        fields = {name: value for name, value in vars(record).items() if name not in _LOCAL_FIELDS}
        fields["processName"] = choose_process_name(record.processName)
        receivers = list_receivers(logging.getLogger(record.name))
        handled = [logger.name for logger in receivers if any(map(_writes, logger.handlers))]
        parts = {"message": restore_text(record.getMessage()), "handled": handled, "fields": fields}
        return json.dumps(parts, default=str, skipkeys=True).encode()


def _writes(handler: logging.Handler) -> bool:
    return not isinstance(handler, LogForwarder | logging.NullHandler)


def _set_level(name: str, level: int) -> None:
    if name == DISABLED:
        logging.disable(level)
    elif logging.getLogger(name).level != level:
        logging.getLogger(name).setLevel(level)
