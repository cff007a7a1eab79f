"""The endpoints that a node dials: why, how many for each reason, and with what backoff.

Lost peers are redialled with backoff for ten minutes, and those named by `--peer` indefinitely. One extra dial every 10
to 60 s heals partitions.
"""

import random
from collections.abc import Callable, Collection, Iterable, Iterator
from enum import Enum, auto
from operator import countOf
from typing import Final

from msgspec import Struct

from zlb.core import limits
from zlb.core.config import NeighboursConfig
from zlb.core.effects import HangUp
from zlb.core.endpoints import is_relayed, split_relayed
from zlb.core.events import (
    RESTARTED,
    EndpointSilent,
    NeighbourRefused,
    Notice,
)
from zlb.core.ids import Address, Endpoint, NodeId, is_endpoint
from zlb.core.limits import EXPLORED_MAX, MS
from zlb.core.node import Core, Subcore
from zlb.core.timers import NEVER
from zlb.wire.messages import Hello

HELLO_NS_MIN = 50 * MS
"""First wait before HELLO is said again; doubles up to `hello_ns_max`. Shorter: faster start, more noise."""
HANDSHAKE_NS = 5_000 * MS
"""Setting up a connection and the first answer take almost six round trips, and a satellite's is 0.7 s."""
EXPLORE_TRIES = 8
"""HELLOs to an endpoint that another node named, before it is given up: about ten seconds."""
DIRECT_HEAD_START_NS = 100 * MS
"""A relayed endpoint is dialled this much later than direct ones, so that a LAN needs no circuits."""
RELAYS_TRIED_MAX = 2
"""Relays through which one node is dialled at a time."""


class Reason(Enum):
    """Why an endpoint is dialled. Each reason has a bound of its own, so that none can starve another."""

    NAMED = auto()
    """Our user named it: it is called for ever."""
    TRACKER = auto()
    """A member of the tracker listens there, as the roster says."""
    COORDINATOR = auto()
    """Somebody coordinates a job there that we may work for."""
    FEED = auto()
    """It serves a feed that we follow, or may have a place for us in the feed's tree."""
    VIEW = auto()
    """A peer listens there that belongs to our partial view of the grid."""
    DATA = auto()
    """It has data that we are fetching, or is the relay of such a peer."""
    TOLD = auto()
    """A neighbour mentioned it: it is given up if nobody answers."""


BOUNDS = {
    Reason.TRACKER: limits.REPLICAS_MAX,
    Reason.COORDINATOR: limits.COORDINATORS_DIALLED_MAX,
    Reason.FEED: limits.FEED_LINKS_MAX,
    Reason.VIEW: limits.PEERS_DIALLED_MAX,
    Reason.DATA: limits.DATA_DIALLED_MAX,
    Reason.TOLD: limits.EXPLORED_MAX,
}


class DialState(Struct):
    """An endpoint that we dial, and why. `node` listens there, once it has answered."""

    reasons: set[Reason]
    hello_at: int
    wait_ns: int
    tries: int = 0
    """HELLOs since anybody answered."""
    node: NodeId | None = None
    refusal: str = ""
    """Why it refused us, as was last reported."""
    is_put_off: bool = False
    """Whether it is dialled rarely, because another link does as well."""
    was_full: bool = False
    """Whether it has sent us elsewhere for lack of room since its last WELCOME."""
    redial_at: int = 0
    """Until then, a connection that has brought no answer is kept."""
    welcomed_at: int = 0
    said: Hello | None = None
    """Our last HELLO; None if the listener may have forgotten it, so that a KEEP_ALIVE would not do."""


