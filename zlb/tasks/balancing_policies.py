"""Load a balancing policy by its name: zlb's own, or one that an installed package offers."""

import logging
import random
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from importlib.metadata import entry_points

from zlb.protocols.balancing.policy import Candidate, Choose, Move, Policy, Position, Queue, Route, route_once
from zlb.protocols.balancing.policy_names import POLICIES, TRUST, find_policy
from zlb.protocols.balancing.routing_policies import choose_of_two

GROUP = "zlb.policies"
log = logging.getLogger("zlb")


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


def guard_policy(name: str, policy: Policy) -> Policy:
    """Return the policy for a peer, which an exception or an invalid index must not end.

    Whenever it fails, two choices route the task, or nothing moves. Only the first failure is logged.
    """
    with suppress(ValueError):  # the name has a part of the user's
        if policy == find_policy(name):
            return policy  # a built-in one needs no guard
    has_failed = False

    def guard[**P, T](decide: Callable[P, T], fallback: Callable[P, T], consequence: str) -> Callable[P, T]:
        def guarded(*args: P.args, **kwargs: P.kwargs) -> T:
            nonlocal has_failed
            try:
                return decide(*args, **kwargs)
            except Exception as error:
                if not has_failed:
                    log.exception(
                        "policy %s has failed with %r; whenever it does, %s", name, error, consequence
                    )
                has_failed = True
                return fallback(*args, **kwargs)

        return guarded

    route, move = policy.route, policy.move
    if route is not None:
        route = guard(partial(_route_checked, route), route_once(choose_of_two), "two-choices decides")
    if move is not None:
        asks = guard(move.asks, lambda _queue: False, "no task moves")
        checked: Callable[[Queue, int], list[int]] = partial(_give_checked, move)
        gives = guard(checked, lambda _queue, _theirs_ns: [], "no task moves")
        move = move._replace(asks=asks, gives=gives)
    return policy._replace(route=route, move=move)


def _route_checked(route: Route, position: Position, cost_ns: int, rng: random.Random, /) -> int:
    """Raise `IndexError` or `TypeError` unless the result is the index of a candidate."""
    return range(len(position.candidates))[route(position, cost_ns, rng)]


def _give_checked(move: Move, queue: Queue, theirs_ns: int, /) -> list[int]:
    valid = range(len(queue.costs))
    return list(dict.fromkeys(valid[index] for index in move.gives(queue, theirs_ns)))
