"""Studies how soon peers form a robust overlay, at the start and after a partition or many deaths.

Being connected says little: a star or a chain is connected from the start, and falls apart with one death. So the
overlay counts as formed when it is connected and every running peer has `LINKS_MIN` running neighbours. The baseline is
the same event without discovery, where peers keep only their configured links.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

from zlb.core.config import PeerConfig
from zlb.core.limits import MS, SECOND
from zlb.sim.scenarios.membership import MembershipSimulation
from zlb.sim.scenarios.topologies import Graph, find_diameter
from zlb.sim.studies.plots import plot_bars
from zlb.sim.studies.rows import Column, Say, Study

PEERS = 16, 30, 100
LINKS_MIN = 7
"""About half of the links that a peer aims for."""
LATENCY_NS = 25 * MS
STEP_S = 0.025
PATIENCE_S = 60
CUT_S = 20
SETTLED_S = 20
CHAIN = "all join in a chain"
"""Each peer knows only its predecessor. In the other events, all know only the first peer."""


@dataclass(frozen=True, slots=True)
class MembershipRow:
    """`after` is the time until the overlay has formed, in s, and `diameter` is its diameter then."""

    event: Annotated[str, Column("event")]
    peers: Annotated[int, Column("peers")]
    after: Annotated[float, Column("formed after", "{:.2f} s")]
    diameter: Annotated[int, Column("diameter")]
    fixed_diameter: Annotated[int | None, Column("with fixed links")]
    """The diameter without discovery; None if that grid has fallen apart."""
    messages: Annotated[float, Column("messages", "{:.0f}/s")]
    """The number of messages a second and peer, until then."""


def join(_grid: MembershipSimulation) -> None:
    """Do nothing: all peers start at the same time."""


def cut(grid: MembershipSimulation) -> None:
    """Separate half of the peers from the others for a while."""
    grid.run(SETTLED_S)
    grid.separate(grid.names[::2])
    grid.run(CUT_S)
    grid.separate(())


def kill_most(grid: MembershipSimulation) -> None:
    """Kill three quarters of the peers, with the one that all knew."""
    grid.run(SETTLED_S)
    for number, name in enumerate(grid.names):
        if number % 4 != 1:
            grid.world.machines[name].returns = False
            grid.world.crash(grid.world.machines[name])


EVENTS: dict[str, Callable[[MembershipSimulation], None]] = {
    "all join at one peer": join,
    CHAIN: join,
    "a partition ends": cut,
    "three quarters die": kill_most,
}


def simulate(event: str, peers: int, links: int) -> MembershipSimulation:
    """Return a grid just after `event`, whose peers aim for `links` links."""
    grid = MembershipSimulation(
        [[], *([before if event == CHAIN else 0] for before in range(peers - 1))], links
    )
    grid.world.network.get_latency_ns = lambda _src, _to: LATENCY_NS
    EVENTS[event](grid)
    return grid


def read_overlay(grid: MembershipSimulation) -> Graph:
    """Return the links among the running peers."""
    running = [name for name in grid.names if grid.world.machines[name].node is not None]
    numbers = {name: number for number, name in enumerate(running)}
    return [[numbers[other] for other in grid.links_of(name) if other in numbers] for name in running]


def measure(event: str, peers: int) -> MembershipRow:
    """Simulate an event, and measure how long the overlay takes to form."""
    grid = simulate(event, peers, PeerConfig().links)
    began, sent, diameter = grid.world.now, grid.world.network.sent, None
    while diameter is None:
        grid.run(STEP_S)
        after = (grid.world.now - began) / SECOND
        assert after < PATIENCE_S, f"{peers} peers have formed no overlay after {after:.0f} s"
        overlay = read_overlay(grid)
        if min(map(len, overlay)) >= min(LINKS_MIN, len(overlay) - 1):
            diameter = find_diameter(overlay)
    fixed = simulate(event, peers, 0)
    fixed.run(SETTLED_S)
    messages = (grid.world.network.sent - sent) / after / peers
    return MembershipRow(event, peers, after, diameter, find_diameter(read_overlay(fixed)), messages)


def run(say: Say, peers: Sequence[int] = PEERS, events: Sequence[str] = tuple(EVENTS)) -> list[MembershipRow]:
    """Return a row for each event and number of peers."""
    rows = []
    for event in events:
        for count in peers:
            rows.append(measure(event, count))
            say(f"{event}, {count} peers: formed after {rows[-1].after:.2f} s")
    return rows


def draw(rows: Sequence[MembershipRow], axes: Any) -> None:
    """Plot the time for each event, with a bar for each number of peers."""
    events = list(dict.fromkeys(row.event for row in rows))
    series: dict[str, list[float]] = {}
    for row in rows:
        series.setdefault(f"{row.peers} peers", []).append(row.after)
    plot_bars(axes, events, series, "seconds until the overlay has formed", "{:.1f}")
    axes.legend(loc="upper right")


STUDY = Study(MembershipRow, run, draw, "zlb")
