"""Studies how well peers balance their tasks, by policy, load and number of peers.

Queues, gossip and policies are those of real peers. Tasks take 0.1 s on average and come to random peers. In rows
without a load, all tasks are given to one peer at the start, to measure how soon queues are balanced.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Any

from zlb.core.limits import SECOND
from zlb.protocols.balancing.policy_names import find_policy
from zlb.sim.scenarios.balancing import BalancingSettings, BalancingSimulation
from zlb.sim.studies.rows import Column, Say, Study, plot_lines

GRIDS = ((5, "complete", 60), (100, "regular", 10))
"""The number of peers, the topology, and the simulated time in seconds."""
LOADS = 0.5, 0.8, 0.95
POLICIES = "random", "least-loaded", "two-choices", "two-choices+stealing", "neighbour"
BURST = 20
"""The number of tasks per peer that are all given to one."""


@dataclass(frozen=True, slots=True)
class BalancerRow:
    """`load` is None if all tasks came to one peer. Times are in s, and `messages` a second and peer."""

    peers: Annotated[int, Column("peers")]
    load: Annotated[float | None, Column("load")]
    policy: Annotated[str, Column("policy")]
    response: Annotated[float, Column("response", "{:.3f} s")]
    ideal: Annotated[float, Column("ideal", "{:.3f} s")]
    variance: Annotated[float, Column("variance", "{:.4f} s²")]
    messages: Annotated[float | None, Column("messages", "{:.0f}/s")]
    moves: Annotated[float | None, Column("moves", "{:.2f}")]
    balanced: Annotated[float | None, Column("balanced", "{:.2f} s")]


def measure(peers: int, topology: str, seconds: float, load: float | None, policy: str) -> BalancerRow:
    """Simulate one policy."""
    setting = BalancingSettings(
        peers=peers,
        topology=topology,
        load=load or 0.0,
        burst=0 if load else BURST * peers,
        duration_ns=int(seconds * SECOND),
    )
    found = BalancingSimulation(setting, policy, find_policy(policy)).run()
    balanced = found.balanced_after if load is None else None
    figures = found.response, found.ideal, found.variance, found.messages, found.transfers, balanced
    return BalancerRow(peers, load, policy, *figures)


def run(
    say: Say,
    grids: Sequence[tuple[int, str, float]] = GRIDS,
    loads: Sequence[float] = LOADS,
    policies: Sequence[str] = POLICIES,
) -> list[BalancerRow]:
    """Return a row for each grid, load and policy."""
    rows = []
    for peers, topology, seconds in grids:
        for load in (*loads, None):
            rows += [measure(peers, topology, seconds, load, policy) for policy in policies]
            best = min(rows[-len(policies) :], key=lambda row: row.response)
            what = "all to one" if load is None else f"load {load:g}"
            say(f"{peers} peers, {what}: {best.policy} is best, {best.response:.3f} s")
    return rows


def draw(rows: Sequence[BalancerRow], axes: Any) -> None:
    """Plot the variance of loads over the load, for the largest grid."""
    peers = max(row.peers for row in rows)
    plot_lines([row for row in rows if row.peers == peers and row.load], axes, "policy", "load", "variance")
    axes.set(
        yscale="log",
        xlabel="load, part of the capacity",
        ylabel=f"variance of the loads of {peers} peers, s²",
    )
    axes.legend()


STUDY = Study("balancer", "How well do peers without a centre share their tasks?", BalancerRow, run, draw)
