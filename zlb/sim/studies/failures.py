"""Studies the failure detector: how soon is a dead peer noticed, and how often is a living one taken for dead?

Some peers are suspended again and again, like a laptop with a closed lid. When such a peer wakes up, all others seem to
have been silent. With Lifeguard (Dadgar et al. 2018) it first suspects itself.
"""

import random
from collections.abc import Sequence
from dataclasses import dataclass
from math import exp
from statistics import fmean
from typing import Annotated, Any

from zlb.core.config import NeighboursConfig
from zlb.core.limits import SECOND
from zlb.core.timers import NEVER
from zlb.sim.engine.faults import stream
from zlb.sim.scenarios.membership import PERIOD_NS, MembershipSimulation
from zlb.sim.studies.plots import plot_bars, split_axes
from zlb.sim.studies.rows import Column, Say, Study

PEERS = 20
STOPPED = 1
"""The number of peers that are suspended, in turn: 5 %."""
STOPS = 10
DEATHS = 12
STOPPED_S = 5, 15
"""The shortest and the longest time for which a peer is suspended: longer than the timeout of the failure detector."""
JOINED_S, RECOVERED_S = 10, 15
PROBES = 20_000


@dataclass(frozen=True, slots=True)
class FailureRow:
    """`noticed` is the time from a death until a neighbour notices, in s; `reference` is the calculated one.

    `accused` is the number of living neighbours that a peer takes for dead each time it was suspended, and
    `accusers` the number of neighbours that take it for dead meanwhile, which no timeout can avoid.
    """

    detector: Annotated[str, Column("detector")]
    noticed: Annotated[float, Column("noticed after", "{:.2f} s")]
    reference: Annotated[float, Column("calculated", "{:.2f} s")]
    accused: Annotated[float | None, Column("living ones accused", "{:.2f}")]
    accusers: Annotated[float | None, Column("its accusers", "{:.2f}")]


def count_accusations(
    pause_ns: int, peers: int = PEERS, stops: int = STOPS, seed: int = 1
) -> tuple[float, float]:
    """Suspend peers in turn. Return the mean number of neighbours that each accuses, and that accuse it."""
    grid = MembershipSimulation(
        [[], *([0] for _ in range(peers - 1))], seed=seed, neighbours=NeighboursConfig(pause_ns=pause_ns)
    )
    rng = stream(seed, "stops")
    grid.run(JOINED_S)
    accused = accusers = 0
    for number in range(stops):
        name, seconds = grid.names[-1 - number % STOPPED], rng.uniform(*STOPPED_S)
        before, known = grid.accusers[name], len(grid.accusations)
        grid.world.machines[name].paused_until = grid.world.now + int(seconds * SECOND)
        grid.separate([name])
        grid.run(seconds)
        grid.separate(())
        grid.run(RECOVERED_S)
        accused += grid.accusers[name] - before
        accusers += sum(node == name for _, node in grid.accusations[known:])
    return accused / stops, accusers / stops


def measure_detection(pause_ns: int, peers: int = PEERS, deaths: int = DEATHS, seed: int = 1) -> float:
    """Kill peers one after the other. Return the mean time until a neighbour notices, in seconds."""
    grid = MembershipSimulation(
        [[], *([0] for _ in range(peers - 1))], seed=seed, neighbours=NeighboursConfig(pause_ns=pause_ns)
    )
    rng = stream(seed, "deaths")
    grid.run(JOINED_S)
    waits = []
    for name in grid.names[1 : 1 + deaths]:
        grid.run(rng.random())
        machine = grid.world.machines[name]
        machine.returns = False
        grid.world.crash(machine)
        died_at, known = grid.world.now, len(grid.accusations)
        grid.run(NeighboursConfig().silence_ns / SECOND + 1)
        waits += [(at - died_at) / SECOND for at, accused in grid.accusations[known:] if accused == name]
    return fmean(waits)


def measure_probes(peers: int = PEERS, tries: int = PROBES, seed: int = 1) -> float:
    """Return the mean time until a dead member is probed if each probes a random one once a second, as with SWIM."""
    rng = stream(seed, "probes")
    return fmean(_wait_for_probe(peers, rng) for _ in range(tries))


def _wait_for_probe(peers: int, rng: random.Random) -> int:
    periods = 1
    while all(rng.randrange(peers - 1) for _ in range(peers - 1)):
        periods += 1
    return periods


def run(say: Say, peers: int = PEERS, stops: int = STOPS, deaths: int = DEATHS) -> list[FailureRow]:
    """Return a row for zlb's detector, one for the same without Lifeguard's doubt, and one for SWIM's probes."""
    config = NeighboursConfig()
    reference = (config.silence_ns - PERIOD_NS / 2) / SECOND
    rows = []
    for detector, pause_ns in (("timeout, pause detection", config.pause_ns), ("timeout alone", NEVER)):
        noticed = measure_detection(pause_ns, peers, deaths)
        rows.append(FailureRow(detector, noticed, reference, *count_accusations(pause_ns, peers, stops)))
        say(
            f"{detector}: deaths noticed after {noticed:.2f} s, {rows[-1].accused:.2f} accused per suspension"
        )
    probes = measure_probes(peers, PROBES // 10)
    return [*rows, FailureRow("SWIM, first probe", probes, 1 / (1 - exp(-1)), None, None)]


def draw(rows: Sequence[FailureRow], axes: Any) -> None:
    """Plot the detection times, and the false positives in both directions."""
    times, errors = split_axes(axes, 1, 1)
    series = {"simulated": [row.noticed for row in rows], "calculated": [row.reference for row in rows]}
    plot_bars(times, [row.detector.replace(", ", ",\n") for row in rows], series, "time to detect a death, s")
    shown = [row for row in rows if row.accused is not None]
    series = {
        "by the suspended peer": [row.accused or 0 for row in shown],
        "against it": [row.accusers or 0 for row in shown],
    }
    plot_bars(
        errors, [row.detector.replace(", ", ",\n") for row in shown], series, "false positives per suspension"
    )


STUDY = Study(FailureRow, run, draw, "zlb; SWIM is a model")
