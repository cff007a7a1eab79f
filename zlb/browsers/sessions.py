"""A tab's session, and the lenders that serve sessions. static/lend.js is the other side of these messages."""

import asyncio
import hashlib
from abc import ABC, abstractmethod
from typing import Annotated, Any

from msgspec import Meta, Struct

from zlb.browsers.credit import CreditBook
from zlb.browsers.offered_job import OfferedJob
from zlb.core import limits
from zlb.core.ids import BROWSER_PREFIX, NodeId, RunId

STALL_S = 30.0
"""The longest wait for a result. It includes compiling and downloading the program."""
STALLED = "The browser stopped computing."
NOT_RUNNING = "The search is not running at the moment."
OUTBOX_MAX = 256


def name_browser(secret: str, *machine: str) -> NodeId:
    """Only the browser that has the secret can use the name. People see its first part."""
    digest = hashlib.sha256(secret.encode()).hexdigest()
    return NodeId(".".join([BROWSER_PREFIX + digest[:6], *machine, digest[6:24]]))


class VolunteerStart(Struct):
    """A browser's offer to compute."""

    secret: Annotated[str, Meta(min_length=16, max_length=64)]
    cores: Annotated[int, Meta(ge=1, le=limits.BROWSER_SLOTS_MAX)]
    address: Annotated[str, Meta(max_length=100)] = ""
    own_code: bool = False
    """Whether the page announced a user's kernel when its visitor pressed Start."""
    mining: bool = False
    """The same for mining."""
    host: Annotated[str, Meta(max_length=100)] = ""
    """Set by a relay: the address that the browser connects from."""


class ResultHeader(Struct):
    """The fields that every result has. A desk reads the others."""

    run: RunId
    busy_ms: Annotated[float, Meta(ge=0, le=1e9)]


class Farewell(Struct, tag_field="type", tag="end"):
    """The last message of a session."""

    reason: str
    retry: bool = False
    """Whether the page reconnects by itself. Without a reason, it does so at once."""
    is_over: bool = False
    """Whether it stops although nothing has gone wrong."""
    may_repeat: bool = False
    """Whether it starts again if a later server offers the same search."""


class VolunteerSession:
    """One WebSocket of a tab that has pressed Start. `host` is the address that it connects from."""

    def __init__(self, start: VolunteerStart, host: str) -> None:
        self.start = start
        self.host = host
        self.visitor = name_browser(start.secret)
        self.lender: Lender | None = None
        self.payout = ""
        """What mining pays it."""
        self.outbox: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
        self.ended: asyncio.Future[Farewell] = asyncio.Future()

    def send(self, kind: str, **fields: object) -> None:
        self.outbox.put_nowait({"type": kind, **fields})
        if self.outbox.qsize() > OUTBOX_MAX:
            self.end("The connection is too slow.", retry=True)

    def end(self, reason: str, retry: bool = False, is_over: bool = False, may_repeat: bool = False) -> None:
        if not self.ended.done():
            self.ended.set_result(Farewell(reason, retry, is_over, may_repeat))


class Lender(ABC):
    """What gives slices to the sessions that a `Dispatcher` assigns to it. It has one session for each visitor at most.

    All its methods run in the event loop, unless they say otherwise.
    """

    @abstractmethod
    def join(self, session: VolunteerSession) -> None:
        """Raise `ValueError` to refuse the browser."""

    @abstractmethod
    def receive(self, session: VolunteerSession, header: ResultHeader, text: str) -> None:
        """Take a result. Raise `ValueError` if it is malformed."""

    @abstractmethod
    def leave(self, session: VolunteerSession) -> None:
        """Called once for each session that has joined."""

    @abstractmethod
    async def get_program(self, name: str) -> bytes | None:
        """Return its JSON."""


class SearchLender(Lender):
    """The lender of a server that has only one search."""

    @abstractmethod
    async def follow(self, book: CreditBook) -> OfferedJob:
        """Record the search's credit, and return its state. Called every second."""
