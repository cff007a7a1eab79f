"""Runs a gateway's `SlotQueue` in the proxy's event loop, beside the router that it reads."""

import asyncio
from collections.abc import Callable
from time import monotonic_ns
from typing import Protocol

from zlb.core.effects import Effect
from zlb.core.limits import MS, SECOND
from zlb.core.timers import NEVER
from zlb.protocols.gateway.router import Route, Router
from zlb.protocols.gateway.slot_queue import SlotQueue


class SlotWaiter(Protocol):
    """An exchange that waits in the queue."""

    def on_dequeued(self, route: Route | None) -> None: ...

    def reroute(self) -> None: ...


class QueueDriver:
    """Ticks `core` when it is due, hands its effects to `perform`, and resumes the exchanges that it has decided."""

    def __init__(
        self, core: SlotQueue[SlotWaiter], router: Router, perform: Callable[[list[Effect]], None]
    ) -> None:
        self.core = core
        self._router = router
        self._pools = router.pools
        """The pools that the waiting requests refer to."""
        self._perform = perform
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.Handle = self._loop.call_soon(self._tick)
        self._tick_at = 0

    def schedule(self) -> None:
        """Call this after each use of `core`. All changes of one pass of the event loop share a tick."""
        due_at = self.core.deadline()
        if due_at >= self._tick_at:
            return
        self._tick_at = due_at
        self._timer.cancel()
        wait_ns = due_at - monotonic_ns()
        if wait_ns <= 0:
            self._timer = self._loop.call_soon(self._tick)
        else:
            self._timer = self._loop.call_later((wait_ns + MS) / SECOND, self._tick)  # uvloop rounds to 1 ms

    def stop(self) -> None:
        self._timer.cancel()
        self._tick_at = 0

    def _tick(self) -> None:
        self._tick_at = NEVER
        if self._pools is not self._router.pools:
            self._pools = self._router.pools
            for request in self.core.list_waiting():
                request.owner.reroute()
        if effects := self.core.on_tick(monotonic_ns()):
            self._perform(effects)
        self.schedule()
        while self.core.decided:
            request = self.core.decided.popleft()
            request.owner.on_dequeued(request.route)
