"""Identifies clusters of trackers, and decides which of them may be linked.

A cluster has a name, which its owner chooses, and an id, which is drawn when it begins. Two clusters may have one name
by mistake. Their logs have nothing in common, so their trackers must never replicate, vote or remove each other.
"""

import random
from typing import NamedTuple

from zlb.core.limits import CLUSTER_IDS_MAX

ID_BITS = 48


class ClusterIdentity(NamedTuple):
    """The name and history of a node's cluster. Both are empty for nodes that are not trackers."""

    name: str = ""
    history: str = ""
    """The cluster's id, behind the ids of the clusters that it goes on from. Empty for a tracker without a log."""

    @property
    def id(self) -> str:
        """The id without the history."""
        return self.history.rpartition(".")[2]

    def is_continued_by(self, other: ClusterIdentity) -> bool:
        """Return whether `other` is this cluster, or continues it."""
        return self.name == other.name and self.id in other.history.split(".")


NO_CLUSTER = ClusterIdentity()
"""The identity of nodes that are not trackers."""


def draw_history(rng: random.Random, before: str = "") -> str:
    """Return the history of a new cluster, which continues that with the history `before` if it is given."""
    ids = [*before.split("."), f"{rng.getrandbits(ID_BITS):0{ID_BITS // 4}x}"]
    return ".".join(ids[-CLUSTER_IDS_MAX:]).lstrip(".")


def explain_conflict(one: ClusterIdentity, other: ClusterIdentity) -> str:
    """Return why trackers of these two clusters must not be linked; empty if they may be.

    The words are the same from both sides, so that each of them can tell its owner once.
    """
    if not one.name or not other.name:
        return ""
    if one.name != other.name:
        first, second = sorted((one.name, other.name))
        return f"{first!r} and {second!r} are different clusters"
    if not one.history or not other.history or one.history == other.history:
        return ""
    first, second = sorted((one.id, other.id))
    return f"two different clusters are called {one.name!r}, {first} and {second}"
