"""Measures how far away nodes are, and refuses links with those that are too far.

A HELLO that asks for no link is a probe; the WELCOME that answers it brings its time back.

```
 HELLO, ours or theirs ─► held back ─► probe ─► answered in time: the HELLO goes on
                                         └────► too late `TRIES` times: refused
```
"""

from msgspec import Struct

from zlb.core.events import Notice
from zlb.core.ids import Address, NodeId, is_endpoint
from zlb.core.limits import MS, NEIGHBOURS_MAX, SECOND
from zlb.core.node import Core
from zlb.wire.capabilities import CURRENT
from zlb.wire.messages import Hello, Welcome

PROBE = "probe "
"""The beginning of `dialled` in such a HELLO. The sender's clock in ns follows, which the WELCOME echoes."""
TRIES = 3
"""Round trips that have to be too long. One may tell of a busy machine, and the first includes the dialling."""
NEAR_NS = 10 * SECOND
"""How long a node that was near is accepted without another measurement."""


def make_probe(me: NodeId, incarnation: int, now: int) -> Hello:
    """Return a HELLO that is answered at once, without a link."""
    return Hello(me, incarnation, f"{PROBE}{now}", "", "", software=CURRENT)


def is_probe(message: Hello | Welcome) -> bool:
    """Return whether this is a probe, or the answer to one."""
    return message.dialled.startswith(PROBE)


def measure_round_trip(now: int, answer: Welcome) -> int | None:
    """Return ns since the probe was sent that `answer` belongs to; None if the answer has no time of ours."""
    sent_at = answer.dialled.removeprefix(PROBE)
    if not sent_at.isascii() or not sent_at.isdigit() or int(sent_at) > now:
        return None
    return now - int(sent_at)


class _HeldHello(Struct):
    """A HELLO that waits until the distance is known."""

    hello: Hello
    late: int = 0
    """Answers that came too late."""
    near_until: int = -1


class DistanceLimit(Core):
    """Holds back HELLOs until their senders are known to be within `rtt_ns_max`; None: lets all pass."""

    def __init__(self, me: NodeId, incarnation: int, rtt_ns_max: int | None) -> None:
        super().__init__()
        self.me, self.incarnation, self.rtt_ns_max = me, incarnation, rtt_ns_max
        self._held: dict[Address, _HeldHello] = {}
        self._told: dict[str, None] = {}
        """Nodes that have dialled us, and of which our user knows that they are too far away."""

    def admits(self, now: int, where: Address, hello: Hello) -> bool:
        """Return whether `hello`, from or to `where`, may go on. If not yet, keep it and measure the distance."""
        held = self._held.get(where)
        if self.rtt_ns_max is None or (held is not None and now < held.near_until):
            return True
        self._held[where] = _HeldHello(hello, 0 if held is None else held.late)
        if len(self._held) > NEIGHBOURS_MAX:
            del self._held[next(iter(self._held))]
        self._send(where, make_probe(self.me, self.incarnation, now))
        return False

    def on_answer(self, now: int, where: Address, answer: Welcome) -> Hello | str | None:
        """Return the HELLO that may go on, or why the node is too far away; None while that is unknown.

        Trackers may be anywhere: who is far from them works all the same.
        """
        held, rtt_ns = self._held.get(where), measure_round_trip(now, answer)
        if held is None or rtt_ns is None or self.rtt_ns_max is None:
            return None
        if rtt_ns <= self.rtt_ns_max or answer.cluster:
            held.near_until = now + NEAR_NS
            return held.hello
        held.late += 1
        if held.late < TRIES:
            self._send(where, make_probe(self.me, self.incarnation, now))
            return None
        del self._held[where]
        why = f"a round trip takes {rtt_ns / MS:.3g} ms, {self.rtt_ns_max / MS:.3g} ms are allowed"
        if not is_endpoint(where) and answer.node not in self._told and len(self._told) < NEIGHBOURS_MAX:
            self._told[answer.node] = None  # refusals are reported for endpoints that we dial
            self._emit(Notice(f"{answer.node} is too far away: {why}"))
        return why
