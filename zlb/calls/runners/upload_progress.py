"""Tells a user who waits for a job to be detached how much has been uploaded."""

from __future__ import annotations

import logging
from collections.abc import Callable
from time import monotonic

from zlb.core import humanize

FIRST_LINE_S = 5.0
BETWEEN_LINES_S = 15.0

log = logging.getLogger("zlb.upload")


class UploadProgress:
    """The upload of `subject`. `count_sent` returns the bytes that its connection has delivered."""

    def __init__(self, subject: str, count_sent: Callable[[], int]) -> None:
        self._subject = subject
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
        log.warning("uploading %s: %s %s", self._subject, humanize.size(sent), ending)
