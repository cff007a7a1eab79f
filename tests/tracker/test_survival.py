"""A job outlives all: three trackers, three peers, and kill -9 for client, coordinator, leader, and every tracker.

`zlb wait` in a new shell prints the exact result, and nothing that was kept is hashed twice.
"""

import json
import signal
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import zlb
from tests.support.processes import ENOUGH_S, Answer, Process, pause
from tests.support.tracked_grid import Grid
from zlb.core.errors import ZlbError
from zlb.core.ids import Endpoint
from zlb.kernels.dummy import digest
from zlb.protocols.tracker.queries import ListPeers
from zlb.tracker.tracker_client import Trackers

pytestmark = pytest.mark.slow

SIZE, EVERY = 15 * 10**6, 15 * 10**3
"""Integers of a job, and how far apart its hits are: three peers need five seconds, which nobody computes."""
WORK = "--algo", "sleep", "--param", "seconds=1e-6", "--param", f"every={EVERY}", "-r", f":{SIZE}"
PER_DEATH = 3 * 10**6
"""What three peers search in a second: more than may be searched twice after a death."""


@pytest.fixture
def grid(spawn: Callable[..., Any], tmp_path: Path) -> Grid:
    """Three trackers with a leader, three peers on their roster."""
    return start_grid(spawn, tmp_path)


def start_grid(spawn: Callable[..., Any], tmp_path: Path) -> Grid:
    """As the fixture `grid`."""
    made = Grid(spawn, tmp_path)
    for _ in range(3):
        made.volunteer()
    by = time.monotonic() + ENOUGH_S
    while len(made.ask(ListPeers())) < 3:
        assert time.monotonic() < by, "the peers are not on the roster"
        pause()
    return made


def submitted(grid: Grid, spawn: Callable[..., Any], *options: str) -> tuple[Process, str]:
    """A client that follows its job, and the job's id."""
    client = spawn(Process, "zlb.cli.commands.submit", *WORK, "--all", "--json", *options, *grid.options)
    return client, client.wait_for_event("accepted")["job"]


def check_result(grid: Grid, spawn: Callable[..., Any], job: str, deaths: int) -> None:
    """`zlb wait` in a new shell: every hit once, all of the range, and no more twice than was in progress."""
    wait = spawn(Process, "zlb.cli.main", "wait", job, "--json", *grid.options)
    assert wait.popen.wait(10 * ENOUGH_S) == 0
    events = []
    while not events or events[-1]["event"] != "done":
        events.append(json.loads(wait.next()))
    found = [(int(event["n"]), bytes.fromhex(event["digest"])) for event in events if event["event"] == "hit"]
    assert sorted(found) == [(n, digest(n)) for n in range(0, SIZE, EVERY)]
    done = events[-1]
    assert done["status"] == "complete"
    assert SIZE <= int(done["tested"]) <= SIZE + deaths * PER_DEATH
    line = grid.line(job)
    assert line.done == SIZE and line.hits == len(found)


@pytest.mark.end_to_end("README: three trackers")
def test_a_job_outlives_client_coordinator_and_leader_one_after_the_other(
    grid: Grid, spawn: Callable[..., Any], zlb: Callable[..., Answer], tmp_path: Path
) -> None:
    file = tmp_path / "job.cert"
    client, job = submitted(grid, spawn, "--certificate", str(file))
    grid.until(job, lambda line: line.done > SIZE // 20)
    client.end(signal.SIGKILL)
    line = grid.until(job, lambda line: line.done > SIZE // 3)  # far more than PER_DEATH
    grid.peers[line.coordinator].end(signal.SIGKILL)
    grid.until(job, lambda line: line.epoch == 2 and line.done > SIZE // 2)
    leader = grid.leader()
    grid.trackers[leader].end(signal.SIGKILL)
    check_result(grid, spawn, job, deaths=1)
    assert not file.exists(), "its client is dead"
    assert zlb("result", job, "--certificate", str(file), *grid.options).code == 0
    (said,) = zlb("verify", str(file), "--json").events
    assert (said["verdict"], said["faults"], said["covered"]) == ("good", [], str(SIZE))


def test_a_job_outlives_all_three_at_once_and_every_tracker(grid: Grid, spawn: Callable[..., Any]) -> None:
    client, job = submitted(grid, spawn)
    line = grid.until(job, lambda line: line.done > SIZE // 3)  # far more than PER_DEATH
    leader = grid.leader()
    for process in (client, grid.peers[line.coordinator], grid.trackers[leader]):
        process.popen.send_signal(signal.SIGKILL)
    kept = line.done
    line = grid.until(job, lambda line: line.epoch == 2 and line.done > kept)
    for name, tracker in grid.trackers.items():
        if name != leader:
            tracker.end(signal.SIGKILL)
    with (
        pytest.raises(ZlbError, match="no tracker answers"),
        Trackers((Endpoint(grid.endpoints[0]),), 10**9) as trackers,
    ):
        trackers.state()
    for number in range(3):
        grid.start(number)
    assert grid.line(job).done >= line.done
    check_result(grid, spawn, job, deaths=1)


MAP = """
import sys, zlb
job = zlb.Grid(*sys.argv[1:]).map("wait", range(%d))
print(job.id, flush=True)
job.wait()
"""
CALLS = 1_000
"""Of 20 ms each."""


@pytest.mark.nightly
def test_a_map_of_named_tasks_outlives_submitter_coordinator_and_leader(
    spawn: Callable[..., Any],
    environment: dict[str, str],
    words_package: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setitem(environment, "PYTHONPATH", words_package)
    grid = start_grid(spawn, tmp_path)
    (tmp_path / "submit_map.py").write_text(MAP % CALLS)
    submitter = spawn(
        Process, "submit_map", *grid.endpoints, more={"PYTHONPATH": f"{tmp_path}:{words_package}"}
    )
    job = submitter.next()
    line = grid.until(job, lambda line: line.done > CALLS // 10)
    submitter.end(signal.SIGKILL)
    grid.peers[line.coordinator].end(signal.SIGKILL)
    leader = grid.leader()
    grid.trackers[leader].end(signal.SIGKILL)
    left = [endpoint for name, endpoint in zip(grid.trackers, grid.endpoints, strict=True) if name != leader]
    results = zlb.Grid(*left, state_dir=tmp_path).job(job).result(2 * ENOUGH_S)
    assert results == [-n for n in range(CALLS)]
    line = grid.line(job)
    assert line.epoch > 1 and line.tested < 2 * CALLS
