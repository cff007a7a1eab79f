"""Studies the load of every peer over time, after one peer of a half-loaded grid is given a burst of tasks."""

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean, pstdev
from typing import Annotated, Any

from zlb.core.limits import SECOND
from zlb.protocols.balancing.policy_names import find_policy
from zlb.sim.scenarios.balancing import SAMPLES, BalancingSettings, BalancingSimulation
from zlb.sim.studies.plots import HeatMap, plot_heat_maps, remove_axes
from zlb.sim.studies.rows import Column, Say, Study

SECONDS = 10
SETTING = BalancingSettings(peers=20, topology="regular", load=0.5, burst=400, duration_ns=SECONDS * SECOND)
POLICIES = "random", "two-choices", "two-choices+stealing"
SAMPLES_PER_ROW = 3
"""One of this many samples is kept, which gives a row for every quarter of a second."""


@dataclass(frozen=True, slots=True)
class BurstRow:
    """The loads at one time. A peer's load is the work that it holds, in seconds."""

    policy: Annotated[str, Column("policy")]
    at_s: Annotated[float, Column("time", "{:.2f} s")]
    mean: Annotated[float, Column("mean load", "{:.2f} s")]
    highest: Annotated[float, Column("highest load", "{:.2f} s")]
    deviation: Annotated[float, Column("standard deviation", "{:.2f} s")]
    loads: str
    """The load of each peer, separated by spaces."""


def measure(policy: str) -> list[BurstRow]:
    """Simulate one policy, and return its rows in the order of time."""
    result = BalancingSimulation(SETTING, policy, find_policy(policy)).run()
    return [
        BurstRow(
            policy=policy,
            at_s=SECONDS * step / SAMPLES,
            mean=fmean(loads),
            highest=max(loads),
            deviation=pstdev(loads),
            loads=" ".join(f"{load:.2f}" for load in loads),
        )
        for step, loads in enumerate(result.loads, 1)
        if step % SAMPLES_PER_ROW == 0
    ]


def run(say: Say, policies: Sequence[str] = POLICIES) -> list[BurstRow]:
    """Return a row for each policy and time."""
    rows = []
    for policy in policies:
        rows += measure(policy)
        say(f"{policy}: the highest load after {SECONDS} s is {rows[-1].highest:.2f} s")
    return rows


def draw(rows: Sequence[BurstRow], axes: Any) -> None:
    """Plot a heat map for each policy."""
    runs: dict[str, list[list[float]]] = {}
    for row in rows:
        runs.setdefault(row.policy, []).append([float(load) for load in row.loads.split()])
    plot_heat_maps(remove_axes(axes), [HeatMap(policy, loads, SECONDS) for policy, loads in runs.items()])


STUDY = Study(BurstRow, run, draw, "zlb")
