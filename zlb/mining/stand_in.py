"""Keeps mining going if the peers that were found are busy, refuse the work, or have gone."""

import asyncio
import math
import time
from collections.abc import Callable

from zlb.drivers.async_waits import wait_until
from zlb.mining.hashers import Hashers, HashingWork

PATIENCE_S = 10.0
"""Long enough for a peer to compile its kernel and to report."""
POLL_S = 0.2


class StandIn:
    """Hashes in this process once the peers have reported no work for `PATIENCE_S`, and until one does.

    The peers keep their links and their jobs meanwhile. All methods are called in the asyncio loop.
    """

    def __init__(self, open_hashers: Callable[[], Hashers], on_relieved: Callable[[], None]) -> None:
        self._open_hashers = open_hashers
        self._on_relieved = on_relieved
        self._hashers: Hashers | None = None
        self._work: HashingWork | None = None
        self._is_due = True
        self._awaited_since: float | None = None
        """Since when the peers owe a report, or None if they owe none."""
        self._closing = asyncio.Event()
        self.task = asyncio.create_task(self._run())

    def switch(self, work: HashingWork | None, is_due: bool) -> None:
        """Note the work that the peers have been given. This process hashes it only if a block `is_due`."""
        starts_or_ends_pause = (work is None) != (self._work is None)
        self._work = work
        self._is_due = is_due
        if starts_or_ends_pause and not self._is_needed():
            self.reset_wait()
        if self._hashers is not None:
            self._hand_over(self._hashers)

    def skip_wait(self) -> None:
        """Hash at once, because no peer has answered."""
        self._awaited_since = -math.inf

    def reset_wait(self) -> None:
        """Give the peers `PATIENCE_S` from now, as after each of their reports."""
        self._awaited_since = None if self._work is None else time.monotonic()

    async def close(self) -> None:
        """Deliver the last credit and solutions. Raise the exception that ended the hashing, if any."""
        self._closing.set()
        await self.task

    async def _run(self) -> None:
        while not self._closing.is_set():
            if self._is_needed() and self._hashers is None:
                self._hashers = self._open_hashers()
                self._hand_over(self._hashers)
            elif not self._is_needed() and self._hashers is not None:
                await self._stop()
                self._on_relieved()
            await wait_until(self._closing, POLL_S)
        await self._stop()

    def _is_needed(self) -> bool:
        return self._awaited_since is not None and time.monotonic() - self._awaited_since >= PATIENCE_S

    def _hand_over(self, hashers: Hashers) -> None:
        hashers.switch(self._work if self._is_due else None)

    async def _stop(self) -> None:
        hashers, self._hashers = self._hashers, None
        if hashers is not None:
            await hashers.close()
