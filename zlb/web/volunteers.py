"""Performs the runs of `BrowserWorkers` in browsers, over one WebSocket each.

A browser that breaks the protocol or stalls is disconnected. Its runs are never reported as failed, because three
failures on the same integers would fail the job.
"""

from __future__ import annotations

import asyncio
import hashlib
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import lru_cache, partial
from itertools import islice
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
from aiohttp import WSMsgType, web
from msgspec import Meta, Struct

from zlb.core import humanize, limits
from zlb.core.errors import RemoteProtocolError
from zlb.core.events import Event, WorkerAccused
from zlb.core.ids import BROWSER_PREFIX, NodeId, RunId
from zlb.core.machine_names import short_name
from zlb.core.work import Outcome, Searched, SearchRange, Work, WorkFailed
from zlb.drivers.run_executor import RunExecutor
from zlb.kernels import load_kernel
from zlb.kernels.hashes.functions.registry import HASHES
from zlb.kernels.hashes.kernel import HashKernel
from zlb.membership.signing_key import own_key
from zlb.protocols.mining.addresses import parse_address
from zlb.protocols.mining.volunteer import Payee
from zlb.web.access import IDLE_S, RateLimit, open_websocket
from zlb.web.grid_link import GridLink
from zlb.wire import values

if TYPE_CHECKING:
    from zlb.kernels.hashes.searching.webassembly import WasmProgram, WasmSearch, WasmSlice

FIRST_RATES = dict.fromkeys(HASHES, 2e6)
"""Sizes a browser's first lease, before its speed is measured."""
STALL_S = 30.0
"""The longest wait for a result. It includes compiling and downloading the program."""
PROGRAMS_MAX = 64
OUTBOX_MAX = 256
BYTES_PER_REQUEST, THROTTLE_S = 4096, 0.05
"""A browser over its rate is slowed down rather than dropped: honest ones exceed it if hits are dense."""
Offset = Annotated[int, Meta(ge=0, lt=1 << 32)]
Offsets = Annotated[list[Offset], Meta(max_length=limits.SAMPLES_PER_PART_MAX)]


class VolunteerStart(Struct):
    """A browser's offer to compute."""

    secret: Annotated[str, Meta(min_length=16, max_length=64)]
    """Determines the browser's name, so that nobody else can use it."""
    cores: Annotated[int, Meta(ge=1, le=limits.BROWSER_SLOTS_MAX)]
    address: Annotated[str, Meta(max_length=100)] = ""
    lists: bool = False
    """Whether its script can search a list of digests. A tab may have stayed open across an upgrade."""


class VolunteerResult(Struct):
    """A browser's answer to one run."""

    run: RunId
    stopped: Offset
    passed: Annotated[list[Offsets], Meta(max_length=1 + limits.PATTERNS_MAX)]
    busy_ms: Annotated[float, Meta(ge=0, le=1e9)]


class VolunteerSession:
    """The state of one browser's WebSocket."""

    def __init__(self) -> None:
        self.slices: dict[RunId, tuple[WasmSearch, WasmSlice, float]] = {}
        """Unanswered runs in the order in which the browser starts them, with the time at which each was sent."""
        self.cores = 0
        self.searches_lists = False
        self.outbox: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        self.ended: asyncio.Future[dict[str, Any]] = asyncio.Future()

    def send(self, kind: str, **fields: object) -> None:
        self.outbox.put_nowait({"type": kind, **fields})
        if self.outbox.qsize() > OUTBOX_MAX:
            self.end("The connection is too slow.", retry=True)

    def end(self, reason: str, retry: bool = False) -> None:
        if not self.ended.done():
            self.ended.set_result({"type": "end", "reason": reason, "retry": retry})


