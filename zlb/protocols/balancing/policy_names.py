"""Finds policies by name: `two-choices`, or parts put together as in `two-choices+stealing+trust`.

`neighbour` may be followed by its two thresholds, as in `neighbour:0.8:1.2`.
"""

import random
from collections.abc import Mapping

from zlb.protocols.balancing import moving_policies as moving
from zlb.protocols.balancing import routing_policies as routing
from zlb.protocols.balancing.policy import TRUST_MIN, Policy, Position, route_once

POLICIES: dict[str, Policy] = {
    "random": Policy(route_once(routing.choose_at_random)),
    "round-robin": Policy(route_once(routing.choose_in_turn)),
    "least-loaded": Policy(route_once(routing.choose_least_loaded), seeks_short_wait=True),
    "two-choices": Policy(route_once(routing.choose_of_two), seeks_short_wait=True),
    "water-filling": Policy(route_once(routing.choose_by_water_level)),
    "join-idle-queue": Policy(route_once(routing.choose_idle), seeks_short_wait=True),
    "random-threshold": Policy(routing.route_over_threshold),
    "sender-initiated": Policy(routing.route_by_sender),
    "bidding": Policy(routing.route_by_bids),
    "central": Policy(routing.route_by_dispatcher),
    "hierarchical": Policy(routing.route_by_managers),
    "stealing": Policy(move=moving.STEALING),
    "receiver-initiated": Policy(move=moving.RECEIVER_INITIATED),
    "neighbour": Policy(move=moving.use_thresholds()),
    "diffusion": Policy(move=moving.DIFFUSION),
}
TRUST = "trust"


def find_policy(name: str, more: Mapping[str, Policy] | None = None) -> Policy:
    """Return the policy called `name`. `more` are policies of the user, by name.

    Raises ValueError, with one line for a person, if a part is unknown, or two parts decide the same.
    """
    known = {**POLICIES, **(more or {})}
    parts = name.split("+")
    found = Policy()
    for part in parts:
        if part == TRUST:
            continue
        if part.startswith("neighbour:"):
            known[part] = _parse_thresholds(part)
        if part not in known:
            raise ValueError(f"unknown policy {part!r}; known: {', '.join((*known, TRUST))}")
        policy = known[part]
        both_route = policy.route and found.route
        both_move = policy.move and found.move
        if both_route or both_move:
            raise ValueError(
                f"{name!r}: two of these policies are of the same kind; combine a routing and a migration policy"
            )
        seeks_short_wait = found.seeks_short_wait or policy.seeks_short_wait
        found = Policy(
            found.route or policy.route, found.move or policy.move, seeks_short_wait=seeks_short_wait
        )
    if found == Policy():
        raise ValueError(f"{TRUST!r} must be combined with a policy, as in two-choices+{TRUST}")
    return _avoid_distrusted(found) if TRUST in parts else found


def _parse_thresholds(part: str) -> Policy:
    try:
        offer, accept = map(float, part.split(":")[1:])
    except ValueError:
        raise ValueError(
            f"invalid policy {part!r}: write neighbour:OFFER:ACCEPT, as in neighbour:0.8:1.2"
        ) from None
    return Policy(move=moving.use_thresholds(offer, accept))


def _avoid_distrusted(policy: Policy) -> Policy:
    """Return `policy`, limited to trusted peers. The peer that decides trusts itself.

    A submitter has no slots of its own. If it trusts nobody, it chooses among all.
    """
    policy = policy._replace(avoids_distrusted=True)
    if (choose := policy.route) is None:
        return policy

    def route(position: Position, cost_ns: int, rng: random.Random) -> int:
        if position.is_trusting:
            return choose(position, cost_ns, rng)
        kept = [
            index
            for index, candidate in enumerate(position.candidates)
            if index == position.me or candidate.trust >= TRUST_MIN
        ]
        if not kept:
            return choose(position, cost_ns, rng)
        me = kept.index(position.me) if position.me >= 0 else -1
        seen = position._replace(candidates=[position.candidates[index] for index in kept], me=me)
        return kept[choose(seen, cost_ns, rng)]

    return policy._replace(route=route)
