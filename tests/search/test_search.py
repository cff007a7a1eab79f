"""Searches from Python: here, on peers, and at trackers, where they outlive the program."""

import asyncio
import hashlib
import re
import subprocess
import sys
from concurrent.futures import CancelledError

import pytest

import zlb

pytestmark = pytest.mark.slow

DEADLINE_S = 60
LOWEST = 828028
"""The lowest integer whose SHA-256 ends in 20 zero bits, as README says."""


@pytest.fixture
def grid(state_dir):
    with zlb.Grid(2, state_dir=state_dir) as grid:
        yield grid


def test_a_search_finds_what_the_command_finds(grid):
    job = grid.search("sha256", range(2**22), until="lowest", difficulty=20)
    (hit,) = job.result(DEADLINE_S)
    assert (hit.n, hit.digest.hex()[-5:], job.outcome) == (LOWEST, "00000", "found")
    assert "found" in repr(job)
    assert 0 < job.progress().size <= 2**22  # what lies above the lowest hit is not searched


def test_a_search_that_nobody_waits_for_is_done_before_the_program_ends(state_dir):
    script = """
import zlb
job = zlb.Grid(1).search("sha256", range(10_000), until="all", difficulty=10)
job.on_end(lambda: print(job.outcome, len(job.result()), job.progress().done))
"""
    ended = subprocess.run(
        [sys.executable, "-c", script], check=True, capture_output=True, text=True, timeout=DEADLINE_S
    )
    assert (ended.stdout, ended.stderr) == ("complete 8 10000\n", "")


def test_who_leaves_an_interpreter_is_told_what_it_waits_for(state_dir):
    typed = "import zlb; zlb.Grid(1).search('sleep', range(1), until='all', seconds=0.1)\nexit()\n"
    ended = subprocess.run(
        [sys.executable, "-i"], input=typed, check=True, capture_output=True, text=True, timeout=DEADLINE_S
    )
    assert re.search(r"waiting for the end of j-\w{6}; Ctrl-C cancels it", ended.stderr)


def test_hits_are_told_as_they_come_and_a_job_can_be_awaited(grid):
    async def search():
        job = grid.search("sha256", range(2**20), until="all", difficulty=16)
        return [hit.n async for hit in job], await job

    came, result = asyncio.run(search())
    assert sorted(came) == [hit.n for hit in result]
    assert len(result) > 3


def test_a_prefix_and_a_suffix_may_be_text(grid):
    wanted = hashlib.md5("é7 z".encode()).digest()
    (hit,) = grid.search("md5", range(10), prefix="é", suffix=" z", digests=[wanted]).result(DEADLINE_S)
    assert hit.n == 7


def test_a_job_can_be_cancelled_and_limited_in_time(grid):
    job = grid.search("sleep", range(10**6), until="all", seconds=1.0)
    job.cancel()
    assert job.outcome == "cancelled"
    with pytest.raises(CancelledError):
        job.result()
    with pytest.raises(TimeoutError, match="exceeded its timeout"):
        grid.search("sleep", range(10**6), timeout=0.1, seconds=1.0).result(DEADLINE_S)


@pytest.mark.parametrize(
    ("wrong", "why"),
    [
        ({"until": "last"}, "until must be 'first'"),
        ({"numbers": range(0)}, "non-empty"),
        ({"numbers": 100}, "numbers must be a non-empty range with step 1"),
        ({"numbers": range(0, 9, 3)}, "step 1"),
        ({"verify": "much"}, "verify must be 'none'"),
        ({"verify": 2}, "verify must be 'none'.*, not 2"),
        ({"kernel": "sha257"}, "no kernel is named 'sha257'"),
        ({"kernel": abs}, "abs is not a kernel: put @zlb.kernel above its definition"),
        ({"timeout": "1 h"}, "timeout must be a number of seconds"),
        ({"difficulty": "hard"}, "difficulty"),
    ],
)
def test_what_makes_no_sense_is_refused_at_once(grid, wrong, why):
    given = {"kernel": "sha256", "numbers": range(9), "difficulty": 1} | wrong
    with pytest.raises(ValueError, match=why):
        grid.search(given.pop("kernel"), given.pop("numbers"), **given)


