"""Policies that decide where a new task goes, each with the paper that it comes from.

A function `choose_…` picks one of several equals (`Choose`); push feeds use one, too. A function `route_…` also minds
which peer it runs on, and how often the task has moved (`Route`). Gateways have their own: `gateway/policies.py`.
"""

import random
from collections.abc import Sequence
from math import isqrt

from zlb.protocols.balancing.policy import Candidate, Position

THRESHOLD = 2
"""Tasks like the new one that may wait before it, until a peer with a threshold sends it elsewhere."""
PROBES_MAX = 3
"""Peers that a sender asks. More find little more (Eager et al., section 4)."""
BIDDERS = 3
BUSIER = 1.25
"""Times the average wait of the least busy group: from there on a manager passes tasks on to it."""


def choose_at_random(candidates: Sequence[Candidate], _cost_ns: int, rng: random.Random) -> int:
    """Choose any candidate with the same probability: the baseline of every comparison."""
    return rng.randrange(len(candidates))


def choose_in_turn(candidates: Sequence[Candidate], _cost_ns: int, _rng: random.Random) -> int:
    """Choose the candidate that was not chosen for longest. The caller keeps `chosen_at`."""
    return min(range(len(candidates)), key=lambda index: candidates[index].chosen_at)


def choose_least_loaded(candidates: Sequence[Candidate], _cost_ns: int, rng: random.Random) -> int:
    """Choose the candidate with the shortest wait; ties are broken at random.

    Fit for a single chooser with fresh reports only. With reports older than some four task times it is worse than a
    random choice, because all choosers run after the same candidate (Mitzenmacher, "How Useful Is Old Information?",
    2000).
    """
    shortest = min(candidate.wait_ns for candidate in candidates)
    return rng.choice([index for index, one in enumerate(candidates) if one.wait_ns == shortest])


def choose_of_two(candidates: Sequence[Candidate], _cost_ns: int, rng: random.Random) -> int:
    """Draw two different candidates at random, and choose the one with the shorter wait.

    Nearly as good as knowing all loads, and never worse than a random choice however old the reports are
    (Mitzenmacher, "The Power of Two Choices in Randomized Load Balancing", 2001).
    """
    if len(candidates) == 1:
        return 0
    first, second = rng.sample(range(len(candidates)), 2)
    return second if candidates[second].wait_ns < candidates[first].wait_ns else first


def choose_idle(candidates: Sequence[Candidate], cost_ns: int, rng: random.Random) -> int:
    """Choose an idle candidate; if there is none, the less busy of two.

    Lu et al., "Join-Idle-Queue" (2011), choose at random when no server is idle. Two choices cost nothing more here.
    """
    idle = [index for index, candidate in enumerate(candidates) if candidate.wait_ns == 0]
    return rng.choice(idle) if idle else choose_of_two(candidates, cost_ns, rng)


def choose_by_water_level(candidates: Sequence[Candidate], cost_ns: int, rng: random.Random) -> int:
    """Choose with probabilities that fill the emptiest candidates up to one common level.

    With old reports all choosers would run after the candidate that was least loaded. Here each also thinks of the
    work that has arrived since the report (Dahlin, "Interpreting Stale Load Information", 2000: basic load
    interpretation). In a steady state that is as much as was done since.
    """
    done_ns = sum(min(candidate.age_ns, candidate.reported_ns) for candidate in candidates)
    loads = [candidate.wait_ns for candidate in candidates]
    chances = fill_to_one_level(loads, max(1, cost_ns + done_ns))
    return rng.choices(range(len(candidates)), chances)[0]


def fill_to_one_level(loads: Sequence[float], arriving: float) -> list[float]:
    """Return each candidate's probability of new work, if `arriving` ns of work came since loads were reported.

    The level L satisfies sum(max(0, L - load)) = arriving, and a chance is max(0, L - load) / arriving.
    """
    level, below = 0.0, 0.0
    for count, load in enumerate(sorted(loads), 1):
        if count > 1 and load >= level:
            break
        below += load
        level = (arriving + below) / count
    return [max(0.0, level - load) / arriving for load in loads]


def route_over_threshold(position: Position, cost_ns: int, rng: random.Random) -> int:
    """Keep a new task unless the own queue is long; then send it to a random peer, however busy that is.

    The "random" policy of Eager, Lazowska and Zahorjan (1986): what any better policy has to beat.
    """
    candidates, me = position.candidates, position.me
    if position.hops or len(candidates) == 1 or candidates[me].wait_ns < THRESHOLD * cost_ns:
        return me
    index = rng.randrange(len(candidates) - 1)
    return index + (index >= me)


def route_by_sender(position: Position, cost_ns: int, rng: random.Random) -> int:
    """Keep a new task unless the own queue is long; then ask a few others, and send it to the first that is not busy.

    Eager, Lazowska and Zahorjan, "Adaptive Load Sharing in Homogeneous Distributed Systems" (1986): so simple a policy
    is nearly as good as any. It does best at light and moderate load.
    """
    candidates, me = position.candidates, position.me
    if position.hops or candidates[me].wait_ns < THRESHOLD * cost_ns:
        return me
    others = [index for index in range(len(candidates)) if index != me]
    for index in rng.sample(others, min(PROBES_MAX, len(others))):
        if candidates[index].wait_ns < THRESHOLD * cost_ns:
            return index
    return me


def route_by_bids(position: Position, _cost_ns: int, rng: random.Random) -> int:
    """Announce a new task to a few peers and give it to the lowest bid: how long the task would wait there.

    Smith, "The Contract Net Protocol" (1980). The load that peers publish is their standing bid, so that nothing is
    asked. The peer that has the task bids, too, and wins a tie.
    """
    candidates, me = position.candidates, position.me
    if position.hops:
        return me
    others = [index for index in range(len(candidates)) if index != me]
    bidders = [me, *rng.sample(others, min(BIDDERS, len(others)))]
    return min(bidders, key=lambda index: candidates[index].wait_ns)


def route_by_dispatcher(position: Position, cost_ns: int, rng: random.Random) -> int:
    """Send each new task to one dispatcher, which gives it to the least loaded peer.

    It knows what it sent to whom, so that its choice is the best there is; but it is a bottleneck, and may die. The
    peer whose name comes first is the dispatcher.
    """
    if position.me == 0 and position.hops <= 1:
        return choose_least_loaded(position.candidates, cost_ns, rng)
    return 0 if position.hops == 0 else position.me


def route_by_managers(position: Position, cost_ns: int, rng: random.Random) -> int:
    """Send each new task to the manager of the group; it gives the task to one of the group, or to a less busy group.

    Wittie and van Tilborg, "MICROS" (1980), with two levels. A group is some sqrt(n) peers whose names follow each
    other, the first of them is its manager.
    """
    candidates, me, hops, _ = position
    size = isqrt(len(candidates) - 1) + 1
    manager = me - me % size
    if me != manager:
        return manager if hops == 0 else me
    if hops > 2:
        return me
    waits = {}
    for first in range(0, len(candidates), size):
        group = candidates[first : first + size]
        waits[first] = sum(candidate.wait_ns for candidate in group) / len(group)
    calmest = min(waits, key=waits.__getitem__)
    if hops <= 1 and waits[manager] > BUSIER * waits[calmest] + cost_ns / size:
        return calmest
    return manager + choose_least_loaded(candidates[manager : manager + size], cost_ns, rng)
