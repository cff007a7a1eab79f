"""Studies how much work is lost when a device dies, in a tree of subjobs and in zlb.

In the tree, every device divides its subjob among random others, and returns the results when all of them are done. If
it dies just before that, the results of its whole subtree are lost. A random path from the root to a leaf contains it
with probability 1 - (1 - 1/k)^h. In zlb, each device reports directly to the submitter, every second. Only its work
since the last report is lost, and the slice that it was searching then.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import mean
from typing import Annotated, Any

from zlb.core.config import WorkerConfig
from zlb.core.ids import NodeId
from zlb.core.limits import SECOND
from zlb.sim.engine.faults import stream
from zlb.sim.scenarios.volunteers import Fleet, Volunteers, scale_configuration
from zlb.sim.studies.plots import label_log_bars, mark_bars
from zlb.sim.studies.rows import Column, Say, Study

TREES = ((5, 1), (5, 6), (5, 7), (100, 1), (100, 2), (100, 3), (100, 6), (1000, 1))
"""The number of devices k and of levels h: log_k of 34,360 subjobs, rounded down or up, and 6. One level
is the simplest scheme: a fixed share for each device."""
PATHS = 200_000
"""The number of random paths in each tree. The standard error is then at most 0.1 percentage points."""
SIZE = 1 << 32
"""The number of integers in the job."""
RATE = 2.5e6
"""The speed of a device in integers a second."""
DEVICES = (5, 100)
DEATHS = 20


@dataclass(frozen=True, slots=True)
class LossRow:
    """The mean and the worst loss in % of all work. `reference` is calculated: a tree's mean, or zlb's maximum."""

    scheme: Annotated[str, Column("scheme")]
    devices: Annotated[int, Column("devices")]
    levels: Annotated[int | None, Column("levels")]
    loss: Annotated[float, Column("lost", "{:.3f} %")]
    worst: Annotated[float | None, Column("at worst", "{:.3f} %")]
    reference: Annotated[float, Column("reference", "{:.3f} %")]
    samples: Annotated[int, Column("samples")]


def calculate_tree(devices: int, levels: int) -> float:
    """Return the share of the work that is lost with one device of a tree."""
    return 1 - (1 - 1 / devices) ** levels


def measure_tree(devices: int, levels: int, paths: int = PATHS, seed: int = 1) -> LossRow:
    """Draw random paths from the root to a leaf, and count those that contain device 0."""
    rng = stream(seed, f"tree/{devices}/{levels}")
    met = sum(any(rng.randrange(devices) == 0 for _ in range(levels)) for _ in range(paths))
    return LossRow(
        "tree", devices, levels, 100 * met / paths, None, 100 * calculate_tree(devices, levels), paths
    )


def calculate_most(size: int, rate: float, config: WorkerConfig) -> float:
    """Return the greatest loss with one slot, in % of `size`: its work between two reports, and a slice."""
    return 100 * rate * (config.report_ns + config.slice_ns) / SECOND / size


def measure_zlb(devices: int, deaths: Sequence[int], size: int = SIZE) -> LossRow:
    """Let one of equal devices die at a random time of the job, and measure how much is searched twice."""
    shares, bound = [], 0.0
    for seed in deaths:
        fleet = Fleet(devices, seed, rate=RATE, sigma=0.0)
        bound = calculate_most(size, RATE, scale_configuration(fleet)[0].worker)
        scenario = Volunteers(fleet, size)
        ideal_ns = int(size / (devices * RATE) * SECOND)
        rng = stream(seed, "death")
        scenario.kill(rng.randrange(ideal_ns // 10, ideal_ns * 9 // 10), NodeId(f"p{rng.randrange(devices)}"))
        run = scenario.run(4 * ideal_ns)
        assert run.status == "complete", f"the job is {run.status}, {run.done} of {size} are done"
        shares.append(100 * run.recomputed / size)
    return LossRow("zlb", devices, None, mean(shares), max(shares), bound, len(shares))


def run(
    say: Say,
    trees: Sequence[tuple[int, int]] = TREES,
    devices: Sequence[int] = DEVICES,
    deaths: int = DEATHS,
    paths: int = PATHS,
) -> list[LossRow]:
    """Return a row for each tree, and for each number of devices with zlb."""
    rows = []
    for k, h in trees:
        rows.append(measure_tree(k, h, paths))
        say(f"tree of {k} workers, {h} levels: {rows[-1].loss:.2f} %")
    for k in devices:
        rows.append(measure_zlb(k, range(deaths)))
        say(f"zlb with {k} workers: {rows[-1].loss:.3f} %, {rows[-1].worst:.3f} % at worst")
    return rows


def draw(rows: Sequence[LossRow], axes: Any) -> None:
    """Plot the losses as bars, and the references as marks."""
    names = [
        f"{row.scheme}, {row.devices} workers{f', height {row.levels}' * bool(row.levels)}" for row in rows
    ]
    bars = axes.barh(names, [row.loss for row in rows])
    axes.bar_label(bars, [f"{row.loss:.3g} %" for row in rows], label_type="center", color="w")
    axes.plot(
        [row.reference for row in rows], names, "k|", ms=24, mew=2, label="formula (upper bound for zlb)"
    )
    mark_bars(axes, names, [row.worst for row in rows], "kx", label="worst case")
    label_log_bars(axes, 0.005, "work lost with one worker, % of the job")
    axes.legend(labelspacing=1.2, borderpad=1)


STUDY = Study(LossRow, run, draw, "zlb; the trees are a model")
