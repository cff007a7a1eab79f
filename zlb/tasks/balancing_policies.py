"""Load a balancing policy by its name: zlb's own, or one that an installed package offers."""

from __future__ import annotations

import random
from importlib.metadata import entry_points

from zlb.protocols.balancing.policy import Candidate, Choose, Policy, route_once
from zlb.protocols.balancing.policy_names import POLICIES, TRUST, find_policy

GROUP = "zlb.policies"


def load_policy(name: str) -> Policy:
    """Return the policy called `name`; parts are joined by `+`. Raises ValueError with one line for a person.

    The entry points of the group `zlb.policies` are a `Policy`, or a function `choose` (`policy.Choose`).
    """
    wanted = {part for part in name.split("+") if part not in (*POLICIES, TRUST)}
    more = {}
    for point in entry_points(group=GROUP) if wanted else ():
        if point.name in wanted:
            try:
                found = point.load()
            except Exception as error:
                raise ValueError(f"policy {point.name!r} cannot be loaded: {error}") from error
            if not isinstance(found, Policy):
                _try_out(point.name, found)
                found = Policy(route_once(found))
            more[point.name] = found
    return find_policy(name, more)


def _try_out(name: str, choose: Choose) -> None:
    """Let the function choose between two idle peers: it fails here rather than in a peer at work."""
    try:
        index = choose((Candidate(0), Candidate(0)), 1, random.Random(1))
    except Exception as error:
        raise ValueError(f"policy {name!r} fails: {type(error).__name__}: {error}") from error
    if index not in (0, 1):
        raise ValueError(f"policy {name!r} returned {index!r}; it must return the index of a candidate")
