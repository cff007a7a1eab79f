"""Flushes records of changes in batches, so that `zlb undo` works after a power failure.

A flush per step would dominate the delivery of small files, so undoing compares each path with the step's expected
result. The price is that a power failure during a run can lose the record of the last second.
"""

import logging
import threading
from contextlib import suppress
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from zlb.workspace.undo.recorder import Recorder

DELAY_S = 1.0


class RecordFlusher:
    """Flushes a record a second after a delivery, in a thread of its own, so that no delivery waits for the disk."""

    def __init__(self) -> None:
        self._due: dict[Recorder, threading.Timer] = {}
        self._flushing = threading.RLock()

    def add(self, recorder: Recorder) -> None:
        """Call this after each delivery, from one thread."""
        if recorder not in self._due:
            timer = threading.Timer(DELAY_S, self.flush)
            timer.daemon = True
            self._due[recorder] = timer
            with suppress(RuntimeError):  # the interpreter is exiting, so the last `flush` follows
                timer.start()

    def flush(self) -> None:
        """Return when all that was added is on the disk."""
        with self._flushing:
            for recorder in list(self._due):
                self._due.pop(recorder).cancel()
                _flush_or_warn(recorder)


def _flush_or_warn(recorder: Recorder) -> None:
    try:
        recorder.flush()
    except OSError as error:
        text = "%s cannot be flushed, so zlb undo may not work after a power failure: %s"
        logging.getLogger("zlb").warning(text, recorder.record.path, error)
