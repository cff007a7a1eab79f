"""Chooses what a dialler sends to keep a link alive.

Repeating HELLO mends a link that the listener has forgotten, and its WELCOME names other members. But the pair takes
about 2 kB with certificates, which on every link would be most of an idle grid's traffic. A listener's heartbeat
already shows that it is alive: a peer's load report, or a tracker's own KEEP_ALIVE. So KEEP_ALIVE, which is empty and
has no answer, is enough for it. HELLO is repeated only:

* if it would say something new, or the listener's heartbeat is overdue;
* on one direct link at a time, in turn, to hear of new members. A node that wants all members asks on one each period,
  and also at the addresses that it was given, because newcomers arrive at the invitation's address.

A peer that seeks a relay to a coordinator also takes a turn each period. It must not ask on all links: the coordinator
may be merely busy, and the whole grid would then repeat all its handshakes.

Waking up costs an idle process several times as much as a message. So peers send their heartbeats when the KEEP_ALIVE
of their first tracker arrives, and each node gets those of all its neighbours at once. That only ever advances a
heartbeat, so nothing depends on the tracker.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from zlb.core.config import NeighboursConfig
from zlb.core.endpoints import is_relayed
from zlb.core.ids import Endpoint
from zlb.core.limits import MS
from zlb.core.timers import NEVER
from zlb.protocols.membership.dialler import DialState, Reason
from zlb.wire.messages import Hello

TRACKER_PERIOD_NS = 1_400 * MS
"""Between two KEEP_ALIVEs of a tracker. It is a little under a peer's own period, so that it catches up with each."""
QUIET_PER_SILENCE = 3
"""Keep-alives within one silence to a tracker, and from nodes that may have nothing else to say for long. Others send
one, so that a link that only its dialler still believes in is mended."""
PERIODS_PER_TURN = 3
"""A peer hears of a new reachable member within this many periods, if it has one link."""


def find_period_ns(config: NeighboursConfig, is_to_tracker: bool = False) -> int:
    """Return the time between two keep-alives on a link."""
    return config.silence_ns // (QUIET_PER_SILENCE if is_to_tracker or config.is_quiet else 1)


class HelloTurns:
    """Says which of the dialled links in `calls` need a whole HELLO."""

    def __init__(self, calls: Mapping[Endpoint, DialState], config: NeighboursConfig, explore: bool) -> None:
        self._calls, self._explore = calls, explore
        self._period_ns = find_period_ns(config)
        self._last_turn_at = -NEVER

    def find_turn(self, now: int, is_seeking: bool) -> Endpoint | None:
        """Return the direct link that has had no WELCOME for longest, unless another has just had its turn."""
        periods = 1 if self._explore or is_seeking else PERIODS_PER_TURN
        if now < self._last_turn_at + periods * self._period_ns - self._period_ns // 4:
            return None
        direct = {
            endpoint: call.welcomed_at
            for endpoint, call in self._calls.items()
            if call.node is not None and call.said is not None and not is_relayed(endpoint)
        }
        return min(direct, key=direct.__getitem__, default=None)

    def needs_hello(self, now: int, hello: Hello, turn: Endpoint | None) -> bool:
        """Return whether to send `hello` instead of KEEP_ALIVE. `turn` is from `find_turn`."""
        call = self._calls[Endpoint(hello.dialled)]
        if hello.dialled == turn:
            self._last_turn_at = now
            return True
        if call.said is None or (self._explore and Reason.NAMED in call.reasons):
            return True
        # `wants_circuits` is a question, and no news that the listener must keep.
        return hello != replace(call.said, wants_circuits=hello.wants_circuits)
