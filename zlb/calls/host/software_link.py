"""Connects the thread that prepares a run's software on a peer to that run's submitter."""

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from pathlib import Path
from typing import Any

from zlb.core import humanize
from zlb.core.grid_errors import InstallFailed
from zlb.core.software import Wanted
from zlb.software.supply import Answer, GoneReason
from zlb.store.blobs import Blob, ensure_file
from zlb.wire.call_messages import SoftwareReport, SoftwareSupplied, SoftwareWanted

NAMED_MAX = 3


class SoftwareLink:
    """The functions of a `SubmitterLink`. `send` passes an item to the core, from any thread.

    The reactor's thread calls `on_answer` and `close`, which wake the thread that waits in `fetch`.
    """

    def __init__(self, send: Callable[[SoftwareWanted | SoftwareReport], None]) -> None:
        self._send = send
        self._changed = threading.Condition()
        self._answers: dict[Wanted, Blob | str] = {}
        """A blob's file exists as long as it is here."""
        self._failure = ""

    def fetch(self, wanted: Sequence[Wanted]) -> list[Answer]:
        for one in dict.fromkeys(wanted):
            if one not in self._answers:
                self._send(SoftwareWanted(one))
        return [self._await_answer(one) for one in wanted]

    def _await_answer(self, wanted: Wanted) -> Answer:
        with self._changed:
            self._changed.wait_for(lambda: self._failure or wanted in self._answers)
            if self._failure:
                raise InstallFailed(self._failure)
            answer = self._answers[wanted]
        if isinstance(answer, str):
            return answer
        answer = self._answers[wanted] = ensure_file(answer)  # a small blob arrives in memory
        return Path(answer.path)

    def announce(self, names: Sequence[str], size: int) -> None:
        text = humanize.list_some(names, NAMED_MAX)
        if size:
            text += f" ({humanize.size(size)})"
        self._send(SoftwareReport("installing", humanize.clip(text)))

    def warn(self, text: str) -> None:
        self._send(SoftwareReport("warning", humanize.clip(text)))

    def on_prepared(self, outcome: Future[Any]) -> None:
        if error := outcome.exception():
            self._send(SoftwareReport("failed", humanize.clip(str(error))))
        else:
            self._send(SoftwareReport("ready"))

    def on_answer(self, answer: SoftwareSupplied, blob: Blob | None, storage_error: str) -> None:
        if answer.is_fatal and not answer.is_gone:
            self.close(answer.reason)
        elif answer.blob and blob is None:
            self.close(f"a file from the submitter could not be stored: {storage_error}")
        else:
            reason = GoneReason(answer.reason) if answer.is_gone else answer.reason
            with self._changed:
                self._answers.setdefault(answer.wanted, blob or reason)
                self._changed.notify_all()

    def close(self, why: str) -> None:
        """Make `fetch` fail from now on."""
        with self._changed:
            self._failure = self._failure or why or "the submitter has refused"
            self._answers.clear()
            self._changed.notify_all()
