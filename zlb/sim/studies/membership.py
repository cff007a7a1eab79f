"""Studies how soon peers form one grid, at the start and after a partition or many deaths.

Each peer knows the endpoint of the first. They form one grid when every peer can reach every other over links.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Annotated, Any

from zlb.core.limits import SECOND
from zlb.sim.scenarios.membership import MembershipSimulation
from zlb.sim.studies.rows import Column, Say, Study, plot_lines

PEERS = 16, 30, 100
STEP_S = 0.1
PATIENCE_S = 60
CUT_S = 20
SETTLED_S = 5


@dataclass(frozen=True, slots=True)
class MembershipRow:
    """`after` is the time until all running peers form one grid, in s. `links` is then the mean number per peer."""

    event: Annotated[str, Column("event")]
    peers: Annotated[int, Column("peers")]
    after: Annotated[float, Column("one grid after", "{:.1f} s")]
    links: Annotated[float, Column("links", "{:.1f}")]
    most: Annotated[int, Column("most links", "{}")]
    messages: Annotated[float, Column("messages", "{:.0f}/s")]
    """The number of messages a second and peer, until then."""


def join(grid: MembershipSimulation) -> int:
    """Do nothing: all peers start at the same time. Return how many are running."""
    return len(grid.names)


def cut(grid: MembershipSimulation) -> int:
    """Separate half of the peers from the others for a while. Return how many are running."""
    grid.run(SETTLED_S)
    grid.separate(grid.names[::2])
    grid.run(CUT_S)
    grid.separate(())
    return len(grid.names)


def kill_half(grid: MembershipSimulation) -> int:
    """Kill half of the peers, with the one that all knew. Return how many are running."""
    grid.run(SETTLED_S)
    for name in grid.names[::2]:
        machine = grid.world.machines[name]
        machine.returns = False
        grid.world.crash(machine)
    return len(grid.names) - len(grid.names[::2])


EVENTS: dict[str, Callable[[MembershipSimulation], int]] = {
    "all join at once": join,
    "half was cut off for 20 s": cut,
    "half dies at once": kill_half,
}


def measure(event: str, peers: int) -> MembershipRow:
    """Simulate an event, and measure how long it takes until all running peers form one grid."""
    grid = MembershipSimulation([[], *([0] for _ in range(peers - 1))])
    living = EVENTS[event](grid)
    began, sent = grid.world.now, grid.world.network.sent
    while True:
        grid.run(STEP_S)
        after = (grid.world.now - began) / SECOND
        if len(grid.find_parts()[0]) == living:
            break
        assert after < PATIENCE_S, f"{peers} peers are no grid after {after:.0f} s"
    links = [count for count in grid.count_links() if count]
    messages = (grid.world.network.sent - sent) / after / peers
    return MembershipRow(event, peers, after, fmean(links), max(links[1:]), messages)


def run(say: Say, peers: Sequence[int] = PEERS, events: Sequence[str] = tuple(EVENTS)) -> list[MembershipRow]:
    """Return a row for each event and number of peers."""
    rows = []
    for event in events:
        for count in peers:
            rows.append(measure(event, count))
            say(f"{event}, {count} peers: one grid after {rows[-1].after:.1f} s")
    return rows


def draw(rows: Sequence[MembershipRow], axes: Any) -> None:
    """Plot the time over the number of peers."""
    plot_lines(rows, axes, "event", "peers", "after")
    axes.set(xscale="log", xlabel="peers", ylabel="seconds until they are one grid")
    axes.legend()


STUDY = Study(
    "membership",
    "How soon are peers one grid, and how soon again after a disaster?",
    MembershipRow,
    run,
    draw,
)
