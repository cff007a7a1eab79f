"""In the submitter: shows each warning about a program's items once, whether it has arisen here or in a worker."""

import logging
import sys

from zlb.core.humanize import escape_controls
from zlb.log_once import log_once
from zlb.workspace.notices import DISCARDED_TOPIC

_warned: set[str] = set()


def warn_once(topic: str, text: str, is_logged: bool = False) -> None:
    """Log a warning, unless this program has already had one on that topic, or it `is_logged` elsewhere.

    A warning of lost files also reaches stderr if the program logs only errors, or only to a file.
    """
    if topic in _warned:
        return
    text = escape_controls(text)
    if is_logged:
        _warned.add(topic)
    else:
        log_once(text, topic=topic, seen=_warned)
    if topic.startswith(DISCARDED_TOPIC) and sys.stderr and not _shows_warnings():
        sys.stderr.write(f"zlb: {text}\n")


def warn_on_stderr(topic: str, text: str, is_logged: bool = False) -> None:
    """Like `warn_once`, for a result that may be wrong: it reaches stderr whatever the program's logging does."""
    warn_once(f"{DISCARDED_TOPIC}: {topic}", text, is_logged)


def inform_once(topic: str, text: str) -> None:
    """Show a routine line on stderr, unless warnings are off. It is no warning in a program's own log."""
    log = logging.getLogger("zlb")
    if any(map(_is_own, log.handlers)):
        warn_once(topic, text)
    elif topic not in _warned and sys.stderr and log.isEnabledFor(logging.WARNING):
        _warned.add(topic)
        sys.stderr.write(f"zlb: {escape_controls(text)}\n")


def _is_own(handler: logging.Handler) -> bool:
    return type(handler).__module__.startswith("zlb.")


def _shows_warnings() -> bool:
    """Return whether zlb's warnings reach stderr, or a handler of zlb's own, which shows them."""
    loggers = [logging.getLogger("zlb")]
    if loggers[0].propagate:
        loggers.append(logging.root)
    handlers = [handler for logger in loggers for handler in logger.handlers]
    if not handlers and logging.lastResort:
        handlers = [logging.lastResort]
    return loggers[0].isEnabledFor(logging.WARNING) and any(map(_shows_on_stderr, handlers))


def _shows_on_stderr(handler: logging.Handler) -> bool:
    if handler.level > logging.WARNING:
        return False
    return getattr(handler, "stream", None) is sys.stderr or _is_own(handler)
