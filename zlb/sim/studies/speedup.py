"""Studies how the throughput of a search grows with the number of peers.

The grid is one that users build: peers join by invitation from behind NAT, timers are those of production, and messages
cost the hubs CPU time. All peers are equally fast. The job grows with the grid, so that its ideal duration is constant.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Any

from zlb.core.limits import SECOND
from zlb.sim.scenarios.volunteers import Fleet, Topology, Volunteers
from zlb.sim.studies.plots import plot_bars, set_log_x, set_log_y, split_axes
from zlb.sim.studies.rows import Column, Say, Study

PEERS = 1, 10, 100, 1_000
PEERS_PER_HUB = 250
RATE = 2.5e6
"""The integers that one peer searches in a second."""
HOURS = 0.02
"""The ideal duration of each job."""
PATIENCE = 3
"""A job may take at most this many times as long as it should."""


@dataclass(frozen=True, slots=True)
class SpeedupRow:
    """The results of a job. `efficiency` is in % of the peers' capacity, and `hub_cores` is of the busiest hub."""

    peers: Annotated[int, Column("peers")]
    hubs: Annotated[int, Column("hubs")]
    status: Annotated[str, Column("end")]
    seconds: Annotated[float, Column("took", "{:.1f} s")]
    million_per_s: Annotated[float, Column("throughput", "{:,.1f} M/s")]
    efficiency: Annotated[float, Column("used", "{:.1f} %")]
    hub_cores: Annotated[float | None, Column("hub CPU", "{:.2f} cores")]


def measure(peers: int, hours: float = HOURS) -> SpeedupRow:
    """Simulate a job that so many peers should finish in that many hours."""
    hubs = math.ceil(peers / PEERS_PER_HUB)
    fleet = Fleet(peers, rate=RATE, sigma=0, topology=Topology.INVITATION, reachable=hubs)
    scenario = Volunteers(fleet, fleet.estimate_tests(hours))
    job = scenario.run(int(PATIENCE * hours * 3600 * SECOND))
    seconds = job.elapsed_ns / SECOND
    return SpeedupRow(
        peers=peers,
        hubs=hubs,
        status=job.status,
        seconds=seconds,
        million_per_s=job.done / seconds / 1e6,
        efficiency=100 * job.efficiency,
        hub_cores=job.hub_cores,
    )


def run(say: Say, peers: Sequence[int] = PEERS, hours: float = HOURS) -> list[SpeedupRow]:
    """Return a row for each number of peers."""
    rows = []
    for count in peers:
        rows.append(measure(count, hours))
        say(f"a grid of {count}: {rows[-1].million_per_s:,.1f} million integers a second")
    return rows


def draw(rows: Sequence[SpeedupRow], axes: Any) -> None:
    """Plot the throughput over the number of peers, and the efficiency, which logarithmic axes would hide."""
    throughput, efficiency = split_axes(axes, 3, 2)
    peers = [row.peers for row in rows]
    throughput.plot(peers, [row.million_per_s for row in rows], "o-", label="simulated")
    throughput.plot(peers, [count * RATE / 1e6 for count in peers], "k:", label="ideal")
    set_log_x(throughput, peers, "peers")
    set_log_y(throughput, "throughput, million integers per second")
    throughput.legend()
    names = [f"{count:,}" for count in peers]
    plot_bars(efficiency, names, {"": [row.efficiency for row in rows]}, "capacity used, %", "{:.1f}")
    efficiency.set(ylabel="peers", xticks=range(0, 101, 25))


STUDY = Study(SpeedupRow, run, draw, "zlb")
