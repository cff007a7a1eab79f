"""A peer's exchange with its clients: offers, sessions, confirmations and replies."""

import random
from collections.abc import Callable, Collection
from typing import NamedTuple

from zlb.core.ids import NodeId
from zlb.core.limits import BULK_BYTES_MIN, MS, TASKS_HELD_BYTES_MAX
from zlb.core.node import Core, Subcore
from zlb.core.timers import NEVER
from zlb.core.work import Ending
from zlb.protocols.balancing.outbox import split_into_batches
from zlb.protocols.balancing.requests.sessions import ClientSession
from zlb.wire.balancing_messages import TasksMoved
from zlb.wire.request_messages import (
    RequestReply,
    RequestsAsk,
    RequestsDone,
    RequestsOffer,
    RequestsSent,
    SentRequest,
    ServiceState,
)

CONFIRM_NS = 20 * MS
"""Confirmations wait this long, so that several share a message. A reply within that time needs none."""


class Service(NamedTuple):
    """The state of a peer's request workers."""

    state: ServiceState = ServiceState.NONE
    tasks: tuple[str, ...] = ()
    """The names that the latest successful import has found."""
    workers: int = 0
    """The number of those that have finished their import, whether busy or not."""
    failure: str = ""
    batches: tuple[int, ...] = ()
    """How many requests of each task can share a run."""
    origins: tuple[str, ...] = ()


class OfferTerms(NamedTuple):
    """The fields of a peer's offers that never change."""

    incarnation: int
    labels: tuple[str, ...]
    migrates: bool


def is_too_late(now: int, sent: SentRequest) -> bool:
    return 0 < sent.start_by < now


class RequestDesk(Subcore):
    """The sessions of a peer's clients. `RequestQueue` decides what becomes of the attempts."""

    def __init__(
        self, owner: Core, terms: OfferTerms, rng: random.Random, estimate_wait_ns: Callable[[int], int]
    ) -> None:
        super().__init__(owner)
        self._terms = terms
        self._rng = rng
        self._estimate_wait_ns = estimate_wait_ns
        self._service = Service()
        self._sequence = 0
        self._sessions: dict[NodeId, ClientSession] = {}
        self._with_replies: dict[NodeId, ClientSession] = {}
        """The sessions that may have something to send at the end of this step."""
        self._to_confirm: dict[tuple[NodeId, int], None] = {}
        self._confirm_at = NEVER
        self._reply_bytes = 0

    def __contains__(self, node: NodeId) -> bool:
        return node in self._sessions

    @property
    def is_ready(self) -> bool:
        return self._service.state is ServiceState.READY

    @property
    def is_delivered(self) -> bool:
        """Whether all replies are acknowledged."""
        return not any(session.replies for session in self._sessions.values())

    @property
    def is_congested(self) -> bool:
        """Whether the replies that clients have not acknowledged take all the memory that they may."""
        return self._reply_bytes >= TASKS_HELD_BYTES_MAX

    def count_backlog(self, task: str) -> int:
        return sum(session.backlog.get(task, 0) for session in self._sessions.values())

    def deadline(self) -> int:
        return self._confirm_at if self._to_confirm else NEVER

    # -- offers

    def announce(self, now: int, service: Service) -> None:
        """Tell all clients of a change. One that misses it learns of it with its next question."""
        if service != self._service:
            self._service = service
            for client in self._sessions:
                self._offer(now, client, service.state)

    def close(self, now: int, unanswered: Collection[NodeId | None]) -> None:
        """Tell the clients that have all their replies that nothing else of theirs has started."""
        for client, session in self._sessions.items():
            if client not in unanswered and not session.replies:
                self._offer(now, client, ServiceState.CLOSED)

    def on_ask(self, now: int, client: NodeId, message: RequestsAsk) -> None:
        session = self._open_session(client)
        session.backlog = dict(message.backlog)
        session.replies.repeat_lost(now)
        self._with_replies[client] = session
        self._offer(now, client, self._service.state)

    def _open_session(self, client: NodeId) -> ClientSession:
        if client not in self._sessions:
            self._sessions[client] = ClientSession(self._rng.getrandbits(63))
        return self._sessions[client]

    def _offer(self, now: int, client: NodeId, state: ServiceState) -> None:
        self._sequence += 1
        offer = RequestsOffer(
            incarnation=self._terms.incarnation,
            sequence=self._sequence,
            session=self._sessions[client].id,
            state=state,
            tasks=self._service.tasks,
            labels=self._terms.labels,
            workers=self._service.workers,
            load_ns=self._estimate_wait_ns(now),
            migrates=self._terms.migrates,
            failure=self._service.failure,
            clock_ns=now,
            batches=self._service.batches,
            origins=self._service.origins,
        )
        self._send(client, offer)

    # -- attempts and replies

    def on_sent(self, now: int, client: NodeId, message: RequestsSent) -> list[SentRequest]:
        """Return the attempts that are new, in time, and of tasks on offer. Each needs one `reply`."""
        session = self._open_session(client)
        if message.session != session.id:
            self._offer(now, client, self._service.state)
            return []
        session.raise_floor(message.floor)
        if not self._to_confirm:
            self._confirm_at = now + CONFIRM_NS
        accepted = []
        unfit = []
        for sent in message.requests:
            self._to_confirm[client, sent.number] = None
            if not session.admit(sent.number):
                continue
            if self.is_offered(sent.task) and not is_too_late(now, sent):
                accepted.append(sent)
            else:
                unfit.append(sent)
        if unfit:  # with an outdated idea of our tasks or our clock, the client would send them here again
            self._offer(now, client, self._service.state)
        for sent in unfit:
            self.reply(now, client, RequestReply(sent.number, Ending.HANDED_BACK))
        return accepted

    def is_offered(self, task: str) -> bool:
        return self.is_ready and task in self._service.tasks

    def reply(self, now: int, client: NodeId, reply: RequestReply) -> None:
        session = self._with_replies[client] = self._sessions[client]
        session.add_reply(now, reply)
        self._reply_bytes += len(reply.value)
        if len(reply.value) < BULK_BYTES_MIN:  # a larger reply may take long to arrive
            self._to_confirm.pop((client, reply.number), None)

    def on_acknowledged(self, client: NodeId, numbers: Collection[str]) -> None:
        session = self._sessions[client]
        self._reply_bytes -= session.reply_bytes
        session.on_acknowledged(numbers)
        self._reply_bytes += session.reply_bytes

    def on_progress(self, now: int, client: NodeId) -> None:
        self._sessions[client].replies.on_progress(now)

    def on_lost(self, client: NodeId) -> None:
        if session := self._sessions.pop(client, None):
            self._reply_bytes -= session.reply_bytes
            self._to_confirm = {key: None for key in self._to_confirm if key[0] != client}

    def send_due(self, now: int) -> None:
        while self._with_replies:
            client, session = self._with_replies.popitem()
            for replies in session.replies.take_due():
                self._send(client, RequestsDone(replies, self._estimate_wait_ns(now)))
        if now >= self.deadline():
            self._send_confirmations(now)

    def _send_confirmations(self, now: int) -> None:
        taken: dict[NodeId, list[str]] = {}
        for client, number in self._to_confirm:
            taken.setdefault(client, []).append(str(number))
        self._to_confirm.clear()
        for client, numbers in taken.items():
            for batch in split_into_batches(numbers):
                self._send(client, TasksMoved(tuple(batch), (), self._estimate_wait_ns(now)))
