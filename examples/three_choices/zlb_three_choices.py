"""A balancing policy of one's own: of three random peers, the one where the task waits least gets it."""

import random
from collections.abc import Sequence
from typing import Any


def choose(candidates: Sequence[Any], cost_ns: int, rng: random.Random) -> int:
    """Return the index of the peer that gets a task of `cost_ns`. docs/guides/requests.md lists the attributes."""
    sampled = rng.sample(range(len(candidates)), min(3, len(candidates)))
    return min(sampled, key=lambda index: candidates[index].wait_ns)
