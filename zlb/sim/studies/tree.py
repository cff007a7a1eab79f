"""Studies how long an update takes from the source of a pull tree to its sinks, by depth and by when sinks poll."""

from collections.abc import Sequence
from dataclasses import dataclass
from statistics import mean, quantiles
from typing import Annotated, Any

from zlb.core.config import FeedConfig, Polling
from zlb.core.limits import MS, SECOND
from zlb.sim.engine.faults import stream
from zlb.sim.scenarios.feeds import FeedTree
from zlb.sim.studies.rows import Column, Say, Study

DEPTH = 6
TREES = 500
"""The number of trees. There are many, as the phases of polls hardly change within a tree."""
UPDATES = 3
"""The number of updates in each tree."""
PERIOD_NS = SECOND
DELAY_NS = 10 * MS
"""The latency of a message: half a round trip."""
LOCK_NS = 5 * MS
"""With `locked`, the least time by which a sink polls later than its parent."""


@dataclass(frozen=True, slots=True)
class TreeRow:
    """The times from the source to sinks of one depth, in seconds."""

    polling: Annotated[str, Column("polls")]
    depth: Annotated[int, Column("depth")]
    updates: Annotated[int, Column("updates")]
    mean_s: Annotated[float, Column("mean", "{:.3f} s")]
    p99_s: Annotated[float, Column("99 %", "{:.3f} s")]
    reference_s: Annotated[float, Column("calculated", "{:.3f} s")]
    """The calculated mean for `random`, and the calculated maximum for the others."""


def calculate_mean_s(polling: Polling, depth: int) -> float:
    """Return `TreeRow.reference_s`. A poll at a random time waits half a period, and the answer half a round trip."""
    if polling is Polling.RANDOM:
        return depth * (PERIOD_NS / 2 + DELAY_NS) / SECOND
    if polling is Polling.LOCKED:
        return (PERIOD_NS / 2 + depth * (2 * DELAY_NS + 2 * LOCK_NS)) / SECOND
    return depth * 2 * DELAY_NS / SECOND


def measure(polling: Polling, trees: int, depth: int = DEPTH) -> dict[int, list[float]]:
    """Return the seconds that updates took, by depth. Each tree is a chain: one sink a level."""
    took: dict[int, list[float]] = {level: [] for level in range(1, depth + 1)}
    for seed in range(trees):
        tree = FeedTree(seed, FeedConfig(1, PERIOD_NS, polling), delay_ns=DELAY_NS)
        tree.publish(b"0")
        rng = stream(seed, "updates")
        for _ in range(depth):
            tree.join()
            tree.run(SECOND // 2)
        tree.run(2 * depth * PERIOD_NS)  # with `locked`, a level follows the one above it after a poll or two
        for _ in range(UPDATES):
            tree.run(2 * PERIOD_NS + rng.randrange(PERIOD_NS))
            tree.publish(b"1")
            tree.run(depth * (PERIOD_NS + 4 * DELAY_NS))
        for arrival in tree.arrivals:
            if arrival.version > 1:
                took[arrival.depth].append(arrival.took_ns / SECOND)
    return took


def run(say: Say, trees: int = TREES) -> list[TreeRow]:
    """Measure each way to poll."""
    rows = []
    for polling in Polling:
        for depth, took in measure(polling, trees).items():
            reference_s = calculate_mean_s(polling, depth)
            rows.append(
                TreeRow(str(polling), depth, len(took), mean(took), quantiles(took, n=100)[98], reference_s)
            )
        say(f"{polling}: {rows[-1].mean_s:.2f} s to level {rows[-1].depth}")
    return rows


def draw(rows: Sequence[TreeRow], axes: Any) -> None:
    """Plot a line for each way to poll, and the calculated times as dots."""
    for polling in Polling:
        own = [row for row in rows if row.polling == polling]
        depths = [row.depth for row in own]
        (line,) = axes.plot(depths, [row.mean_s for row in own], label=f"{polling} polling")
        axes.plot(depths, [row.reference_s for row in own], "o", color=line.get_color(), fillstyle="none")
    axes.plot([], [], "ko", fillstyle="none", label="formula (upper bound for long polling)")
    axes.set_xlabel("depth of the follower")
    axes.set_ylabel("latency in seconds, polling every second")
    axes.legend()


STUDY = Study(TreeRow, run, draw, "zlb")