class Dialler(Subcore):
    """Decides when `Links` sends HELLO to an endpoint, and when the endpoint is given up.

    `send_hello` gets the time, the endpoint and whether it is linked already. `find_listener` returns the neighbour
    that listens at an endpoint.
    """

    def __init__(
        self,
        owner: Core,
        endpoints: Iterable[Endpoint],
        hints: Iterable[Endpoint],
        explore: bool,
        get_config: Callable[[], NeighboursConfig],
        rng: random.Random,
        send_hello: Callable[[int, Endpoint, bool], None],
        find_listener: Callable[[Endpoint], NodeId | None],
    ) -> None:
        super().__init__(owner)
        self.explore: Final = explore
        self._get_config = get_config
        self._rng = rng
        self._send_hello, self._find_listener = send_hello, find_listener
        self.calls: dict[Endpoint, DialState] = {}
        """The endpoints that are being dialled."""
        self._relayed: dict[Endpoint, NodeId] = {}
        """The targets of the relayed endpoints among `calls`."""
        self._hints = tuple(hints)
        for endpoint in endpoints:
            self.calls[endpoint] = DialState({Reason.NAMED}, NEVER, HELLO_NS_MIN)
        self.left_out = ""
        """Which limit has kept a node that wants all peers from dialling one; empty if none has."""
        self._cleanup_at = NEVER
        """When links that nobody uses are looked for."""

    def deadline(self) -> int:
        at = self._cleanup_at
        for call in self.calls.values():
            if call.hello_at < at:
                at = call.hello_at
        return at

    def start(self, now: int) -> None:
        for endpoint, call in self.calls.items():
            self._say_hello(now, endpoint, call)
        for endpoint in self._hints[:EXPLORED_MAX]:
            self._dial(now, endpoint, Reason.TOLD)

    def stop(self) -> None:
        self.calls.clear()
        self._relayed.clear()
        self._cleanup_at = NEVER

    def keep(self, now: int, reason: Reason, endpoints: Iterable[Endpoint]) -> None:
        wanted = dict.fromkeys(filter(is_endpoint, endpoints))
        kept = list(wanted)[: BOUNDS[reason]]
        for endpoint, call in list(self.calls.items()):
            if reason in call.reasons and endpoint not in kept:
                call.reasons.discard(reason)
                if not call.reasons and call.node is None:
                    self.give_up(endpoint)
                else:
                    self.schedule_cleanup(now, call)
        for endpoint in kept:
            self._dial(now, endpoint, reason)

    def schedule_cleanup(self, now: int, call: DialState) -> None:
        if not self.is_needed(call):
            self._cleanup_at = min(self._cleanup_at, now + self._get_config().unused_ns)

    def take_unused(self, now: int, used_at: Callable[[NodeId], int]) -> Iterator[tuple[Endpoint, NodeId]]:
        """If a cleanup is due, yield the links that are neither needed nor used, and schedule the next cleanup."""
        if now < self._cleanup_at:
            return
        self._cleanup_at = NEVER
        for endpoint, call in list(self.calls.items()):
            if call.node is None or self.is_needed(call):
                continue
            unused_at = used_at(call.node) + self._get_config().unused_ns
            if now < unused_at:
                self._cleanup_at = min(self._cleanup_at, unused_at)
            else:
                yield endpoint, call.node

    def call_back(self, endpoint: Endpoint, at: int) -> DialState:
        """Dial a node that had dialled us, and has forgotten us since."""
        call = self.calls.setdefault(endpoint, DialState({Reason.TOLD}, at, HELLO_NS_MIN))
        call.node = None  # else the next call would only close our second connection with it
        return call

    def retry(self, now: int, endpoint: Endpoint, call: DialState) -> None:
        if call.node is None and call.tries >= EXPLORE_TRIES and call.reasons <= {Reason.TOLD}:
            self.give_up(endpoint)
        else:
            self._say_hello(now, endpoint, call)

    def on_lost(self, now: int, node: NodeId, reason: str) -> None:
        for endpoint, call in [pair for pair in self.calls.items() if pair[1].node == node]:
            call.node, call.tries, call.wait_ns = None, 0, HELLO_NS_MIN
            call.hello_at = now + call.wait_ns
            # A relay mentions the node again if it can still reach it.
            if (not call.reasons or endpoint in self._relayed) and reason != RESTARTED:
                self.give_up(endpoint)

    def put_off(self, now: int, endpoint: Endpoint, wait_ns: int) -> None:
        """Close the connection, and dial it again after about `wait_ns`, or at `resume`."""
        call = self.calls[endpoint]
        call.is_put_off, call.hello_at = True, now + wait_ns + self._rng.randrange(wait_ns)
        self._out.append(HangUp(endpoint))

    def resume(self, now: int) -> None:
        """Dial the endpoints that were put off, with jitter: many members may have lost the same link."""
        for call in self.calls.values():
            if call.is_put_off:
                call.is_put_off = False
                call.hello_at = now + self._rng.randrange(self._get_config().hello_ns_max)

    def try_dialling(self, now: int, endpoint: Endpoint) -> None:
        is_known = endpoint in self.calls and Reason.TOLD in self.calls[endpoint].reasons
        if is_known or not is_endpoint(endpoint) or is_relayed(endpoint):
            return
        told = (dialled for dialled, call in self.calls.items() if Reason.TOLD in call.reasons)
        explored = [dialled for dialled in told if dialled not in self._relayed]
        if len(explored) < self._get_config().explored_max:
            self._dial(now, endpoint, Reason.TOLD)
        elif endpoint not in self.calls:
            self._report_limit(explored, "that accept connections")

    def try_relay(self, now: int, endpoint: Endpoint) -> None:
        """Dial a relayed endpoint soon, unless its node is linked by then."""
        target = split_relayed(endpoint).target
        if endpoint in self.calls or countOf(self._relayed.values(), target) >= RELAYS_TRIED_MAX:
            return
        if len(self._relayed) >= limits.RELAYED_DIALLED_MAX:
            self._report_limit(self._relayed, "behind relays")
        else:
            self._relayed[endpoint] = target
            self.calls[endpoint] = DialState({Reason.TOLD}, now + DIRECT_HEAD_START_NS, HELLO_NS_MIN)

    def _report_limit(self, dialled: Collection[Endpoint], kind: str) -> None:
        """Tell a node that wants all peers, once. Endpoints that have not answered yet may still make room."""
        is_due = self._get_config().uses_relays and not self.left_out
        if is_due and all(self.calls[endpoint].node for endpoint in dialled):
            self.left_out = f"some peers are left out: one process links with at most {len(dialled)} {kind}"
            self._emit(Notice(self.left_out))

    def list_relayed(self) -> list[NodeId]:
        return list(self._relayed.values())

    def on_linked(self, node: NodeId) -> None:
        """Cancel relayed attempts to reach `node` that have not begun."""
        for endpoint in [endpoint for endpoint, target in self._relayed.items() if target == node]:
            if self.calls[endpoint].node is None and not self.calls[endpoint].tries:
                self.give_up(endpoint)

    def _dial(self, now: int, endpoint: Endpoint, reason: Reason) -> None:
        call = self.calls.get(endpoint)
        if call is None:
            call = self.calls[endpoint] = DialState({reason}, NEVER, HELLO_NS_MIN)
            call.node = self._find_listener(endpoint)
            if call.node is None:  # else it has dialled us, and is dialled once that link is lost
                self._say_hello(now, endpoint, call)
        elif reason not in call.reasons:
            call.reasons.add(reason)
            if call.node is None:  # there is news of it: do not wait until the next call is due
                call.wait_ns, call.tries = HELLO_NS_MIN, 0
                self._say_hello(now, endpoint, call)

    def _say_hello(self, now: int, endpoint: Endpoint, call: DialState) -> None:
        longest_ns, call.is_put_off = self._get_config().hello_ns_max, False
        if call.node is None and call.tries and call.wait_ns >= longest_ns and now >= call.redial_at:
            self._out.append(HangUp(endpoint))  # dial anew: addresses change, and HELLOs are not to pile up
            call.redial_at = now + HANDSHAKE_NS
        elif not call.tries:
            call.redial_at = now + HANDSHAKE_NS
        self._send_hello(now, endpoint, call.node is not None)
        call.hello_at = now + call.wait_ns + self._rng.randrange(call.wait_ns)
        reaches_longest_wait = call.wait_ns < longest_ns <= 2 * call.wait_ns
        # A linked peer may only be busy, as while it compiles. The failure detector decides whether it is gone.
        if reaches_longest_wait and call.node is None and Reason.NAMED in call.reasons:
            self._emit(EndpointSilent(endpoint))
        call.wait_ns = min(2 * call.wait_ns, longest_ns)
        call.tries += 1

    def give_up(self, endpoint: Endpoint) -> None:
        del self.calls[endpoint]
        self._relayed.pop(endpoint, None)
        self._out.append(HangUp(endpoint))

    def report_refusal(self, where: Address, code: int, why: str) -> None:
        """Emit an event; the same one about an endpoint only once."""
        call = self.calls.get(Endpoint(where))
        if call is None or why != call.refusal:
            self._emit(NeighbourRefused(where, code, why))
        if call is not None:
            call.refusal = why

    def is_needed(self, call: DialState) -> bool:
        """Return whether to keep a link that nobody uses."""
        return bool(call.reasons if self.explore else call.reasons - {Reason.TOLD})
