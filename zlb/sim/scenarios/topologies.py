"""Builds the graphs of neighbours on which balancing is simulated."""

import random
from collections.abc import Callable
from math import isqrt

Graph = list[list[int]]
"""The neighbours of each node, ascending."""
Edges = list[tuple[int, int]]

DEGREE = 5
"""The number of neighbours in the random regular graph."""
HUBS = 2
"""In the graph `hubs`, the first nodes. All others are behind NAT, and have no neighbours but these."""
TRIES = 1_000
"""Attempts to build a random regular graph, and to remove its double edges."""


def build_graph(name: str, count: int, rng: random.Random) -> Graph:
    """Build the graph called `name` with `count` nodes. Raises ValueError if there is none of that size."""
    neighbours: list[set[int]] = [set() for _ in range(count)]
    for one, other in build_edges(name, count, rng):
        neighbours[one].add(other)
        neighbours[other].add(one)
    return [sorted(found) for found in neighbours]


def build_edges(name: str, count: int, rng: random.Random) -> Edges:
    """Return the edges of the graph called `name`, each once. Raises ValueError if it cannot have `count` nodes."""
    if name not in TOPOLOGIES:
        raise ValueError(f"unknown topology {name!r}; known: {', '.join(TOPOLOGIES)}")
    if count < 2:
        raise ValueError(f"{count} is too few: use at least 2 peers")
    return TOPOLOGIES[name](count, rng)


def find_diameter(graph: Graph) -> int | None:
    """Return the greatest distance between two nodes, in edges; None if the graph is not connected."""
    furthest = 0
    for start in range(len(graph)):
        seen = {start}
        edge = {start}
        steps = -1
        while edge:
            edge = {other for node in edge for other in graph[node]} - seen
            seen |= edge
            steps += 1
        if len(seen) < len(graph):
            return None
        furthest = max(furthest, steps)
    return furthest


def _pair(count: int, _rng: random.Random) -> Edges:
    if count != 2:
        raise ValueError(f"a pair has 2 peers, not {count}")
    return [(0, 1)]


def _path(count: int, _rng: random.Random) -> Edges:
    return [(n, n + 1) for n in range(count - 1)]


def _ring(count: int, rng: random.Random) -> Edges:
    return [*_path(count, rng), *([(count - 1, 0)] if count > 2 else [])]


def _grid(count: int, _rng: random.Random) -> Edges:
    side = _find_side(count)
    right = [(n, n + 1) for n in range(count) if (n + 1) % side]
    return right + [(n, n + side) for n in range(count - side)]


def _torus(count: int, _rng: random.Random) -> Edges:
    side = _find_side(count)
    right = [(n, n - n % side + (n + 1) % side) for n in range(count)]
    return [
        (one, other) for one, other in right + [(n, (n + side) % count) for n in range(count)] if one != other
    ]


def _hypercube(count: int, _rng: random.Random) -> Edges:
    if count & (count - 1):
        raise ValueError(f"a hypercube has 2, 4, 8, 16, … peers, not {count}")
    return [
        (n, n ^ 1 << bit) for n in range(count) for bit in range(count.bit_length() - 1) if not n >> bit & 1
    ]


def _regular(count: int, rng: random.Random) -> Edges:
    """Combine two random rings and a random matching. Try again until there are no double edges."""
    if count % 2 or count <= DEGREE:
        raise ValueError(
            f"a random regular graph needs an even number of peers, at least {DEGREE + 1}, not {count}"
        )
    for _ in range(TRIES):
        edges: Edges = []
        for step in (1, 1, 2):
            order = list(range(count))
            rng.shuffle(order)
            edges += [(order[n], order[(n + 1) % count]) for n in range(0, count, step)]
        fresh = {(min(edge), max(edge)) for edge in edges}
        if len(fresh) == len(edges):
            return edges
        edges = _swap_doubles(edges, rng)
        if edges:
            return edges
    raise ValueError(f"found no random regular graph of {count} peers")


def _swap_doubles(edges: Edges, rng: random.Random) -> Edges:
    """Remove double edges by exchanging ends with random other edges. Return no edges if that fails."""
    for _ in range(TRIES):
        seen: set[tuple[int, int]] = set()
        doubles = []
        for number, edge in enumerate(edges):
            key = min(edge), max(edge)
            if key in seen or edge[0] == edge[1]:
                doubles.append(number)
            seen.add(key)
        if not doubles:
            return edges
        for number in doubles:
            other = rng.randrange(len(edges))
            (a, b), (c, d) = edges[number], edges[other]
            edges[number], edges[other] = (a, d), (c, b)
    return []


def _complete(count: int, _rng: random.Random) -> Edges:
    return [(one, other) for one in range(count) for other in range(one)]


def _hubs(count: int, _rng: random.Random) -> Edges:
    return [(hub, other) for hub in range(HUBS) for other in range(hub + 1, count)]


def _find_side(count: int) -> int:
    side = isqrt(count)
    if side * side != count:
        raise ValueError(f"a grid or torus needs 4, 9, 16, 25, … peers, not {count}")
    return side


TOPOLOGIES: dict[str, Callable[[int, random.Random], Edges]] = {
    "pair": _pair,
    "path": _path,
    "ring": _ring,
    "grid": _grid,
    "torus": _torus,
    "hypercube": _hypercube,
    "regular": _regular,
    "complete": _complete,
    "hubs": _hubs,
}
