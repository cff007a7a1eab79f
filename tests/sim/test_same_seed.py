"""A seed is the same world in any process: each hashes strings its own way, so what depends on a set's order shows."""

import os
import subprocess
import sys

WORLDS = """
from tests.sim_harness.fault_mixes import FAULT_MIX
from tests.support.large_grid import LargeGrid
from tests.sim_harness import grid
from tests.sim_harness import raft
from tests.sim_harness import tracker
from tests.sim_harness import two_clusters
from zlb.sim.scenarios.churn import SETI
from zlb.sim.scenarios.volunteers import Fleet, Volunteers

print("a large grid", *sorted(LargeGrid(32, FAULT_MIX).heard.items()))
print("volunteers", Volunteers(Fleet(8, 5, disturbed=True, churn=SETI), 100_000).run(60 * 10**9))
for room, seeds in (grid, (7, 11, 25)), (raft, (7, 21, 148)), (tracker, (0, 6, 9)), (two_clusters, (1, 4, 6)):
    print(room.__name__, *(room.run(seed) for seed in seeds))
"""


def test_a_seed_is_the_same_world_in_any_process() -> None:
    first, second = (
        subprocess.run(
            [sys.executable, "-c", WORLDS],
            env={**os.environ, "PYTHONHASHSEED": seed},
            check=True,
            capture_output=True,
            text=True,
        ).stdout.splitlines()
        for seed in ("1", "2")
    )
    assert len(first) == 6 and first == second
