"""The committed CSV files are what the studies compute today. `tests/docs` ties the pages to these files.

If a test here fails, refresh the data with `zlb sim study NAME --out docs/internals/studies`, and correct the page.
"""

from dataclasses import asdict
from statistics import mean

import pytest

from tests.support.study_rows import read_rows
from zlb.cli.commands.sim import STUDIES
from zlb.core.config import Polling
from zlb.core.limits import SECOND
from zlb.core.timers import NEVER
from zlb.sim.scenarios.volunteers import Fleet
from zlb.sim.studies import (
    balancer,
    burst,
    cheats,
    chunks,
    churn,
    experts,
    failures,
    files,
    gateways,
    gossip,
    loss,
    membership,
    queueing,
    replicas,
    scaling,
    speedup,
    thresholds,
    tree,
    trust,
)

pytestmark = pytest.mark.nightly
TOLERANCE = 0.03
"""A smaller change hardly shows on a page, and is not worth minutes of simulation."""


def ignore(_line: str) -> None:
    pass


WHOLE_ROWS = {
    "balancer": lambda: [
        balancer.measure(5, "complete", balancer.BURST_S, None, "two-choices+stealing"),
        balancer.measure(*balancer.GRIDS[0], 0.5, "two-choices"),
    ],
    "burst": lambda: burst.run(ignore, burst.POLICIES[-1:]),
    "chunks": lambda: chunks.run(ignore, [chunks.production()], chunks.IDEAL_S[:1]),
    "experts": lambda: experts.run(ignore, ["two-choices"], experts.REPORTS[-1:]),
    "files": lambda: [files.measure(files.Caching.LEASE, True, files.Writes.THROUGH)],
    "gateways": lambda: [gateways.measure(4, 2.0)],
    "gossip": lambda: gossip.run(ignore, gossip.PEERS[:2]),
    "membership": lambda: membership.run(ignore, membership.PEERS[:1]),
    "scaling": lambda: scaling.run(ignore, scaling.PEERS[:1]),
    "speedup": lambda: speedup.run(ignore, speedup.PEERS[:2]),
    "thresholds": lambda: [thresholds.measure_two(0.1, thresholds.LIVES)],
    "trust": lambda: trust.run(ignore, trust.LOADS[:1], trust.POLICIES[-1:]),
}
"""Rows that are quick to compute at full size. The other studies each have a test of a part of a row."""


def read_row(name: str, **wanted: object) -> dict:
    (row,) = (row for row in read_rows(name) if wanted.items() <= row.items())
    return row


def test_every_study_is_rerun() -> None:
    assert [name for name in STUDIES if name not in WHOLE_ROWS and f"test_{name}" not in globals()] == []


@pytest.mark.parametrize("name", WHOLE_ROWS)
def test_a_rerun_row_is_in_the_stored_data(name: str) -> None:
    rows = WHOLE_ROWS[name]()
    assert rows
    for row in rows:
        wanted = {
            field: pytest.approx(value, rel=TOLERANCE) if isinstance(value, float) else value
            for field, value in asdict(row).items()
        }
        assert wanted in read_rows(name), f"{name}.csv lacks {row}"


def test_queueing() -> None:
    stored = read_row("queueing", policy="two choices", load=0.5)
    assert queueing.measure("two choices", 0.5) == pytest.approx(stored["response"], rel=TOLERANCE)


def test_failures() -> None:
    stored = read_row("failures", detector="timeout alone")
    wanted = stored["accused"], stored["accusers"]
    assert failures.count_accusations(NEVER) == pytest.approx(wanted, rel=TOLERANCE)


def test_tree() -> None:
    """With 20 trees instead of 500."""
    stored = read_row("tree", polling="long", depth=tree.DEPTH)
    assert mean(tree.measure(Polling.LONG, 20)[tree.DEPTH]) == pytest.approx(stored["mean_s"], rel=0.05)


def test_replicas() -> None:
    """With 4 kills instead of 30. Detection takes between two and three heartbeats, by chance."""
    stored, found = read_row("replicas", heartbeat_s=1), replicas.kill_servers(SECOND, 4)
    assert mean(found.served_ns) / SECOND == pytest.approx(stored["served_s"], rel=0.15)
    assert (found.lost, found.twice) == (stored["lost"], stored["twice"])


def test_loss() -> None:
    """With the first of 20 deaths."""
    stored, row = read_row("loss", scheme="zlb", devices=5), loss.measure_zlb(5, [0])
    assert row.reference == pytest.approx(stored["reference"])
    assert 0 < row.loss <= stored["worst"] * (1 + TOLERANCE)


def test_cheats_behind_a_hub() -> None:
    stored = read_row("cheats", lie="skips all", method="shares", behind_hub=True)
    size = cheats.HUB_PEERS, cheats.HUB_MINUTES, cheats.SEEDS[:1]
    (row,) = cheats.run(ignore, ["skips all"], cheats.METHODS[:1], *size, behind_hub=True)
    for field in ("behind_hub", "accused", "missing", "escaped", "honest_accused", "missed"):
        assert getattr(row, field) == stored[field], field


def test_cheats() -> None:
    """With 10 cheats instead of 60."""
    stored = read_row("cheats", lie="skips all", method="shares", behind_hub=False)
    (row,) = cheats.run(ignore, ["skips all"], cheats.METHODS[:1], peers=20, minutes=0.2, seeds=[1])
    assert row.accused / row.cheats == stored["accused"] / stored["cheats"]
    for field in ("leases", "missing", "escaped", "honest_accused", "missed"):
        assert getattr(row, field) == pytest.approx(stored[field], rel=TOLERANCE), field


def test_churn() -> None:
    """With 5 peers for 3 minutes, instead of 1,000 for half an hour."""
    stored, row = read_row("churn", fleet="stay"), churn.measure("stay", Fleet(5, 1), 0.05)
    assert (row.status, row.covered, row.recomputed) == (
        stored["status"],
        stored["covered"],
        stored["recomputed"],
    )
    assert row.efficiency == pytest.approx(stored["efficiency"], abs=0.3)
