"""Studies volunteers who come and go: how much of their time is used, and is the result exact?

They come and go as those of SETI@home did. As hardly one in a hundred of these leaves within a few minutes, a second
fleet does the same with a minute for each hour (`churn.IN_MINUTES`). One stay in eight is then shorter than a second,
and one machine in ten leaves each minute.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated, Any

from zlb.core.events import Event, HitEvent
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.sim.engine.faults import stream
from zlb.sim.scenarios.churn import IN_MINUTES, SETI, Churn
from zlb.sim.scenarios.volunteers import Fleet, Volunteers
from zlb.sim.studies.rows import Column, Say, Study

PEERS = 1_000
HOURS = 0.5
HITS = 200
"""The number of hits in the job. Each must be reported once."""
EFFICIENCY_MIN = 95.0
"""The least part of the available capacity that should be used, in %."""
PATIENCE = 3
"""A job may take at most this many times as long as it should."""


@dataclass(frozen=True, slots=True)
class ChurnRow:
    """The results of a job. `efficiency` is in % of the available capacity, `recomputed` in % of the job."""

    fleet: Annotated[str, Column("volunteers")]
    peers: Annotated[int, Column("peers")]
    hours: Annotated[float, Column("took", "{:.2f} h")]
    departures: Annotated[int, Column("departures")]
    status: Annotated[str, Column("end")]
    covered: Annotated[bool, Column("exact")]
    """Whether every integer was searched, and every hit was reported once."""
    efficiency: Annotated[float, Column("used", "{:.2f} %")]
    reference: Annotated[float, Column("at least", "{:g} %")]
    recomputed: Annotated[float, Column("recomputed", "{:.2f} %")]
    digest: str


def measure(name: str, fleet: Fleet, hours: float) -> ChurnRow:
    """Simulate a job that `fleet` should finish in that many hours."""
    size = fleet.estimate_tests(hours)
    rng = stream(fleet.seed, "hits")
    hits = sorted({rng.randrange(size) for _ in range(HITS)})
    scenario, found = Volunteers(fleet, size, hits), list[int]()

    def watch(_node: NodeId, event: Event) -> None:
        if isinstance(event, HitEvent):
            found.extend(n for n, _ in event.hits)

    scenario.watchers.append(watch)
    run = scenario.run(int(PATIENCE * hours * 3600 * SECOND))
    covered = run.done == size and sorted(found) == hits
    return ChurnRow(
        fleet=name,
        peers=fleet.peers,
        hours=run.elapsed_ns / SECOND / 3600,
        departures=run.departures,
        status=run.status,
        covered=covered,
        efficiency=100 * run.efficiency,
        reference=EFFICIENCY_MIN,
        recomputed=100 * run.recomputed / size,
        digest=run.digest,
    )


def run(
    say: Say, peers: int = PEERS, hours: float = HOURS, seed: int = 1, often: Churn = IN_MINUTES
) -> list[ChurnRow]:
    """Return rows for volunteers who stay, who come and go, who do so more often, and who also use their machines."""
    kinds: tuple[tuple[str, Churn | None, bool], ...] = (
        ("stay", None, False),
        ("SETI@home", SETI, False),
        (f"{1 / often.scale:.0f} times as often", often, False),
        ("the same, disturbed", often, True),
    )
    rows = []
    for name, churn, disturbed in kinds:
        rows.append(measure(name, Fleet(peers, seed, churn=churn, disturbed=disturbed), hours))
        say(f"{name}: {rows[-1].status}, {rows[-1].departures} departures, {rows[-1].efficiency:.2f} % used")
    return rows


def draw(rows: Sequence[ChurnRow], axes: Any) -> None:
    """Plot the unused capacity as bars, and its limit as a line."""
    names = [f"{row.fleet}\n{row.departures} departures" for row in rows]
    bars = axes.barh(names, [100 - row.efficiency for row in rows])
    axes.bar_label(bars, fmt="%.2f %%", padding=6)
    axes.axvline(100 - EFFICIENCY_MIN, color="k", label="expected maximum")
    axes.invert_yaxis()
    axes.set_xlim(0, 6)
    axes.set_xlabel("available capacity not used, %")
    axes.legend()


STUDY = Study(ChurnRow, run, draw, "zlb with timers ten times slower")
