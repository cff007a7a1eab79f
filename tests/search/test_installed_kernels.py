"""An installed kernel keeps its path, and a peer that has another version of it is named."""

import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.processes import Answer, pause
from zlb.drivers.state_dir import State

pytestmark = pytest.mark.slow

SEARCH = "--algo=mine", "--range=:1000", "--all"
PROGRAM = """
import sys, zlb
from mine import mine
{change}
with zlb.Grid(sys.argv[1]) as grid:
    print(len(grid.search(mine, range(1000), until="all", checkpoint=sys.argv[2]).result()))
"""
ASK_NOBODY = "import zlb.search.kernel_route as route; route._ask_peers = lambda *_: {None}"
"""As if the peers were of a release that does not say."""


def install(site: Path, test: str) -> dict[str, str]:
    """Install the kernel `mine`, and return the variable that finds it."""
    info = site / "mine-1.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: mine\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[zlb.kernels]\nmine = mine:mine\n")
    (site / "mine.py").write_text(f"import zlb\n@zlb.kernel\ndef mine(n: int) -> bool:\n    return {test}\n")
    return {"PYTHONPATH": str(site)}


@pytest.fixture
def current(tmp_path: Path) -> dict[str, str]:
    return install(tmp_path / "current", "n % 100 == 7")


@pytest.fixture
def run_program(environment, current, tmp_path) -> Callable[..., Answer]:
    def run(endpoint: str, change: str = "") -> Answer:
        command = [sys.executable, "-c", PROGRAM.format(change=change), endpoint, str(tmp_path / "saved")]
        ended = subprocess.run(
            command, env=environment | current, capture_output=True, text=True, check=False
        )
        return Answer(ended.returncode, ended.stdout, ended.stderr)

    return run


def test_a_peer_that_has_the_kernel_gets_only_its_name(peer, run_program, current) -> None:
    answer = run_program(peer("--insecure", more=current).endpoint)
    assert (answer.out, answer.err) == ("10\n", "")


def test_a_decimal_context_that_cannot_follow_the_name_is_warned_of(peer, run_program, current) -> None:
    answer = run_program(peer(more=current).endpoint, "import decimal; decimal.getcontext().prec = 50")
    assert answer.out == "10\n" and "does not get your decimal context" in answer.err


def test_a_search_that_fails_by_name_is_sent_after_all_and_resumes(peer, run_program, tmp_path) -> None:
    lacking = peer()
    assert run_program(lacking.endpoint).out == "10\n"
    saved = tmp_path / "saved"
    saved.write_text(saved.read_text().replace('["0","1000"]', '["0","500"]'))
    answer = run_program(lacking.endpoint, ASK_NOBODY)
    assert answer.out == "10\n", answer.err
    lacking.wait_for("no kernel is named 'mine'")


@pytest.mark.nightly
def test_peers_that_do_not_say_are_tried_without_a_job_at_their_trackers(cluster, environment) -> None:
    cluster.peer()
    program = (
        f"{ASK_NOBODY}; import sys, zlb\n@zlb.kernel\ndef mine(n: int) -> bool:\n    return n == 5\n"
        "print(zlb.Grid(sys.argv[1]).search(mine, range(9)).result()[0].n)"
    )
    program = f"import zlb.search.kernel_route as route; route.TRIAL_NS *= 30\n{program}"
    command = [sys.executable, "-c", program, cluster.endpoints["a"]]
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert ended.stdout == "5\n", ended.stderr
    assert "mine" not in [job["kernel"] for job in cluster("jobs", "--json").events]


def test_a_stale_peer_is_named_once_and_not_banned_from_later_jobs(peer, submit, current, tmp_path) -> None:
    stale = peer(more=install(tmp_path / "stale", "n % 100 == 8"))
    where = f"--peer={stale.endpoint}", f"--state-dir={tmp_path / 'state'}"
    answer = submit(*SEARCH, *where, more=current)
    assert answer.code == 6
    assert answer.err.count(f"warning: {stale.node} has another version of kernel mine") == 1
    assert not State(tmp_path / "state").standings()
    assert submit("-d", "8", "--range=:10000", *where).code == 0


def test_the_warning_of_a_stale_peer_passes_through_trackers(
    cluster, peer, submit, current, tmp_path
) -> None:
    stale = peer(*cluster.at, more=install(tmp_path / "stale", "n % 100 == 700"))
    while not cluster("peers", "--json").events:
        pause()
    answer = submit(*SEARCH, *cluster.at, more=current)
    assert (answer.code, answer.out) == (0, "")
    assert answer.err.count(f"warning: {stale.node} has another version of kernel mine") == 1
