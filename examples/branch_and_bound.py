"""Find the shortest tour of 12 cities. The calls of a map share the best length so far, and prune with it.

In a grid, let the feed listen on the network: python examples/branch_and_bound.py 'tcp://*:7301'
"""

import itertools
import math
import random
import sys
from contextlib import nullcontext

import zlb
from zlb.drivers.temporary_state import temporary_state

draw = random.Random(1).random
CITIES = [(1000 * draw(), 1000 * draw()) for _ in range(12)]
DISTANCE = [[round(math.dist(a, b)) for b in CITIES] for a in CITIES]


def search(start: tuple[int, ...]) -> tuple[float, int]:
    """Search the tours that begin with `start`. Return the best length known, and the number of steps."""
    best = zlb.Grid().feed("best")
    bound, steps = math.inf, 0
    stack = [(start, sum(DISTANCE[a][b] for a, b in itertools.pairwise(start)))]
    while stack:
        tour, length = stack.pop()
        steps += 1
        bound = min(bound, best.latest())
        onward = DISTANCE[tour[-1]]
        left = [city for city in range(len(CITIES)) if city not in tour]
        if not left:
            bound = min(bound, length + onward[0])
        elif length + max(onward[city] + DISTANCE[city][0] for city in left) < bound:
            stack += [((*tour, city), length + onward[city]) for city in left]
    return bound, steps


listen = sys.argv[1] if len(sys.argv) > 1 else None
starts = [(0, *pair) for pair in itertools.permutations(range(1, len(CITIES)), 2)]
state = nullcontext() if listen else temporary_state()
with state, zlb.Grid() as grid:
    for mode in ("alone", "sharing"):
        shortest, total = math.inf, 0
        with grid.feed("best", listen=listen) as feed:
            feed.publish(shortest)
            for found, count in grid.map(search, starts, ordered=False):
                total += count
                shortest = min(shortest, found)
                if mode == "sharing":
                    feed.publish(shortest)
        print(f"{mode}: length {shortest} after {total} steps")
