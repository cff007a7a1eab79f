"""Tells a user who waits for calls to start, or for a job to be detached, how much has been uploaded."""

import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from time import monotonic

from zlb.core import humanize

FIRST_LINE_S = 5.0
BETWEEN_LINES_S = 15.0
POLL_S = 0.5

log = logging.getLogger("zlb.upload")


class UploadProgress:
    """The upload of `subject`. `count_sent` returns the bytes that its connection has delivered.

    Another `verb` names a step that prepares or replaces the upload.
    """

    def __init__(self, subject: str, count_sent: Callable[[], int], verb: str = "uploading") -> None:
        self._activity = f"{verb} {subject}"
        self._count_sent = count_sent
        self.expected_bytes = 0
        """The total, which `JobUpload` sets as it sends; 0 if it is unknown. Fewer bytes travel if they can be
        compressed, or if another peer has them."""
        self._shown_bytes = 0
        self._due_at: float | None = None
        """None until the first byte has arrived."""

    def show(self) -> None:
        """Call this while waiting. A short upload prints nothing."""
        sent = self._count_sent()
        if sent == self._shown_bytes:
            return
        now = monotonic()
        if self._due_at is None:
            self._due_at = now + FIRST_LINE_S
        if now < self._due_at:
            return
        self._due_at = now + BETWEEN_LINES_S
        self._shown_bytes = sent
        ending = "so far"
        if sent <= self.expected_bytes:
            ending = f"of up to {humanize.size(self.expected_bytes)}"
        log.warning("%s: %s %s", self._activity, humanize.size(sent), ending)

    @contextmanager
    def show_meanwhile(self) -> Iterator[None]:
        """Call `show` from a thread, while this one does the work."""
        has_ended = threading.Event()

        def follow() -> None:
            while not has_ended.wait(POLL_S):
                self.show()

        thread = threading.Thread(target=follow, name="zlb-progress", daemon=True)
        with suppress(RuntimeError):  # the program is exiting, and the work matters more than its progress
            thread.start()
        try:
            yield
        finally:
            has_ended.set()
            if thread.is_alive():
                thread.join()
