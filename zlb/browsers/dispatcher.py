"""The one place that decides which lender a tab works for, among all that a server offers.

A tab goes to a lender whose search runs, or else to one whose search waits, and among those to the one with the fewest
tabs. If no search has slices, it stays where it is, or waits in the lobby. The choice is made again every second.

A tab changes its lender by reconnecting. Each lender numbers its own runs, so a late result of one could pass for a
false result of the next. A browser that breaks the protocol is disconnected.
"""

import asyncio
from collections import Counter
from collections.abc import Callable
from contextlib import suppress

import msgspec
from aiohttp import WSMsgType, web

from zlb.browsers.access import IDLE_S, RateLimit, open_websocket
from zlb.browsers.credit import CreditBook
from zlb.browsers.offer import Offer, OfferedWork
from zlb.browsers.sessions import Farewell, Lender, ResultHeader, VolunteerSession, VolunteerStart
from zlb.core import limits
from zlb.core.machine_names import short_name
from zlb.protocols.tracker.job_state import State

CLOSED = "The connection was closed."
COPIED = "Lending continues in another tab of this browser."
LINK_ENDED = "The lending link has expired or was revoked."
NOT_ANNOUNCED = "The owner now offers {}. Read what it computes, and press Start again."
BYTES_PER_REQUEST, THROTTLE_S = 4096, 0.05
"""A browser over its rate is slowed down rather than dropped: honest ones exceed it if hits are dense."""
MALFORMED = ValueError, msgspec.MsgspecError, RecursionError


class Dispatcher:
    """The sessions of one server's tabs. Use it from the event loop."""

    def __init__(self, book: CreditBook) -> None:
        self.offer = Offer()
        self._book = book
        self._sessions: dict[str, VolunteerSession] = {}
        """By visitor. A browser's tabs share its cores, so only the latest one computes."""
        self._connections = 0

    def list_lenders(self) -> list[Lender]:
        lenders = [self.offer.lobby, *(work.lender for work in self.offer.works)]
        return [lender for lender in dict.fromkeys(lenders) if lender is not None]

    def update(self, offer: Offer) -> None:
        """Call it every second, because a page that hears nothing for ten seconds reconnects."""
        self.offer = offer
        sessions = [session for session in self._sessions.values() if not session.ended.done()]
        tabs = self._count_tabs()
        for session in sessions:
            self._place(session, tabs)
            integers = self._book.count(session.visitor)
            session.send("credit", name=short_name(session.visitor), integers=integers, payout=session.payout)

    def dismiss_all(self, reason: str, retry: bool = False, is_over: bool = False) -> None:
        for session in self._sessions.values():
            session.end(reason, retry, is_over, may_repeat=is_over)

    async def serve(self, request: web.Request, is_admitted: Callable[[], bool]) -> web.WebSocketResponse:
        """`is_admitted` is asked after the tab's first message: its link may have been replaced since the request."""
        if self._connections >= limits.BROWSERS_MAX:
            raise web.HTTPServiceUnavailable(text="This grid has no room for more browsers.")
        self._connections += 1
        try:
            websocket = await open_websocket(request, limits.WEB_MESSAGE_BYTES_MAX)
            greeting = await _read_greeting(websocket)
            if isinstance(greeting, Farewell):
                farewell = greeting
            elif is_admitted():
                farewell = await self._attend(websocket, VolunteerSession(greeting, request.remote or ""))
            else:
                farewell = Farewell(LINK_ENDED)
        finally:
            self._connections -= 1
        with suppress(ConnectionError, TimeoutError):
            await asyncio.wait_for(websocket.send_frame(msgspec.json.encode(farewell), WSMsgType.TEXT), 1)
        return websocket

    async def _attend(self, websocket: web.WebSocketResponse, session: VolunteerSession) -> Farewell:
        if earlier := self._sessions.get(session.visitor):
            earlier.end(COPIED, is_over=True)
            self._release(earlier)
        self._sessions[session.visitor] = session
        try:
            self._place(session, self._count_tabs())
            async with asyncio.TaskGroup() as group:
                tasks = [group.create_task(pump(websocket, session)) for pump in (_read, _write)]
                farewell = await session.ended
                for task in tasks:
                    task.cancel()
            return farewell
        finally:
            self._release(session)

    def _release(self, session: VolunteerSession) -> None:
        if self._sessions.get(session.visitor) is session:
            del self._sessions[session.visitor]
        if session.lender is not None:
            session.lender.leave(session)
            session.lender = None

    def _count_tabs(self) -> Counter[Lender | None]:
        return Counter(session.lender for session in self._sessions.values())

    def _place(self, session: VolunteerSession, tabs: Counter[Lender | None]) -> None:
        """`tabs` counts them by lender. A move is entered at once, although it takes a moment."""
        with_slices = [work for work in self.offer.works if work.has_slices]
        accepted = [work for work in with_slices if session.start.own_code or not work.job.own_code]
        if self.offer.mining and not session.start.mining:
            session.end(NOT_ANNOUNCED.format("mining"))
        elif with_slices and not accepted:
            session.end(NOT_ANNOUNCED.format("a program of their own"))
        elif (lender := self._choose(session.lender, accepted, tabs)) is not session.lender:
            tabs[session.lender] -= 1
            tabs[lender] += 1
            _move(session, lender)

    def _choose(
        self, current: Lender | None, works: list[OfferedWork], tabs: Counter[Lender | None]
    ) -> Lender | None:
        running = [work for work in works if work.job.state is State.RUNNING]
        lenders = [work.lender for work in running or works]
        if not lenders:
            return current if current in self.list_lenders() else self.offer.lobby
        emptiest = min(lenders, key=tabs.__getitem__)
        if current in lenders and tabs[current] <= tabs[emptiest] + 1:
            return current
        return emptiest


def _move(session: VolunteerSession, lender: Lender | None) -> None:
    if session.lender is not None or lender is None:
        session.end("", retry=True)
        return
    try:
        lender.join(session)
    except ValueError as error:
        session.end(f"Refused: {error}.")
    else:
        session.lender = lender


async def _read_greeting(websocket: web.WebSocketResponse) -> VolunteerStart | Farewell:
    try:
        async with asyncio.timeout(IDLE_S):
            message = await websocket.receive()
        if message.type is not WSMsgType.TEXT:
            return Farewell(CLOSED, retry=True)
        return msgspec.json.decode(message.data, type=VolunteerStart)
    except MALFORMED as error:
        return Farewell(f"Refused: {error}.")
    except TimeoutError:
        return Farewell("The browser did not start.", retry=True)


async def _read(websocket: web.WebSocketResponse, session: VolunteerSession) -> None:
    rate = RateLimit()
    try:
        async for message in websocket:
            if message.type is not WSMsgType.TEXT:
                break
            while not rate.admit(1 + len(message.data) / BYTES_PER_REQUEST):
                await asyncio.sleep(THROTTLE_S)
            header = msgspec.json.decode(message.data, type=ResultHeader)
            if session.lender is not None:
                session.lender.receive(session, header, message.data)
    except MALFORMED as error:
        session.end(f"Refused: {error}.")
    finally:
        session.end(CLOSED, retry=True)


async def _write(websocket: web.WebSocketResponse, session: VolunteerSession) -> None:
    try:
        while True:
            await websocket.send_frame(msgspec.json.encode(await session.outbox.get()), WSMsgType.TEXT)
    except ConnectionError:
        session.end(CLOSED, retry=True)
