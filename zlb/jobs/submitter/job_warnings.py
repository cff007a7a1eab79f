"""The warnings of a detached job. The submitter's folder keeps them, so each later `zlb wait` repeats them."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from zlb.core import humanize
from zlb.jobs.folder import JobFolder

log = logging.getLogger("zlb")
_shown: set[tuple[str, str]] = set()
"""The jobs and texts that this process has logged."""


def show_warnings(job: str, texts: Iterable[str]) -> None:
    """Log those that this process has not logged yet."""
    for text in texts:
        if (job, text) not in _shown:
            _shown.add((job, text))
            log.warning("%s", humanize.escape_controls(text))


class _Recorder(logging.Handler):
    """A handler that notes what one thread warns of."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self.texts: list[str] = []
        self._thread = threading.get_ident()

    def emit(self, record: logging.LogRecord) -> None:
        if threading.get_ident() == self._thread:
            self.texts.append(record.getMessage())
        if not _has_other_handler(self) and logging.lastResort:  # which this handler would otherwise silence
            logging.lastResort.handle(record)


def _has_other_handler(ours: logging.Handler) -> bool:
    logger: logging.Logger | None = log
    while logger is not None:
        if any(handler is not ours for handler in logger.handlers):
            return True
        logger = logger.parent if logger.propagate else None
    return False


@contextmanager
def keep_warnings(folder: JobFolder) -> Iterator[None]:
    """Add what this thread logs meanwhile to the job's warnings. Raise `OSError`."""
    recorder = _Recorder()
    log.addHandler(recorder)
    try:
        yield
    finally:
        log.removeHandler(recorder)
        _shown.update((folder.job, text) for text in recorder.texts)
        folder.add_warnings(recorder.texts)
