"""Studies a rule with two thresholds for balancing (Jones, homework 11 of "Operating Systems", 1997).

A machine with a load below T_offer offers to take a process. A neighbour above T_accept gives it the largest one below
half the difference of their loads. How well does that balance loads, by the gap between the thresholds and the shape
of the network?

The unit of time is the mean life of a process, and a load of 1 is a saturated machine. Processes come at random, live
for an exponential time, and take min(Exp(0.05), 0.5) of a machine. They may move while they run. The rule is that of
the policy `neighbour`, which real peers use for waiting tasks.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from statistics import fmean
from typing import Annotated, Any

from zlb.protocols.balancing.moving_policies import use_thresholds
from zlb.protocols.balancing.policy import Queue
from zlb.sim.engine.faults import stream
from zlb.sim.scenarios.topologies import Graph, build_graph, find_diameter
from zlb.sim.studies.plots import plot_bars, remove_axes, set_log_x
from zlb.sim.studies.rows import Column, Say, Study

ALONE = "one exchange", "two machines"
"""The names of rows about two machines that get the same load."""
ONE = 10**9
"""The load of a saturated machine, in the units of the policy."""
GAPS = 0.0, 0.1, 0.2, 0.4, 0.6, 1.0
TWO = {0.0: 0.110, 0.1: 0.134, 0.2: 0.159, 0.4: 0.202, 0.6: 0.236, 1.0: 0.247}
"""The mean difference of two machines' loads for each gap, from an independent simulation."""
PATHS = {
    (1, 0.0): 0.20,
    (3, 0.0): 0.29,
    (7, 0.0): 0.52,
    (15, 0.0): 0.81,
    (31, 0.0): 0.92,
    (1, 0.2): 0.39,
    (3, 0.2): 0.64,
    (7, 0.2): 0.77,
    (15, 0.2): 0.92,
    (31, 0.2): 0.97,
}
"""The difference that is left in a path, by its diameter and the gap, from the same simulation."""
DRAWS = 200_000
LIVES = 1_500
NETWORKS = (
    ("pair", 2),
    ("path", 4),
    ("path", 8),
    ("path", 16),
    ("path", 32),
    ("alternating path", 32),
    ("two cliques", 32),
    ("ring", 32),
    ("grid", 36),
    ("hypercube", 32),
    ("regular", 32),
    ("regular", 128),
)
HOT, COLD = 14.0, 6.0
"""The number of new processes for a machine in a mean life, in each half of a network."""


@dataclass(frozen=True, slots=True)
class ThresholdRow:
    """`left` is the mean difference of two machines' loads, or for networks, that of their halves over that without
    moves.

    `saturated` is the part of the time for which a machine is saturated. `moves` are per process.
    """

    network: Annotated[str, Column("network")]
    diameter: Annotated[int, Column("diameter")]
    gap: Annotated[float, Column("gap", "{:g}")]
    left: Annotated[float, Column("left", "{:.3f}")]
    reference: Annotated[float | None, Column("reference", "{:.3f}")]
    moves: Annotated[float | None, Column("moves", "{:.3f}")]
    saturated: Annotated[float | None, Column("saturated", "{:.1%}")]
    machines: Annotated[int, Column("machines", after="network")] = 2
    cut: Annotated[int, Column("links between halves", after="diameter")] = 1


