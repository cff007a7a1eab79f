"""Logs a line once per process, however often its cause is met. It imports nothing of zlb, so any layer may use it."""

import logging

_seen: set[str] = set()


def log_once(
    text: str,
    *,
    topic: str | None = None,
    seen: set[str] = _seen,
    level: int = logging.WARNING,
    logger: str = "zlb",
) -> bool:
    """Log `text`, unless its `topic` is among those `seen`. Return whether it was new.

    By default each text is a topic of its own. A caller that names topics keeps its own set of them.
    """
    if topic is None:
        topic = text
    if topic in seen:
        return False
    seen.add(topic)
    logging.getLogger(logger).log(level, "%s", text)
    return True
