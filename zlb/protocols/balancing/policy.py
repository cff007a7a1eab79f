"""The parts of a balancing policy: where a new task goes, and which waiting tasks move later. Each may be missing."""

import random
from collections.abc import Callable, Sequence
from typing import NamedTuple

TRUST_MIN = 0.8
"""Below this share of good results work costs more than it yields: every fifth task is done again."""


class Candidate(NamedTuple):
    """The load of one node, as far as it is known. Times in ns."""

    reported_ns: int
    """Time it needs for the work it held when it last reported."""
    age_ns: int = 0
    """Age of that report."""
    sent_ns: int = 0
    """Time it needs for the work we have sent to it since that report."""
    chosen_at: int = 0
    """When we chose it last, on any scale that grows; 0: never. Only `choose_in_turn` looks at it."""
    trust: float = 1.0
    """Lower bound of the share of its results that are correct. Only policies with `+trust` look at it."""

    @property
    def wait_ns(self) -> int:
        """Estimate how long new work would wait there now."""
        return max(0, self.reported_ns - self.age_ns) + self.sent_ns


Choose = Callable[[Sequence[Candidate], int, random.Random], int]
"""`choose(candidates, cost_ns, rng)` returns the index of the candidate that gets work of that cost.

`candidates` is never empty.
"""


class Position(NamedTuple):
    """What a peer knows when it chooses who gets a task. It is itself the candidate number `me`."""

    candidates: Sequence[Candidate]
    """Ordered by name, so that all peers number them alike."""
    me: int
    hops: int = 0
    """How often the task has moved."""
    is_trusting: bool = False
    """Whether all candidates are fully trusted; policies need not look at each then."""


Route = Callable[[Position, int, random.Random], int]
"""`route(position, cost_ns, rng)` returns the index of the candidate that gets the task; `position.me` keeps it."""


class Queue(NamedTuple):
    """The queue of a peer when it decides whether waiting tasks should move. Times in ns."""

    wait_ns: int
    """How long new work would wait."""
    costs: Sequence[int]
    """The costs of the waiting tasks, oldest first."""
    mean_ns: int
    """The average wait of all peers it knows of, itself included."""


class Move(NamedTuple):
    """When peers offer and ask for work, and which waiting tasks then move."""

    asks: Callable[[Queue], bool]
    """Whether a peer with this queue offers to take work."""
    gives: Callable[[Queue, int], list[int]]
    """`gives(queue, theirs_ns)`: which waiting tasks go to a peer whose wait is `theirs_ns`, as indices of `costs`."""
    asks_all: bool = False
    """Whether an offer goes to all neighbours, or to a random one."""
    pushes: bool = False
    """Whether work is given to less busy neighbours that did not ask."""


class Policy(NamedTuple):
    """How new tasks are routed, and how waiting tasks move."""

    route: Route | None = None
    """None: new tasks stay where they were submitted."""
    move: Move | None = None
    """None: a task waits where it was routed."""
    avoids_distrusted: bool = False
    """Whether waiting tasks are kept from peers below `TRUST_MIN` too, such as those that ask to steal them."""
    seeks_short_wait: bool = False
    """Whether `route` only aims at a short wait. A request then stays where it is, unless it gains by moving."""


def route_once(choose: Choose) -> Route:
    """Return a `Route` in which `choose` picks a peer for each new task. Tasks that have moved stay."""

    def route(position: Position, cost_ns: int, rng: random.Random) -> int:
        return position.me if position.hops else choose(position.candidates, cost_ns, rng)

    return route
