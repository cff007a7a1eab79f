"""Reads a child's stdout and stderr piece by piece. Windows cannot poll pipes, so threads read them there."""

import os
import select
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from queue import Empty, Queue
from typing import IO

PIECE_BYTES = 1 << 16


class ChildPipes:
    """A reader of one child's stdout and stderr."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdout is not None and process.stderr is not None
        self._files = process.stdout, process.stderr
        self._open = {file.fileno(): index for index, file in enumerate(self._files)}
        if sys.platform == "win32":
            self._pieces: Queue[tuple[int, bytes]] = Queue(4)
            for file in self._files:
                threading.Thread(target=self._forward, args=(file,), daemon=True).start()
        else:
            self._poll = select.poll()
            for descriptor in self._open:
                self._poll.register(descriptor, select.POLLIN)

    @property
    def is_open(self) -> bool:
        return bool(self._open)

    def read(self, timeout_s: float | None) -> Iterator[tuple[int, bytes]]:
        """Yield 0 for stdout or 1 for stderr, and a piece of it, until both are closed or the time is over."""
        deadline = None if timeout_s is None else time.monotonic() + timeout_s
        while self._open:
            left_s = None if deadline is None else deadline - time.monotonic()
            if left_s is not None and left_s <= 0:
                return
            for descriptor, data in self._wait(left_s):
                if data:
                    yield self._open[descriptor], data
                else:
                    del self._open[descriptor]

    if sys.platform == "win32":

        def _forward(self, file: IO[bytes]) -> None:
            with file:
                descriptor = file.fileno()
                while self._open and (data := os.read(descriptor, PIECE_BYTES)):
                    self._pieces.put((descriptor, data))
            self._pieces.put((descriptor, b""))

        def _wait(self, timeout_s: float | None) -> Iterator[tuple[int, bytes]]:
            try:
                yield self._pieces.get(timeout=timeout_s or 0.1)  # an endless wait could not be interrupted
            except Empty:
                return

        def close(self) -> None:
            """Each thread closes its own pipe."""
            self._open.clear()
            while not self._pieces.empty():  # so that their last pieces fit
                self._pieces.get()

    else:

        def _wait(self, timeout_s: float | None) -> Iterator[tuple[int, bytes]]:
            for descriptor, _ in self._poll.poll(timeout_s and timeout_s * 1000):
                if not (data := os.read(descriptor, PIECE_BYTES)):
                    self._poll.unregister(descriptor)
                yield descriptor, data

        def close(self) -> None:
            for file in self._files:
                file.close()