class VolunteerRuns(RunExecutor):
    """An executor that performs runs in browsers.

    `run`, `stop`, `close` and `on_event` are called in the node's thread, all else in the event loop.
    """

    def __init__(self, grid: GridLink) -> None:
        super().__init__()
        self.programs: dict[str, WasmProgram] = {}
        self._grid = grid
        self._loop = asyncio.get_running_loop()
        self._sessions: dict[NodeId, VolunteerSession] = {}
        self._batch: list[tuple[RunId, Outcome]] = []
        self._orders: deque[Callable[[], None]] = deque()
        self._is_dispatch_due = False
        self._connections: set[VolunteerSession] = set()
        """Also those that have not sent their first message."""

    def run(self, run_id: RunId, work: Work) -> None:
        assert isinstance(work, SearchRange)
        if name := self._grid.node.browsers.run_owners.get(run_id):
            self._order(partial(self._dispatch, name, run_id, work))

    def stop(self, run_id: RunId) -> None:
        self._order(partial(self._cancel, run_id))

    def close(self) -> None:
        pass

    def on_event(self, event: Event) -> None:
        if isinstance(event, WorkerAccused) and (session := self._sessions.get(event.node)):
            reason = f"This browser is banned from {event.job}: it {event.why}."
            self._loop.call_soon_threadsafe(session.end, reason)

    def dismiss_all(self, reason: str) -> None:
        for session in self._connections:
            session.end(reason)

    def on_tick(self, credit: Mapping[str, int]) -> None:
        overdue = time.monotonic() - STALL_S
        for name, session in self._sessions.items():
            browser = self._grid.node.browsers.present.get(name)
            payout = humanize.shorten(browser.verdict) if browser and browser.payee else ""
            session.send("credit", name=short_name(name), integers=credit.get(name, 0), payout=payout)
            if any(sent_at < overdue for _, _, sent_at in session.slices.values()):
                session.end("The browser stopped computing.", retry=True)

    async def serve(self, request: web.Request) -> web.WebSocketResponse:
        if len(self._connections) >= limits.BROWSERS_MAX:
            raise web.HTTPServiceUnavailable(text="This grid has no room for more browsers.")
        websocket = await open_websocket(request, limits.WEB_MESSAGE_BYTES_MAX)
        session = VolunteerSession()
        self._connections.add(session)
        try:
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(pump(websocket, session)) for pump in (self._read, _write)]
                farewell = await session.ended
                for task in tasks:
                    task.cancel()
        finally:
            self._connections.discard(session)
        with suppress(ConnectionError, TimeoutError):
            await asyncio.wait_for(websocket.send_json(farewell), 1)
        return websocket

    async def _read(self, websocket: web.WebSocketResponse, session: VolunteerSession) -> None:
        name = None
        rate = RateLimit()
        try:
            async with asyncio.timeout(IDLE_S) as greeting:
                async for message in websocket:
                    if message.type is not WSMsgType.TEXT:
                        break
                    while not rate.admit(1 + len(message.data) / BYTES_PER_REQUEST):
                        await asyncio.wait([session.ended], timeout=THROTTLE_S)
                    if name is None:
                        name = self._join(session, msgspec.json.decode(message.data, type=VolunteerStart))
                        greeting.reschedule(None)
                    else:
                        self._accept(session, msgspec.json.decode(message.data, type=VolunteerResult))
        except (ValueError, msgspec.MsgspecError, RecursionError) as error:
            session.end(f"Refused: {error}.")
        except TimeoutError:
            session.end("The browser did not start.", retry=True)
        finally:
            session.end("The connection was closed.", retry=True)
            if name is not None and self._sessions.get(name) is session:
                del self._sessions[name]
                self._grid.call(lambda now: self._grid.node.on_leave(now, name))

    def _end(self, run_id: RunId, outcome: Outcome) -> None:
        """Hand outcomes to the node in batches. Each core has a second run queued meanwhile."""
        if not self._batch:
            self._loop.call_later(self._grid.node.browsers.batch_ns / limits.SECOND, self._hand_over)
        self._batch.append((run_id, outcome))

    def _hand_over(self) -> None:
        self._done.extend(self._batch)
        self._batch.clear()
        self.wake()

    def _dispatch_all(self) -> None:
        self._is_dispatch_due = False
        while self._orders:
            self._orders.popleft()()

    def _order(self, action: Callable[[], None]) -> None:
        """Run it in the event loop, with one wake-up for a whole batch."""
        self._orders.append(action)
        if not self._is_dispatch_due:
            self._is_dispatch_due = True
            delay_s = self._grid.node.browsers.batch_ns / limits.SECOND / 4
            self._loop.call_soon_threadsafe(self._loop.call_later, delay_s, self._dispatch_all)

    def _join(self, session: VolunteerSession, start: VolunteerStart) -> NodeId:
        session.cores = start.cores
        session.searches_lists = start.lists
        payee = None
        if start.address:
            key = own_key(self._grid.target.state_dir)
            payee = Payee(parse_address(start.address).text, key.public, key.sign)
        digest = hashlib.sha256(start.secret.encode()).hexdigest()
        # In the form machine.fingerprint.node, of which people see the first part.
        fingerprint = self._grid.node.neighbours.me.split(".")[1:-1]
        name = NodeId(".".join([BROWSER_PREFIX + digest[:6], *fingerprint, digest[6:24]]))
        if name in self._sessions:
            self._sessions[name].end("Lending continues in a copy of this tab.")
        self._sessions[name] = session
        self._grid.call(lambda now: self._grid.node.on_join(now, name, start.cores, payee))
        return name

    def _dispatch(self, name: NodeId, run_id: RunId, work: SearchRange) -> None:
        if (session := self._sessions.get(name)) is None:
            return  # `on_leave` answers its runs
        try:
            search = _prepare_search(work.kernel, work.params)
            prepared = search.prepare_slice(work.start, work.stop, work.hits_max, work.patterns)
        except (ValueError, RemoteProtocolError) as error:  # the job is invalid
            self._end(run_id, WorkFailed(str(error)))
            return
        if prepared.program.has_list and not session.searches_lists:
            session.end("This page is too old to search a list of digests. Reload it.")
            return  # `on_leave` answers its runs
        self.programs[prepared.program.name] = self.programs.pop(prepared.program.name, prepared.program)
        if len(self.programs) > PROGRAMS_MAX:
            del self.programs[next(iter(self.programs))]
        session.slices[run_id] = search, prepared, time.monotonic()
        session.send("run", run=run_id, **prepared.fields)

    def _cancel(self, run_id: RunId) -> None:
        """Take back a run that waits. A started one cannot be interrupted, so its result still counts.

        Otherwise a browser that needs longer for one run than a mining job lasts would never finish any.
        """
        for session in self._sessions.values():
            if run_id in session.slices and run_id not in islice(session.slices, session.cores):
                _, prepared, _ = session.slices.pop(run_id)
                session.send("cancel", run=run_id)
                self._end(run_id, Searched(prepared.integers.start, (), 0))
                return

    def _accept(self, session: VolunteerSession, result: VolunteerResult) -> None:
        if result.run not in session.slices:  # it was cancelled
            return
        search, prepared, _ = session.slices.pop(result.run)
        stopped_at, hits, samples = search.read_result(prepared, result.stopped, result.passed)
        # Browsers round their clocks, some to a millisecond.
        self._end(result.run, Searched(stopped_at, hits, int(max(result.busy_ms, 1) * limits.MS), samples))


async def _write(websocket: web.WebSocketResponse, session: VolunteerSession) -> None:
    try:
        while True:
            await websocket.send_frame(msgspec.json.encode(await session.outbox.get()), WSMsgType.TEXT)
    except ConnectionError:
        session.end("The connection was closed.", retry=True)


@lru_cache(maxsize=32)
def _prepare_search(kernel_name: str, params: bytes) -> WasmSearch:
    from zlb.kernels.hashes.searching.webassembly import WasmSearch  # imports llvmlite

    kernel = load_kernel(kernel_name)
    assert isinstance(kernel, HashKernel)
    return WasmSearch(kernel.puzzle(values.unpack(params)))
