"""Counts what peers have contributed, and splits a reward in whole units by it."""

from collections.abc import Iterable, Mapping
from itertools import islice

from zlb.core.ids import NodeId

OTHERS = NodeId("others")
"""Have the credit of all peers that there is no room for."""
Change = tuple[str, int]
"""A peer, and how many integers more than before it was the first to search: fewer, if it is not believed any more."""
CHANGE_MAX = 1 << 62
"""The rest goes with the next change: these numbers travel as 64 bits with a sign."""
MILLION = 1_000_000
"""Units of a reward unless told otherwise: parts per million."""


def find_changes(before: Mapping[NodeId, int], now: Mapping[NodeId, int], count_max: int) -> list[Change]:
    """Return the differences between `before` and `now`, for at most `count_max` peers."""
    changes = ((node, credit - before.get(node, 0)) for node, credit in now.items())
    changed = islice(((node, change) for node, change in changes if change), count_max)
    return [(node, max(-CHANGE_MAX, min(change, CHANGE_MAX))) for node, change in changed]


def add_changes(credit: dict[NodeId, int], changes: Iterable[Change], peers_max: int) -> None:
    """Change `credit`, which holds `peers_max` peers and `OTHERS` at most."""
    for name, change in changes:
        node = NodeId(name)
        if node not in credit and len(credit) >= peers_max:
            node = OTHERS
        credit[node] = credit.get(node, 0) + change


def list_authors(credit: Mapping[NodeId, int], done: int) -> tuple[str, ...] | None:
    """Return who has searched so many integers; None unless the credit names an author for each."""
    authors = tuple(node for node, count in credit.items() if count > 0 and node != OTHERS)
    return authors if sum(credit[node] for node in authors) >= done else None


def split[K: str | bytes](credit: Mapping[K, int], units: int = MILLION) -> dict[K, int]:
    """Split `units` in proportion to `credit` into integers with that sum. Without credit nobody gets any.

    Whole units first, then one more each to the largest remainders (Hamilton's method), of equal ones to the first by
    name.
    """
    total = sum(credit.values())
    if total <= 0:
        return dict.fromkeys(credit, 0)
    parts = {node: units * mine // total for node, mine in credit.items()}
    by_remainder = sorted(credit, key=lambda node: (-(units * credit[node] % total), node))
    for node in by_remainder[: units - sum(parts.values())]:
        parts[node] += 1
    return parts
