"""Simulates partitions of the network, of several kinds and one after the other."""

import random
from collections.abc import Callable

from zlb.core.ids import NodeId
from zlb.core.limits import MS

LASTS_NS_MAX = 4000 * MS
"""The longest time that a partition lasts."""

Pairs = frozenset[tuple[NodeId, NodeId]]
"""Pairs of sender and receiver between which no message gets through."""


class Partitions:
    """Decides which of the nodes `names` can reach which others, and changes that from time to time."""

    def __init__(self, names: list[NodeId], rng: random.Random) -> None:
        self._names, self._rng = names, rng
        self._cut: Pairs = frozenset()
        self._drops_sent: dict[NodeId, int] = {}
        self._drops_received: dict[NodeId, int] = {}
        self._until = 0
        self._kinds: list[Callable[[list[NodeId]], Pairs]] = rng.choice(
            [[_none], [_none, _split], [_none, _split, _one_way, _bridge, _ring], [_none, _one_way]]
        )

    def cut(self, src: NodeId, receiver: NodeId) -> bool:
        """Return whether messages from `src` to `receiver` are lost now."""
        return (src, receiver) in self._cut or src in self._drops_sent or receiver in self._drops_received

    @property
    def active(self) -> bool:
        """Whether there is a partition now."""
        return bool(self._cut)

    def drop_sent(self, name: NodeId, until: int) -> None:
        """Lose all messages from `name` until then."""
        self._drops_sent[name] = until

    def drop_received(self, name: NodeId, until: int) -> None:
        """Lose all messages to `name` until then."""
        self._drops_received[name] = until

    def change(self, now: int) -> None:
        """Begin the next partition when it is time. End `drop_sent` and `drop_received` whose time is over."""
        self._drops_sent = {name: until for name, until in self._drops_sent.items() if until > now}
        self._drops_received = {name: until for name, until in self._drops_received.items() if until > now}
        if now >= self._until:
            self._begin(now, self._rng.choice(self._kinds))

    def cut_now(self, now: int) -> None:
        """Begin a partition now, unless this simulation has none."""
        kinds = [kind for kind in self._kinds if kind is not _none]
        if kinds:
            self._begin(now, self._rng.choice(kinds))

    def _begin(self, now: int, kind: Callable[[list[NodeId]], Pairs]) -> None:
        self._cut = kind(self._rng.sample(self._names, len(self._names)))
        self._until = now + self._rng.randint(0, LASTS_NS_MAX)

    def heal(self) -> None:
        """End all partitions."""
        self._cut, self._drops_sent, self._drops_received = frozenset(), {}, {}


def _none(_names: list[NodeId]) -> Pairs:
    return frozenset()


def _split(names: list[NodeId]) -> Pairs:
    """Separate two halves from each other."""
    half = len(names) // 2
    return _pair_up(names[:half], names[half:]) | _pair_up(names[half:], names[:half])


def _one_way(names: list[NodeId]) -> Pairs:
    """Lose all messages to the first node."""
    return _pair_up(names[1:], names[:1])


def _bridge(names: list[NodeId]) -> Pairs:
    """Separate two halves, except for one node that reaches both."""
    half = (len(names) - 1) // 2
    one, other = names[1 : 1 + half], names[1 + half :]
    return _pair_up(one, other) | _pair_up(other, one)


def _ring(names: list[NodeId]) -> Pairs:
    """Let nodes reach only their two neighbours in a ring."""
    count = len(names)
    return frozenset(
        (names[i], names[j])
        for i in range(count)
        for j in range(count)
        if (i - j) % count not in (0, 1, count - 1)
    )


def _pair_up(senders: list[NodeId], receivers: list[NodeId]) -> Pairs:
    return frozenset((sender, receiver) for sender in senders for receiver in receivers)
