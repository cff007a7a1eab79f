"""Watches a grid: who is there, how busy, and which jobs are open."""

import logging
import queue
import random
import threading
import time
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from zlb.core import endpoints
from zlb.core.effects import Effect
from zlb.core.events import Event, NeighbourRefused, Notice
from zlb.core.ids import Endpoint, NodeId
from zlb.drivers.random_names import draw_node_id
from zlb.drivers.reactor import Reactor, ReactorThread
from zlb.green_threads import make_queue
from zlb.membership.connections import open_bus
from zlb.membership.host_routes import describe_down, list_down_hosts
from zlb.membership.missing_nodes import MissingNodes
from zlb.nodes.dashboard import DashboardNode, Observation
from zlb.nodes.observer import Observer, PeerWatched
from zlb.protocols.membership.permissions import LocalRole, Operation, permits

if TYPE_CHECKING:
    from zlb.drivers.bus.bus import Bus

CONNECT_S = 3.0
"""If no peer has answered by then, none is there."""
EXPECTED_S = 10.0
"""The wait for an added host that is known to be up."""
COMPLETE_S = 0.7
"""Peers tell their load twice a second: if nobody new has come for so long, all are there."""


def may_coordinate(bus: Bus, node: NodeId) -> bool:
    """Return whether a neighbour, or the owner of the bus, may forward messages to other members."""
    role = bus.guard.role_of(node)
    is_own = node == bus.me or role is LocalRole.SELF  # other members go by this machine's certificate
    return permits(bus.guard.find_own_role() if is_own else role, Operation.LEND)


class GridWatch:
    """Asks an observer, which lives in a thread of its own. With `polls`, it also asks peers for their status."""

    def __init__(self, peers: tuple[Endpoint, ...], state_dir: Path, polls: bool) -> None:
        bus = open_bus(draw_node_id("u"), state_dir, peers, dials_peers=True)
        common = bus.me, time.time_ns(), peers, random.Random()
        self._observer = (
            DashboardNode(*common, partial(may_coordinate, bus), {}) if polls else Observer(*common)
        )
        self._state_dir = state_dir
        self.refusal = ""
        """Who last refused a link, and why."""
        self._reactor = Reactor(self._observer, bus, self._on_event)
        self._thread = ReactorThread(self._reactor, "observer")

    def list_peers(self) -> list[PeerWatched]:
        """Return what each peer said last."""
        return self._ask(self._observer.list_peers)

    def describe_down(self) -> list[str]:
        """Return lines about the added hosts that do not answer."""
        return describe_down(list_down_hosts(self._state_dir, [peer.node for peer in self.list_peers()]))

    def add_missing(self, known: MissingNodes) -> MissingNodes:
        """Add the peers that others have lost, and leave out those that are there. It needs `polls`."""
        observer = self._observer
        assert isinstance(observer, DashboardNode)

        def correct(now: int) -> MissingNodes:
            present = *observer.neighbours.linked, *observer.observe(now).hidden
            return known.correct(observer.list_missing(), present)

        return self._ask(correct).drop_revoked(self._state_dir)

    def observe(self) -> Observation:
        """Return all that is known. It needs `polls`."""
        assert isinstance(self._observer, DashboardNode)
        return self._ask(self._observer.observe)

    def wait_for_peers(self, stop: threading.Event) -> bool:
        """Wait for the load of all peers that can be found, or until `stop` is set. Return whether there are any."""
        began = changed = time.monotonic()
        count = 0
        while not stop.wait(COMPLETE_S / 10):
            found, now = len(self.list_peers()), time.monotonic()
            links = self._observer.neighbours
            if links.expected and now - began < EXPECTED_S:
                changed = now
                continue
            if found != count or (now - began < CONNECT_S and links.awaits_peers):
                count, changed = found, now
            if now - changed >= (COMPLETE_S if count else CONNECT_S):
                return count > 0
        return True

    def close(self) -> None:
        """Leave the grid."""
        self._thread.join()

    def _on_event(self, event: Event) -> None:
        if isinstance(event, NeighbourRefused):
            self.refusal = f"{endpoints.shown(event.where)} refused: {event.detail}"
        elif isinstance(event, Notice):
            logging.getLogger(__name__).warning("%s", event.text)

    def _ask[T](self, question: Callable[[int], T]) -> T:
        """Return the answer of the observer, in whose thread it is asked."""
        answer: queue.SimpleQueue[T] = make_queue()

        def look(now: int) -> list[Effect]:
            answer.put(question(now))
            return []

        self._reactor.call(look)
        return answer.get()


def watch_grid(peers: tuple[Endpoint, ...], state_dir: Path, polls: bool = False) -> closing[GridWatch]:
    """Watch the peers at these endpoints, and those that they know, until the end of the `with` block."""
    return closing(GridWatch(peers, state_dir, polls))


def watch_peers(peers: tuple[Endpoint, ...], state_dir: Path) -> list[PeerWatched]:
    """Return these peers and all that they name, including those behind NAT."""
    if not peers:
        return []
    with watch_grid(peers, state_dir) as watch:
        watch.wait_for_peers(threading.Event())
        return watch.list_peers()