class Machines:
    """Machines in a network, and their processes. `arrivals` are the new processes for each machine in a mean life."""

    def __init__(
        self, graph: Graph, arrivals: Sequence[float], gap: float, period: float, rng: random.Random
    ) -> None:
        self.graph, self.arrivals, self.period, self._rng = graph, arrivals, period, rng
        low, high = 0.5 - gap / 2, 0.5 + gap / 2
        self.move = use_thresholds(low, max(high, low + 1e-9), ONE)
        self.processes: list[dict[int, int]] = [{} for _ in graph]
        """The size of each process, by machine."""
        self.loads = [0] * len(graph)
        self.started = self.moves = 0
        self._where: dict[int, int] = {}
        self._ends: list[tuple[float, int]] = []
        self._next = rng.expovariate(sum(arrivals))

    def run_until(self, now: float) -> None:
        """Simulate processes that begin and end."""
        rng = self._rng
        while min(self._next, self._ends[0][0] if self._ends else now) < now:
            if self._ends and self._ends[0][0] < self._next:
                _, process = heappop(self._ends)
                self._remove(process)
                continue
            machine = rng.choices(range(len(self.graph)), self.arrivals)[0]
            self.started += 1
            self._put(self.started, machine, int(min(rng.expovariate(20), 0.5) * ONE))
            heappush(self._ends, (self._next + rng.expovariate(1), self.started))
            self._next += rng.expovariate(sum(self.arrivals))

    def exchange_offers(self) -> None:
        """Let each machine below T_offer make its offer, to its busiest neighbour."""
        for taker in self._rng.sample(range(len(self.graph)), len(self.graph)):
            if not self.move.asks(Queue(self.loads[taker], (), 0)):
                continue
            giver = max(self.graph[taker], key=self.loads.__getitem__)
            names = list(self.processes[giver])
            queue = Queue(self.loads[giver], [self.processes[giver][name] for name in names], 0)
            for index in self.move.gives(queue, self.loads[taker]):
                self._put(names[index], taker, self._remove(names[index]))
                self.moves += 1

    def _put(self, process: int, machine: int, size: int) -> None:
        self.processes[machine][process] = size
        self.loads[machine] += size
        self._where[process] = machine

    def _remove(self, process: int) -> int:
        machine = self._where.pop(process)
        size = self.processes[machine].pop(process)
        self.loads[machine] -= size
        return size


def measure_once(gap: float, draws: int, seed: int = 1) -> float:
    """Return the mean difference of two random loads after one exchange, if processes are infinitely small."""
    rng, left = stream(seed, f"once/{gap}"), 0.0
    for _ in range(draws):
        low, high = sorted((rng.random(), rng.random()))
        left += 0.0 if low < 0.5 - gap / 2 and high > 0.5 + gap / 2 else high - low
    return left / draws


def measure_two(gap: float, lives: float, seed: int = 1) -> ThresholdRow:
    """Simulate two machines with the same load, which make offers every twentieth of a mean life."""
    machines = Machines([[1], [0]], [10.0, 10.0], gap, 0.05, stream(seed, f"two/{gap}"))
    differences, saturated = [], 0
    for step in range(int(lives / machines.period)):
        machines.run_until(step * machines.period)
        before = abs(machines.loads[0] - machines.loads[1])
        machines.exchange_offers()
        differences.append((before + abs(machines.loads[0] - machines.loads[1])) / 2 / ONE)
        saturated += max(machines.loads) > ONE
    moves = machines.moves / machines.started
    return ThresholdRow(
        ALONE[1], 1, gap, fmean(differences), TWO.get(gap), moves, saturated / len(differences)
    )


def measure_network(name: str, count: int, gap: float, lives: float, seed: int = 1) -> ThresholdRow:
    """Simulate a network of which one half gets most of the load. Offers come every tenth of a mean life."""
    graph = build_network(name, count, stream(seed, "graph"))
    half = count // 2
    arrivals = [HOT] * half + [COLD] * (count - half)
    machines = Machines(graph, arrivals, gap, 0.1, stream(seed, f"{name}/{count}/{gap}"))
    size = 0.05 * (1 - 2.718281828459045**-10)
    differences, saturated = [], 0.0
    for step in range(int(lives / machines.period)):
        machines.run_until(step * machines.period)
        machines.exchange_offers()
        if step * machines.period > 5:
            loads = machines.loads
            differences.append((fmean(loads[:half]) - fmean(loads[half:])) / ONE)
            saturated += sum(load > ONE for load in loads) / count
    left = fmean(differences) / ((HOT - COLD) * size)
    moves = machines.moves / machines.started
    diameter = find_diameter(graph)
    assert diameter is not None
    cut = sum(other >= half for one in range(half) for other in graph[one])
    reference = PATHS.get((diameter, gap)) if name in ("pair", "path") else None
    return ThresholdRow(name, diameter, gap, left, reference, moves, saturated / len(differences), count, cut)


