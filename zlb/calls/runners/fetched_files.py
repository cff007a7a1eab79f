"""The driver of `protocols/calls/result_fetches.py`: writes the files that a submitter fetches from a peer's store."""

import errno
import threading
from collections.abc import Callable
from concurrent.futures import Future, InvalidStateError
from contextlib import suppress

from zlb.core.effects import Effect
from zlb.core.grid_errors import Unreachable
from zlb.nodes.call_submitter import CallSubmitter
from zlb.protocols.calls.events import FetchFailed, SegmentFetched
from zlb.store.blobs import draw_blob_id
from zlb.store.incoming import IncomingFile

BROKEN_OFF = "the transfer of a file was interrupted"


class NotInStore(OSError):
    """The error that a peer's store has no intact entry with a digest."""


class FetchedFiles:
    """The files on their way to one runner. `call` runs a step on its thread, which also calls `on_event`."""

    def __init__(self, node: CallSubmitter, call: Callable[[Callable[[int], list[Effect]]], None]) -> None:
        self._node = node
        self._call = call
        self._files: dict[int, tuple[IncomingFile, Future[None]]] = {}
        self._is_closed = False
        self._lock = threading.Lock()
        """Orders `fetch` and `close`, so that no future is left waiting."""

    def fetch(self, file: IncomingFile) -> Future[None]:
        """Append the rest of a file. The future fails with `Unreachable`, `NotInStore` or another `OSError`.

        Any thread may call this, and cancel the future.
        """
        blob = draw_blob_id()
        future: Future[None] = Future()

        def start(now: int) -> list[Effect]:
            self._node.fetches.start(blob, file.digest, file.size, file.received)
            return self._node.advance_fetches(now)

        with self._lock:
            if self._is_closed:
                future.set_exception(Unreachable(BROKEN_OFF))
            else:
                self._files[blob] = file, future
                self._call(start)
        return future

    def on_event(self, event: SegmentFetched | FetchFailed) -> None:
        if isinstance(event, FetchFailed):
            missing = NotInStore(errno.ENOENT, "it is not in the store")
            self._conclude(event.blob, missing if event.is_missing else Unreachable(BROKEN_OFF))
            return
        blob, pieces = event.segment
        if blob not in self._files:  # writing an earlier segment has failed
            return
        file, future = self._files[blob]
        if future.cancelled():
            self._give_up(blob, None)
            return
        try:
            file.append(pieces)
        except OSError as error:
            self._give_up(blob, error)
            return
        if file.received == file.size:
            self._conclude(blob, None)

    def close(self) -> None:
        with self._lock:
            self._is_closed = True
        for blob in list(self._files):
            self._conclude(blob, Unreachable(BROKEN_OFF))

    def _give_up(self, blob: int, error: Exception | None) -> None:
        def end(now: int) -> list[Effect]:
            self._node.fetches.end(now, blob)
            return self._node.advance_fetches(now)

        self._call(end)
        self._conclude(blob, error)

    def _conclude(self, blob: int, error: Exception | None) -> None:
        if blob not in self._files:
            return
        _, future = self._files.pop(blob)
        with suppress(InvalidStateError):  # it was cancelled
            if error:
                future.set_exception(error)
            else:
                future.set_result(None)
