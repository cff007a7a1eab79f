"""The base of most nodes: it keeps links with neighbours, and ignores messages of others."""

from collections.abc import Callable, Iterable
from typing import Protocol

from zlb.core.effects import Effect, Emit
from zlb.core.errors import ErrorCode
from zlb.core.events import Event, Stopped
from zlb.core.ids import Address, Endpoint, NodeId, RunId
from zlb.core.message import Message
from zlb.core.node import GuardedNode, Roles
from zlb.core.timers import Timers
from zlb.core.work import Outcome
from zlb.protocols.membership.distance import is_probe
from zlb.protocols.membership.links import Links
from zlb.wire.messages import ErrorReply, Goodbye, Hello, KeepAlive, Welcome
from zlb.wire.transport_messages import TransferProgress

ABOUT_LINKS = frozenset((Hello, Welcome, ErrorReply, Goodbye, KeepAlive))

Absorb = Callable[[int, list[Effect]], None]
"""A node's `_absorb`. A part calls it at once, because the node's reaction to an event may affect its next step."""


class TimedCore(Protocol):
    def deadline(self) -> int: ...

    def on_tick(self, now: int) -> list[Effect]: ...


class LinkedNode(GuardedNode):
    """Passes messages about links to `neighbours`, and other messages of neighbours to `_on_linked`.

    A tick handles the `timers` that are due, then `neighbours`, then the other cores in the order of `parts`.
    """

    neighbours: Links
    parts: tuple[TimedCore, ...] = ()

    def __init__(self) -> None:
        super().__init__()
        self.timers = Timers()

    def attach(self, roles: Roles, expected: Iterable[str] = ()) -> None:
        self.neighbours.attach(roles, expected)

    def deadline(self) -> int:
        earliest = min(self.neighbours.deadline(), self.timers.next())
        for part in self.parts:  # no generator: drivers call this after every step
            if (at := part.deadline()) < earliest:
                earliest = at
        return earliest

    def on_start(self, now: int) -> list[Effect]:
        """Call the neighbours that a user has named."""
        self._absorb(now, self.neighbours.on_start(now))
        return self.flush()

    def on_tick(self, now: int) -> list[Effect]:
        for name in self.timers.due(now):
            self._on_timer(now, name)
        self._tick_parts(now)
        self._settle(now)
        return self.flush()

    def on_stop(self, now: int) -> list[Effect]:
        """Say goodbye."""
        self._absorb(now, self.neighbours.on_stop(now))
        self._emit(Stopped())
        return self.flush()

    def try_dialling(self, now: int, endpoint: Endpoint) -> list[Effect]:
        """Dial a node that may listen there, and give up if it does not answer."""
        self._absorb(now, self.neighbours.try_dialling(now, endpoint))
        return self.flush()

    def on_message(self, now: int, src: Address, message: Message) -> list[Effect]:
        """Route a message to the part that it concerns."""
        node = NodeId(src)
        match message:
            case _ if type(message) not in ABOUT_LINKS and self.neighbours.is_linked(node):
                self.neighbours.on_heard(now, node, message)
                self._on_linked(now, node, message)
            case Hello():
                self._absorb(now, self.neighbours.on_hello(now, src, message))
            case Welcome() if is_probe(message):
                self._absorb(now, self.neighbours.on_probed(now, src, message))
            case Welcome():
                self._absorb(now, self.neighbours.on_welcome(now, message))
                self._on_welcome(now, message)
            case ErrorReply():
                self._on_refused(now, src, message)
            case _ if not self.neighbours.is_linked(node):
                if not isinstance(message, TransferProgress):
                    self._send(src, ErrorReply(ErrorCode.NOT_LINKED, "say HELLO first"))
            case KeepAlive():
                self.neighbours.on_heard(now, node, message)
                return self.flush()
            case Goodbye():
                self._on_goodbye(now, node)
                self._absorb(now, self.neighbours.on_goodbye(now, node, message))
        self._settle(now)
        return self.flush()

    def on_done(self, now: int, run_id: RunId, outcome: Outcome) -> list[Effect]:
        """Take the outcome of a run. Nodes that run anything override this."""
        raise AssertionError(f"{type(self).__name__} started no run {run_id}")

    def _tick_parts(self, now: int) -> None:
        self._absorb(now, self.neighbours.on_tick(now))
        for part in self.parts:
            self._absorb(now, part.on_tick(now))

    def _on_timer(self, now: int, name: str) -> None:
        raise NotImplementedError

    def _on_linked(self, now: int, src: NodeId, message: Message) -> None:
        """Handle a message of a neighbour that is not about the link."""
        raise NotImplementedError

    def _on_welcome(self, now: int, message: Welcome) -> None:
        """Called when a listener has accepted our link, after `neighbours` is updated."""

    def _on_refused(self, now: int, src: Address, message: ErrorReply) -> None:
        self._absorb(now, self.neighbours.on_refused(now, src, message))

    def _on_goodbye(self, now: int, src: NodeId) -> None:
        """Called when a neighbour leaves, before `neighbours` is updated."""

    def _settle(self, now: int) -> None:
        """Called after a step that may have changed the parts, for what concerns the node as a whole."""

    def _absorb(self, now: int, effects: list[Effect]) -> None:
        """Return the effects of a part with the next `flush`, and handle its events."""
        for effect in effects:
            if type(effect) is not Emit:
                self._out.append(effect)
            elif not self._intercept(now, effect.event):
                self._out.append(effect)
                self._on_event(now, effect.event)

    def _intercept(self, now: int, event: Event) -> bool:
        """Return True to keep an event of a part from the driver and from `_on_event`."""
        return False

    def _on_event(self, now: int, event: Event) -> None:
        """Handle an event of one part that concerns another part."""
