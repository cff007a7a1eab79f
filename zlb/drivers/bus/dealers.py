"""Dials for a bus: finds the address and the key of an endpoint, and keeps one DEALER socket for it."""

import sys
from collections import Counter
from collections.abc import Callable

import zmq

from zlb.core import endpoints, limits
from zlb.core.ids import Endpoint
from zlb.drivers.bus.circuits import BusCircuits
from zlb.drivers.bus.link_guard import Guard, Route, Socket
from zlb.drivers.bus.link_setup import SetupWatch
from zlb.drivers.bus.sockets import LINGER_MS, PolledSockets, add_source
from zlb.drivers.dns import Resolver
from zlb.drivers.system.file_descriptors import LINK_DESCRIPTORS


class Dealers:
    """The connections that one bus has dialled. Failures are added to `counts`."""

    def __init__(
        self,
        sockets: PolledSockets,
        guard: Guard,
        circuits: BusCircuits,
        resolver: Resolver,
        counts: Counter[str],
    ) -> None:
        self._sockets = sockets
        self._guard = guard
        self._circuits = circuits
        self._resolver = resolver
        self._counts = counts
        self.at: dict[Endpoint, Socket] = {}
        self.endpoint_of: dict[Socket, Endpoint] = {}
        """These two are one table in both directions, to be read only."""
        self._detours: dict[Route, Endpoint] = {}
        """Where those DEALERs are really connected that `Keys.find_detour` has sent elsewhere."""

    def is_detoured(self, route: Route) -> bool:
        return route in self._detours

    def is_outdated(self, dealer: Socket) -> bool:
        """Return whether there is a new route to its endpoint, or its account check lags."""
        is_rerouted = self._find_detour(self.endpoint_of[dealer]) != self._detours.get(dealer)
        return is_rerouted or dealer in self._guard.unchecked

    def dial_watched(self, endpoint: Endpoint) -> SetupWatch | None:
        """Dial an endpoint; None if that is not possible now, or its connection would have no keys."""
        watches: list[SetupWatch] = []
        dealer = self.dial(endpoint, lambda new: watches.append(SetupWatch(new)))
        if dealer is not None and self._guard.is_keyed(dealer):
            return watches[0]
        for watch in watches:
            watch.close()
        if dealer is not None:
            self.close(dealer)
        return None

    def dial(
        self, endpoint: Endpoint, prepare: Callable[[Socket], None] = lambda dealer: None
    ) -> Socket | None:
        """Return a new DEALER; None if the endpoint cannot be dialled now. `prepare` gets it before it connects."""
        try:
            if len(self.at) >= limits.SOCKETS_MAX:
                raise ValueError("too many endpoints")
            detour = self._find_detour(endpoint)
            where, key = self._locate(endpoint, detour)
            if where is None:  # not known yet; HELLO is repeated
                return None
            with LINK_DESCRIPTORS.acquire(_count_descriptors(endpoint)):
                dealer = self._sockets.open(zmq.DEALER)
        except ValueError, OSError, zmq.ZMQError:  # no endpoint; or as many sockets as there can be
            self._counts["undialled"] += 1
            return None
        self.at[endpoint] = dealer
        self.endpoint_of[dealer] = endpoint
        if detour is not None:
            self._detours[dealer] = detour
        try:
            self._guard.protect_dialler(dealer, where, key)
            if endpoints.is_relayed(where):
                where = self._circuits.open_entrance(dealer, where)
            dealer.ipv6 = "[" in where
            prepare(dealer)
            dealer.connect(add_source(where))
        except OSError, zmq.ZMQError:
            self._counts["undialled"] += 1
            self.close(dealer)
            return None
        return dealer

    def _locate(self, endpoint: Endpoint, detour: Endpoint | None) -> tuple[Endpoint | None, bytes]:
        """Return the resolved endpoint, or None if it cannot be dialled yet, and its key. Raises `ValueError`."""
        if detour is not None:  # It is local, but the key is still that of the distant machine.
            return detour, self._guard.find_key(endpoint, endpoint)
        if endpoints.is_relayed(endpoint):
            key, relay, _ = endpoints.split_relayed(endpoint)
            return endpoint if self._circuits.can_relay(relay) else None, key
        keys = self._guard.keys
        if keys is not None and keys.names is not None:
            if (completed := keys.names.complete(endpoint)) is None:
                return None, b""
            endpoint = completed
        where = self._resolver.resolve(Endpoint(endpoints.shown(endpoint)))
        if where is None:
            return where, b""
        return where, self._guard.find_key(endpoint, where)

    def _find_detour(self, endpoint: Endpoint) -> Endpoint | None:
        keys = self._guard.keys
        return None if keys is None else keys.find_detour(endpoint)

    def close(self, dealer: Socket) -> None:
        endpoint = self.endpoint_of.pop(dealer)
        del self.at[endpoint]
        self._detours.pop(dealer, None)
        self._circuits.forget_dealer(dealer)
        self._sockets.poller.unregister(dealer)
        LINK_DESCRIPTORS.release(_count_descriptors(endpoint))
        linger_ms = self._choose_linger_ms(dealer)
        self._guard.forget_dealer(dealer)
        dealer.close(linger_ms)

    def _choose_linger_ms(self, dealer: Socket) -> int:
        """Once the bus is closed, nobody would check the account that a lingering DEALER reaches."""
        return 0 if dealer.closed or self._guard.is_unapproved(dealer) else LINGER_MS

    def close_all(self) -> None:
        """For the end of the bus, when the other parts need not forget them."""
        for dealer in self.at.values():
            dealer.close(self._choose_linger_ms(dealer))
        LINK_DESCRIPTORS.release(sum(map(_count_descriptors, self.at)))
        self.at.clear()


def _count_descriptors(endpoint: str) -> int:
    """A DEALER has a connection, and a mailbox that takes two except on Linux. A circuit takes two more."""
    return (2 if sys.platform == "linux" else 3) + (2 if endpoints.is_relayed(endpoint) else 0)
