"""The interface of nodes, and the base of the cores that they are composed of: events in, ordered effects out."""

from collections.abc import Iterable, Sequence
from typing import Any, Protocol

from zlb.core.effects import Effect, Emit, Multicast, Persist, Publish, Run, Send, Stop
from zlb.core.events import Event
from zlb.core.ids import Address, NodeId, RunId
from zlb.core.message import Advert, Message
from zlb.core.work import Outcome, Record, Work


class Node(Protocol):
    """What a driver drives. Each step runs to completion and returns its effects in order."""

    def deadline(self) -> int:
        """Return the time in ns at which the driver has to call `on_tick`."""

    def on_start(self, now: int) -> list[Effect]:
        """Called once, before anything else."""

    def on_tick(self, now: int) -> list[Effect]:
        """Called when the deadline has come. Calling it earlier does no harm."""

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """Handle a message of a linked node, or one over a connection that is no link yet.

        HELLO and WELCOME come from connections always: they say who is there.
        """

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        """Handle the outcome of the `Run` with that id. Called once for each."""

    def on_stop(self, now: int) -> list[Effect]:
        """Return what is unfinished, say goodbye, then emit `Stopped`."""


class Core:
    """Collects effects, so that protocols can write `self._send(to, message)`."""

    def __init__(self) -> None:
        self._out: list[Effect] = []

    def _send(self, to: Address, message: Message) -> None:
        self._out.append(Send(to, message))

    def _multicast(self, to: Sequence[NodeId], message: Message) -> None:
        self._out.append(Multicast(to, message))

    def _publish(self, message: Advert) -> None:
        self._out.append(Publish(message))

    def _persist(self, record: Record) -> None:
        self._out.append(Persist(record))

    def _run(self, run_id: RunId, work: Work) -> None:
        self._out.append(Run(run_id, work))

    def _stop(self, run_id: RunId) -> None:
        self._out.append(Stop(run_id))

    def _emit(self, event: Event) -> None:
        self._out.append(Emit(event))

    def flush(self) -> list[Effect]:
        """Return the effects since the last call."""
        out, self._out = self._out, []
        return out


class Roles(Protocol):
    """Who the ends of a node's links are. The answers are `permissions.Role`, which drivers only pass on."""

    def role_of(self, node: NodeId) -> Any:
        """Return the role of a neighbour, as its connection has proved it."""

    def find_own_role(self) -> Any:
        """Return the role that other machines give to ours."""


class GuardedNode(Core):
    """A node that decides by roles. Only the world that runs it knows them, so it cannot start before `attach`."""

    def attach(self, roles: Roles, expected: Iterable[str] = ()) -> None:
        """Take the `roles` of a bus or a simulation, and the machines that are `expected` to be up."""
        raise NotImplementedError


class Subcore(Core):
    """A component of `owner` that writes to the owner's effects, so that those of both stay in one order."""

    def __init__(self, owner: Core) -> None:
        self._owner = owner

    @property
    def _out(self) -> list[Effect]:
        return self._owner._out

    @_out.setter
    def _out(self, effects: list[Effect]) -> None:
        self._owner._out = effects
