"""Studies how soon machines that cheat are detected. Half of all machines are honest, and must never be accused.

Each lease has k planted samples. A machine that skips the fraction f of its work in a share s of all cells misses each
sample with probability f s. So a lease reveals it with probability 1 - (1 - f s)^k. The study compares both with the
simulation: the share of missing samples, and the number of leases until the accusation. The latter may be smaller than
calculated, as there are other checks: the number of samples, and blocks that other machines search again.

Smaller jobs repeat this with every method and all volunteers behind one hub. Samples are then planted in the hub's
leases, which several volunteers share, so the formula for leases does not apply.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from math import sqrt
from typing import Annotated, Any

from zlb.core.config import Method
from zlb.core.events import Event, HitEvent, WorkerAccused
from zlb.core.ids import LeaseId, NodeId
from zlb.core.limits import PATTERNS_MAX, SECOND
from zlb.core.message import Message
from zlb.protocols.search.coordinator.ledger import Lease
from zlb.protocols.search.verification.authors import split_by_author
from zlb.sim.engine.faults import stream
from zlb.sim.engine.world import SimulatedMachine, WorldObserver
from zlb.sim.scenarios.cheaters import SimulatedCheat
from zlb.sim.scenarios.volunteers import SUBMITTER, Fleet, Topology, Volunteers
from zlb.sim.studies.plots import label_log_bars, mark_bars
from zlb.sim.studies.rows import Column, Say, Study
from zlb.wire.messages import LeaseReport, TaskReport

PEERS = 40
"""The number of machines. Every second one cheats."""
MINUTES = 0.5
SEEDS = (1, 2, 3)
"""The seeds of the jobs of each row."""
HUB_PEERS, HUB_MINUTES = 10, 0.15
RATE = 10_000.0
CELL = 160
"""The size of a cell: far less than the smallest lease, so that every lease has skipped work."""
HITS = 400
SKIPS = SimulatedCheat(cell=CELL, skips=1.0, idles=True)
LIES: dict[str, SimulatedCheat] = {
    "skips all": SKIPS,
    "skips half": replace(SKIPS, skips=0.5),
    "skips a fifth": replace(SKIPS, skips=0.2),
    "skips a tenth": replace(SKIPS, skips=0.1),
    "skips half of a fifth": replace(SKIPS, skips=0.5, rate=0.2),
    "skips a tenth of a fifth": replace(SKIPS, skips=0.1, rate=0.2),
    "skips half, all alike": replace(SKIPS, skips=0.5, group="gang"),
    "invents samples": SimulatedCheat(cell=CELL, forges_samples=1.0),
    "invents hits": SimulatedCheat(cell=1 << 14, forges_hits=1.0),
    "withholds hits": SimulatedCheat(cell=CELL, withholds=1.0),
    "boasts": SimulatedCheat(boasts=4.0),
}
METHODS = (Method.SHARES, Method.SPOT)
BLOCK_SAMPLES = 16 * sqrt(2)
"""The greatest expected number of samples in a block that is searched again: 16 (`samples.DENSE_SAMPLES` over
`spot_checks.BLOCKS`), times up to the root of 2, as patterns match one integer in a power of two."""


@dataclass(frozen=True, slots=True)
class CheatRow:
    """The results for one way to cheat, and one method of verification."""

    lie: Annotated[str, Column("who")]
    method: Annotated[str, Column("by")]
    cheats: Annotated[int, Column("of", after="accused")]
    accused: Annotated[int, Column("accused")]
    leases: Annotated[float, Column("leases", "{:.2f}")]
    """The mean number of leases that a cheat has reported about by its accusation, or by the end."""
    soonest: float | None
    longest: Annotated[float | None, Column("formula", "{:.2f}")]
    """The calculated number of leases: if a block of each lease were searched again at once, and by planted samples
    alone. None if planted samples do not reveal this way to cheat."""
    due: int
    """The number of planted samples in the work that cheats have reported."""
    missing: Annotated[float, Column("missing", "{:.3f}")]
    """The share of these samples that was missing, which led to accusations."""
    formula: Annotated[float | None, Column("f s", "{:.2f}")]
    """The calculated value of `missing`: f s."""
    escaped: Annotated[float, Column("escaped", "{:.2f} %")]
    """The part of the job that was skipped without being detected, in %."""
    honest_accused: Annotated[int, Column("honest")]
    missed: Annotated[int, Column("hits lost")]
    """The number of hits that were not reported."""
    behind_hub: Annotated[bool, Column("hub", after="method")] = False


@dataclass(slots=True)
class _Tally:
    """The sums over all jobs of a row."""

    cheats: int = 0
    accused: int = 0
    leases: int = 0
    due: int = 0
    missing: int = 0
    skipped: int = 0
    size: int = 0
    honest_accused: int = 0
    missed: int = 0


@dataclass(slots=True)
class _PeerRecord:
    """The leases that a peer has reported about, and their planted samples. Leases with the same samples count once."""

    leases: set[object] = field(default_factory=set)
    due: int = 0
    missing: bool = False
    """Whether a sample was missing in the last report."""


class _Counter(WorldObserver):
    """An observer that counts the leases and samples in reports of peers that are not accused yet.

    Leases that repeat others' work do not count, as they have no planted samples.
    """

    def __init__(self, scenario: Volunteers) -> None:
        self._scenario = scenario
        self.of: dict[NodeId, _PeerRecord] = {}

    def on_message(self, machine: SimulatedMachine, src: NodeId, message: Message) -> None:
        """See `WorldObserver`."""
        if not isinstance(message, TaskReport) or machine.name != SUBMITTER:
            return
        ledger = self._scenario.submitter.coordinator.ledger
        accused = set(self._scenario.accused)
        for part in message.parts:
            lease = ledger.find(LeaseId(part.lease))
            if lease is None or lease.recheck:
                continue
            for author, own in split_by_author(src, part).items():
                if author in accused or not own.done:
                    continue
                record = self.of.setdefault(author, _PeerRecord())
                record.leases.add(lease.sample_request.planted or lease.id)
                due, record.missing = _count_due(lease, own)
                record.due += due
                if record.missing:  # it is accused now, and the rest is ignored
                    accused.add(author)


def _count_due(lease: Lease, part: LeaseReport) -> tuple[int, bool]:
    """Return the number of planted samples in newly reported work, up to the first missing one, and if there is one."""
    due = 0
    new = [piece for done in part.done for piece in lease.unreported.overlap(*done.span)]
    for index, n in lease.sample_request.planted:
        if any(start <= n < stop for start, stop in new):
            due += 1
            if n not in part.samples[index]:
                return due, True
    return due, False


def count_planted(method: Method) -> int:
    """Return the number of planted samples in a lease."""
    return PATTERNS_MAX - (2 if method is Method.SPOT else 1)


def leases(cheat: SimulatedCheat, samples: float) -> float | None:
    """Return how many leases with `samples` samples reveal a cheat, on average; None if it skips nothing."""
    return 1 / (1 - (1 - cheat.skips * cheat.rate) ** samples) if cheat.skips else None


def _run_job(tally: _Tally, cheat: SimulatedCheat, fleet: Fleet, minutes: float) -> None:
    """Simulate a job on a fleet of which every second machine cheats, and add its results to `tally`."""
    size = fleet.estimate_tests(minutes / 60)
    rng = stream(fleet.seed, "hits")
    hits = sorted({rng.randrange(size) for _ in range(HITS)})
    scenario = Volunteers(fleet, size, hits, cheats=dict.fromkeys(range(1, fleet.peers, 2), cheat))
    counter = scenario.world.observer = _Counter(scenario)
    by_sample: dict[NodeId, bool] = {}
    found: list[int] = []

    def watch(_node: NodeId, event: Event) -> None:
        if isinstance(event, WorkerAccused):
            by_sample[event.node] = event.node in counter.of and counter.of[event.node].missing
        elif isinstance(event, HitEvent):
            found.extend(n for n, _ in event.hits)

    scenario.watchers.append(watch)
    scenario.run(int(20 * minutes * 60 * SECOND))
    liars = fleet.names[1::2]
    records = [counter.of.get(name, _PeerRecord()) for name in liars]
    caught = sum(name in by_sample for name in liars)
    tally.cheats += len(liars)
    tally.accused += caught
    tally.leases += sum(max(1, len(record.leases)) for record in records)
    tally.due += sum(record.due for record in records)
    tally.missing += sum(by_sample.get(name, False) for name in liars)
    tally.skipped += max(
        0,
        sum(
            scenario.count_reported(name) - scenario.count_hashed(name)
            for name in liars
            if name not in by_sample
        ),
    )
    tally.size += size
    tally.honest_accused += len(by_sample) - caught
    tally.missed += len(hits) - len({*hits} & {*found})


def measure(
    lie: str,
    cheat: SimulatedCheat,
    method: Method,
    peers: int,
    minutes: float,
    seeds: Sequence[int],
    behind_hub: bool = False,
) -> CheatRow:
    """Simulate a job for each seed, on `peers` machines of which every second cheats."""
    tally = _Tally()
    topology = Topology.INVITATION if behind_hub else Topology.DIRECT
    for seed in seeds:
        _run_job(
            tally, cheat, Fleet(peers, seed, rate=RATE, sigma=0.3, verify=method, topology=topology), minutes
        )
    blocks = BLOCK_SAMPLES if method is Method.SPOT else 0
    row = CheatRow(
        lie=lie,
        method=str(method),
        cheats=tally.cheats,
        accused=tally.accused,
        leases=tally.leases / tally.cheats,
        soonest=leases(cheat, count_planted(method) + blocks),
        longest=leases(cheat, count_planted(method)),
        due=tally.due,
        missing=tally.missing / max(tally.due, 1),
        formula=cheat.skips * cheat.rate if cheat.skips else None,
        escaped=100 * tally.skipped / tally.size,
        honest_accused=tally.honest_accused,
        missed=tally.missed,
    )
    if behind_hub:
        return replace(row, behind_hub=True, soonest=None, longest=None)
    return row


def run(
    say: Say,
    lies: Sequence[str] = tuple(LIES),
    methods: Sequence[Method] = METHODS,
    peers: int = PEERS,
    minutes: float = MINUTES,
    seeds: Sequence[int] = SEEDS,
    behind_hub: bool = False,
) -> list[CheatRow]:
    """Return a row for each way to cheat and method."""
    rows = []
    for lie in lies:
        for method in methods:
            rows.append(measure(lie, LIES[lie], method, peers, minutes, seeds, behind_hub))
            row = rows[-1]
            say(f"{lie}, {method}: {row.accused} of {row.cheats} accused, {row.leases:.2f} leases each")
    return rows


def run_both_layouts(say: Say) -> list[CheatRow]:
    """Return the rows of machines that reach the coordinator, and then of those behind a hub."""
    return run(say) + run(say, tuple(LIES), tuple(Method), HUB_PEERS, HUB_MINUTES, SEEDS[:1], behind_hub=True)


def draw(rows: Sequence[CheatRow], axes: Any) -> None:
    """Plot the leases until cheats were accused, in grey if not all were, and the calculated ones as marks."""
    rows = [row for row in rows if not row.behind_hub]
    names = [f"{row.lie}, {row.method}: {row.accused} of {row.cheats} caught" for row in rows]
    colors = ["C0" if row.accused == row.cheats else "lightgrey" for row in rows]
    axes.barh(names, [row.leases for row in rows], color=colors)
    mark_bars(
        axes, names, [row.longest for row in rows], "k|", ms=12, label="formula for planted samples alone"
    )
    label_log_bars(axes, 0.5, "leases until a cheat is caught or the job ends (grey: not all caught)")
    axes.legend(loc="upper right")


STUDY = Study(CheatRow, run_both_layouts, draw, "zlb")
