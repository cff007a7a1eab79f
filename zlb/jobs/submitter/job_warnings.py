"""The warnings of a detached job. The submitter's folder keeps them, so each later `zlb wait` repeats them."""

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


class _Recorder(logging.Filter):
    """A filter that notes what one thread warns of. A handler would silence a program that has configured none."""

    def __init__(self) -> None:
        super().__init__()
        self.texts: list[str] = []
        self._thread = threading.get_ident()

    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno >= logging.WARNING and threading.get_ident() == self._thread:
            self.texts.append(record.getMessage())
        return True


@contextmanager
def keep_warnings(folder: JobFolder) -> Iterator[None]:
    """Add what this thread logs meanwhile to the job's warnings. Raise `OSError`."""
    recorder = _Recorder()
    log.addFilter(recorder)
    try:
        yield
    finally:
        log.removeFilter(recorder)
        _shown.update((folder.job, text) for text in recorder.texts)
        folder.add_warnings(recorder.texts)