def test_peers_search_and_say_how_busy_they_are(start_peer):
    peer = start_peer("--slots", "1")
    with zlb.Grid(peer.endpoint) as grid:
        assert [hit.n for hit in grid.search("sha256", range(2**22), until="lowest", difficulty=20)] == [
            LOWEST
        ]
        (one,) = grid.peers()
        assert (one.name, one.endpoint, one.slots) == (peer.node, peer.endpoint, 1)
        with pytest.raises(ValueError, match="only trackers keep jobs"):
            grid.job("j-222222")


def test_trackers_keep_jobs_and_know_peers_that_run_functions(start_node, start_peer, tmp_path):
    tracker = start_node("tracker", "--data", str(tmp_path / "log"), "--bootstrap")
    with (
        zlb.Grid(tracker.endpoint) as grid,
        pytest.raises(zlb.Unreachable, match="no peer is registered with the trackers"),
    ):
        grid.submit(abs, -1)
    peer = start_peer("--slots", "1", "--tracker", tracker.endpoint)
    with zlb.Grid(tracker.endpoint) as grid:
        assert grid.submit(abs, -1).result(DEADLINE_S) == 1
        job = grid.search("sha256", range(2**64), until="lowest", difficulty=20, name="mine")
        assert [hit.n for hit in job.result(DEADLINE_S)] == [LOWEST]
        assert [hit.n for hit in grid.job(job.id).result(DEADLINE_S)] == [LOWEST]
        assert [one.name for one in grid.peers()] == [peer.node]
        with pytest.raises(zlb.JobFailed, match="j-222222"):
            grid.job("j-222222")


def test_without_a_name_the_grid_is_that_of_the_environment_or_this_machine(
    start_peer, monkeypatch, tmp_path
):
    peer = start_peer()
    monkeypatch.setenv("ZLB_PEERS", peer.endpoint)
    with zlb.Grid() as grid:
        future = grid.submit(abs, -1)
        assert (future.result(DEADLINE_S), future.where) == (1, peer.node)
    with zlb.Grid(state_dir=tmp_path) as stranger:  # whom the peer refuses
        future = stranger.submit(abs, -1)
        assert (future.result(DEADLINE_S), future.where) == (1, "")


@pytest.mark.parametrize("until", ["first", "lowest", "all", 3])
def test_a_finished_checkpoint_gives_the_same_hits_without_any_peer(
    grid, state_dir, tmp_path, until, monkeypatch
):
    options = {"until": until, "checkpoint": tmp_path / "c"}
    hits = grid.search("sha256", range(10_000), difficulty=10, prefix=b"a", **options).result(DEADLINE_S)
    monkeypatch.setenv("ZLB_PEERS", f"ipc://{tmp_path}/p")
    with zlb.Grid(state_dir=state_dir) as empty:
        again = empty.search("sha256", range(10_000), prefix=b"a", difficulty=10, **options)
    assert again.result(DEADLINE_S) == hits != []
    with pytest.raises(ValueError, match="another search"):
        grid.search("sha256", range(10_000), difficulty=11, **options)


def test_map_reads_a_range_too_long_for_len(grid):
    results = grid.map(abs, range(2**64))
    assert [next(results), next(results)] == [0, 1]
    results.close()


def test_a_search_without_any_answer_raises_unreachable(state_dir, tmp_path, monkeypatch):
    monkeypatch.setenv("ZLB_TRACKERS", f"ipc://{tmp_path}/t")
    with zlb.Grid(state_dir=state_dir) as grid, pytest.raises(zlb.Unreachable, match="no tracker answers"):
        grid.search("sha256", range(9), difficulty=1)
