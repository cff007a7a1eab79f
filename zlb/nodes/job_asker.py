"""The node of a command that asks peers about maps and `zlb run`."""

import itertools
import random
from collections.abc import Iterable

from zlb.core.config import WIDE_LINKS
from zlb.core.effects import Effect
from zlb.core.errors import ErrorCode
from zlb.core.events import CallEvent
from zlb.core.ids import Address, Endpoint, NodeId, find_machine
from zlb.core.limits import SECOND
from zlb.core.message import Message
from zlb.nodes.linked_node import LinkedNode
from zlb.protocols.membership.links import Links
from zlb.protocols.membership.permissions import Operation
from zlb.wire.job_messages import (
    AskToKeep,
    ControlRun,
    JobReply,
    JobRequest,
    ListRuns,
    OrderProgram,
    ReadAttempts,
    SyncJob,
)
from zlb.wire.messages import ErrorReply

REPEAT_NS = 3 * SECOND
"""Longer than a full page of a journal takes at 1 Mbit/s."""

Ask = ListRuns | ReadAttempts | ControlRun | AskToKeep | OrderProgram | SyncJob


class JobAnswered(CallEvent, frozen=True):
    reply: JobReply


class JobAsker(LinkedNode):
    """Links with the peers at `endpoints` and those that they name, also through relays."""

    def __init__(
        self, me: NodeId, incarnation: int, endpoints: Iterable[Endpoint], rng: random.Random
    ) -> None:
        super().__init__()
        self.neighbours = Links(me, incarnation, "", "", endpoints, WIDE_LINKS, rng, explore=True)
        self.numbers = itertools.count(1)
        self._unanswered: dict[int, tuple[NodeId, JobRequest]] = {}

    def list_keepers(self) -> list[NodeId]:
        """Return the linked peers whose replies may be believed.

        Outside a grid there are none: no key tells one state directory's jobs from those of another.
        """
        neighbours = self.neighbours
        if find_machine(neighbours.me) == neighbours.me:
            return []
        return [
            node
            for node in neighbours.linked
            if neighbours.permits(node, Operation.KEEP_JOBS) and not neighbours.cluster_of(node)
        ]

    def ask(self, now: int, node: NodeId, number: int, ask: Ask) -> list[Effect]:
        """Repeat a request until `JobAnswered` or `give_up`. Take `number` from `numbers`."""
        self._unanswered[number] = node, JobRequest(number, ask)
        self._on_timer(now, str(number))
        return self.flush()

    def give_up(self, now: int, number: int) -> list[Effect]:
        self._unanswered.pop(number, None)
        return []

    def _on_timer(self, now: int, name: str) -> None:
        if int(name) in self._unanswered:
            node, request = self._unanswered[int(name)]
            if self.neighbours.is_linked(node):
                self._send(node, request)
            self.timers.set(name, now + REPEAT_NS)

    def _on_refused(self, now: int, src: Address, message: ErrorReply) -> None:
        """A peer that denies our role all requests will never reply to them."""
        super()._on_refused(now, src, message)
        if message.code == ErrorCode.DENIED and Operation.CONTROL_JOBS.value in message.detail:
            for number in [number for number, (node, _) in self._unanswered.items() if node == src]:
                del self._unanswered[number]
                self._emit(JobAnswered(JobReply(number, refusal=message.detail)))

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        if isinstance(message, JobReply) and self._unanswered.get(message.number, ("",))[0] == src:
            del self._unanswered[message.number]
            self._emit(JobAnswered(message))
