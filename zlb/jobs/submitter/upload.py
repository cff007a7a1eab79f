"""Sends the files of a new job to its keeper."""

from __future__ import annotations

import errno
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import AbstractContextManager

from zlb.core.limits import JOB_PIECE_BYTES
from zlb.jobs import keeper_disk
from zlb.jobs.submitter.keeper_link import KeeperLink

PIECES_IN_FLIGHT = 3
PIECES_PER_CALL = 256


class JobUpload:
    """An upload. It gathers what is appended to the job's files into calls, of which a few are under way at once."""

    def __init__(
        self, link: KeeperLink, room: int, explain_errors: Callable[[], AbstractContextManager[None]]
    ) -> None:
        self._link = link
        self._room = room
        self._explain_errors = explain_errors
        self._sent: dict[str, int] = {}
        self._waiting: dict[str, bytearray] = {}
        self._waiting_bytes = self._total = 0
        self._in_flight: deque[Future[None]] = deque()

    def append(self, name: str, data: bytes) -> None:
        self._waiting.setdefault(name, bytearray()).extend(data)
        self._waiting_bytes += len(data)
        if self._waiting_bytes >= JOB_PIECE_BYTES or len(self._waiting) >= PIECES_PER_CALL:
            self._send(PIECES_IN_FLIGHT)

    def finish(self) -> None:
        self._send(0)

    def _send(self, in_flight_max: int) -> None:
        pieces = [(name, self._sent.get(name, 0), bytes(data)) for name, data in self._waiting.items()]
        self._sent.update((name, offset + len(data)) for name, offset, data in pieces)
        self._total += self._waiting_bytes
        self._waiting, self._waiting_bytes = {}, 0
        with self._explain_errors():
            if self._total > self._room:
                raise OSError(errno.ENOSPC, keeper_disk.explain_full(self._room))
            self._in_flight.append(self._link.submit(keeper_disk.write_pieces, pieces))
            while len(self._in_flight) > in_flight_max:
                self._in_flight.popleft().result()
