"""Performs operations of a file server in threads, so that a slow disk does not hold up its poll loop."""

import errno
import threading
from queue import Empty, SimpleQueue
from typing import Protocol

from zlb.core.files import Content, FileOperation, FileOutcome, FileResult, GetAttributes, Lookup, ReadFile
from zlb.core.ids import RunId
from zlb.core.work import Work
from zlb.drivers.run_executor import RunExecutor
from zlb.green_threads import make_queue

THREADS = 4
"""How many requests can wait for disks at the same time."""
REST_S = 5.0
"""After this pause, what was only open to save time is closed."""


class Storage(Protocol):
    """Files on which operations are performed."""

    def perform(self, operation: FileOperation) -> FileResult | None:
        """Perform one operation. Raises `OSError`. May be called from any thread."""

    def read_cached(self, operation: ReadFile) -> Content | None:
        """Return the content if it is in memory, else None."""

    def rest(self) -> None:
        """Free what is only kept to save time. Called after some time without requests."""

    def close(self) -> None:
        """Close all files."""


class FileStore(RunExecutor):
    """Performs the runs of a file server. Reads that need no disk are done at once, in the calling thread."""

    def __init__(self, storage: Storage) -> None:
        super().__init__()
        self._storage = storage
        self._queue: SimpleQueue[tuple[RunId, FileOperation] | None] = make_queue()
        self._threads = [
            threading.Thread(target=self._work, name=f"files-{number}", daemon=True)
            for number in range(THREADS)
        ]
        for thread in self._threads:
            thread.start()

    def run(self, run_id: RunId, work: Work) -> None:
        """Begin an operation."""
        assert isinstance(work, FileOperation)
        if isinstance(work, ReadFile) and (content := self._storage.read_cached(work)) is not None:
            # whoever calls looks here next: no need to wake it
            self._done.append((run_id, FileOutcome("", content)))
        elif isinstance(work, Lookup | GetAttributes):
            self._done.append((run_id, self._perform(work)))
        else:
            self._queue.put((run_id, work))

    def stop(self, run_id: RunId) -> None:
        """Do nothing: no operation takes long enough to be interrupted."""

    def close(self) -> None:
        """Finish all operations, and close all files."""
        for _ in self._threads:
            self._queue.put(None)
        for thread in self._threads:
            thread.join()
        self._storage.close()

    def _work(self) -> None:
        timeout: float | None = None
        while True:
            try:
                item = self._queue.get(timeout=timeout)
            except Empty:
                self._storage.rest()
                timeout = None
                continue
            if item is None:
                return
            self._end(item[0], self._perform(item[1]))
            timeout = REST_S

    def _perform(self, operation: FileOperation) -> FileOutcome:
        try:
            return FileOutcome("", self._storage.perform(operation))
        except OSError as error:
            return FileOutcome(errno.errorcode.get(error.errno or 0, "EIO"))
