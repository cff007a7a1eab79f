"""Ends the run of a dead submitter: greets its peers under its name, and says goodbye. All releases understand that."""

import random
import socket
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import zmq

from zlb.core import endpoints as endpoint_syntax
from zlb.core.events import Event, NeighbourUp
from zlb.core.ids import Endpoint, NodeId
from zlb.drivers.reactor import Reactor
from zlb.membership.connections import open_bus
from zlb.membership.host_routes import get_routes
from zlb.nodes.observer import Observer

EXPLORE_S = 5.0
"""Long enough to find the peers behind relays."""
KNOWN_PEERS_S = 15.0
"""Long enough for peers behind NAT to dial a relay that has just restarted."""
CONNECT_S = 5.0


class _Farewell:
    """A node that stands in for the dead submitter. It leaves early once it has met all peers of `awaited`."""

    def __init__(
        self, name: str, state_dir: Path, addresses: Sequence[str], awaited: Mapping[str, str]
    ) -> None:
        self.awaited = dict(awaited)
        """The route of each peer that has neither answered nor is known to be gone."""
        self._state_dir = state_dir
        self._lock = threading.Lock()
        """Guards `awaited`, which the reactor's thread and one probing thread for each peer reduce."""
        self._context = zmq.Context()
        endpoints = list(dict.fromkeys(map(Endpoint, addresses)))
        # The run may have used volunteers of other accounts.
        bus = open_bus(
            NodeId(name), state_dir, endpoints, context=self._context, dials_peers=True, admits_accounts=True
        )
        self._node = Observer(bus.me, time.time_ns(), endpoints, random.Random())
        self._reactor = Reactor(self._node, bus, self._on_event)

    def run(self, limit_s: float) -> None:
        timer = threading.Timer(limit_s, self._reactor.stop)
        timer.daemon = True
        timer.start()
        for peer, route in self.awaited.items():
            threading.Thread(target=self._check_if_dead, args=(peer, route), daemon=True).start()
        try:
            self._reactor.run()
        finally:
            timer.cancel()
            self._context.term()  # delivers the goodbyes

    def _on_event(self, event: Event) -> None:
        if isinstance(event, NeighbourUp) and self._node.neighbours.is_linked(event.node):
            self._stop_awaiting(event.node, self._node.neighbours.route_of(event.node))

    def _check_if_dead(self, peer: str, route: str) -> None:
        if has_peer_ended(self._state_dir, route):
            self._stop_awaiting(peer, route)

    def _stop_awaiting(self, peer: str, route: str) -> None:
        """A peer that has restarted may have another name or another route."""
        with self._lock:
            if self.awaited:
                self.awaited = {
                    other: place for other, place in self.awaited.items() if other != peer and place != route
                }
                if not self.awaited:
                    self._reactor.stop()


def say_goodbye(name: str, state_dir: Path, entries: Sequence[str], routes: Mapping[str, str]) -> list[str]:
    """End a run on the peers that `entries` lead to, and on those of `routes`. Return which of these are silent."""
    direct = [route for route in routes.values() if not endpoint_syntax.is_relayed(route)]
    farewell = _Farewell(name, state_dir, [*entries, *direct], routes)
    farewell.run(KNOWN_PEERS_S if routes else EXPLORE_S)
    return sorted(farewell.awaited)


def has_peer_ended(state_dir: Path, endpoint: str) -> bool:
    """Return whether a machine says that nothing listens at this endpoint any more."""
    routes = get_routes(state_dir)
    has_ended = routes.ask_if_ended(Endpoint(endpoint)) if routes else None
    return _refuses_connections(endpoint) if has_ended is None else has_ended


def _refuses_connections(endpoint: str) -> bool:
    if not endpoint.startswith("tcp://"):
        return False
    host, _, port = endpoint_syntax.shown(endpoint).removeprefix("tcp://").rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), CONNECT_S).close()
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    return False