def build_network(name: str, count: int, rng: random.Random) -> Graph:
    """Return a graph whose first half is loaded. Two special ones tell the diameter from the cut."""
    half = count // 2
    if name == "two cliques":
        graph = [
            [other for other in range(count) if other != one and other // half == one // half]
            for one in range(count)
        ]
        graph[0].append(half)
        graph[half].insert(0, 0)
        return graph
    if name == "alternating path":
        order = [step // 2 + step % 2 * half for step in range(count)]
        path = build_graph("path", count, rng)
        return [sorted(order[step] for step in path[order.index(one)]) for one in range(count)]
    return build_graph(name, count, rng)


def run(
    say: Say,
    gaps: Sequence[float] = GAPS,
    networks: Sequence[tuple[str, int]] = NETWORKS,
    draws: int = DRAWS,
    lives: float = LIVES,
) -> list[ThresholdRow]:
    """Return a row for each gap between the thresholds, and for each network."""
    rows = []
    for gap in gaps:
        formula = 1 / 3 - (1 - gap) ** 2 * (1 + gap) / 4
        rows.append(ThresholdRow(ALONE[0], 1, gap, measure_once(gap, draws), formula, None, None))
    for gap in gaps:
        rows.append(measure_two(gap, lives))
        say(f"two machines, gap {gap:g}: {rows[-1].left:.3f} apart, {rows[-1].moves:.3f} moves per process")
    for name, count in networks:
        rows += [measure_network(name, count, gap, lives / 5) for gap in (0.0, 0.2)]
        say(
            f"{name} of {count}: {100 * rows[-2].left:.0f} % left, {100 * rows[-1].left:.0f} % with a gap of 0.2"
        )
    return rows


def draw(rows: Sequence[ThresholdRow], axes: Any) -> None:
    """Plot the imbalance over the diameter of a path, over the gap for two machines, and for each network."""
    panels = remove_axes(axes).subplot_mosaic([["paths", "networks"], ["two", "networks"]])
    _draw_paths([row for row in rows if row.network in ("pair", "path")], panels["paths"])
    _draw_two([row for row in rows if row.network == ALONE[1]], panels["two"])
    _draw_networks([row for row in rows if row.network not in ALONE], panels["networks"])


def _draw_paths(rows: Sequence[ThresholdRow], axes: Any) -> None:
    for gap in dict.fromkeys(row.gap for row in rows):
        diameters = [row.diameter for row in rows if row.gap == gap]
        axes.plot(diameters, [100 * row.left for row in rows if row.gap == gap], "o-", label=f"gap {gap:g}")
    set_log_x(axes, [row.diameter for row in rows], "diameter of a path of machines")
    axes.set(ylabel="imbalance left, %", ylim=(0, 100))
    axes.legend()


def _draw_two(rows: Sequence[ThresholdRow], axes: Any) -> None:
    gaps = [row.gap for row in rows]
    axes.plot(gaps, [row.left for row in rows], "C2o-", label="load difference")
    axes.plot(gaps, [row.moves for row in rows], "C3s-", label="moves per task")
    axes.set(xlabel="gap, T_accept - T_offer", ylabel="mean for two machines")
    axes.legend()


def _draw_networks(rows: Sequence[ThresholdRow], axes: Any) -> None:
    rows = sorted(rows, key=lambda row: row.cut / row.machines)
    names = [
        f"{row.network} of {row.machines}\ncut {row.cut}, diameter {row.diameter}"
        for row in rows
        if not row.gap
    ]
    series = {f"gap {gap:g}": [100 * row.left for row in rows if row.gap == gap] for gap in (0.0, 0.2)}
    plot_bars(axes, names, series, "imbalance left between halves, %", "{:.0f}")
    axes.set_xticks(range(0, 101, 25))


STUDY = Study(ThresholdRow, run, draw, "a model with zlb's rule")
