"""`zlb demo`, as a user runs it, only faster: three deaths, the right answer, and nothing left behind."""

import hashlib
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from tests.support.processes import ENOUGH_S, Process, pause

pytestmark = pytest.mark.slow

QUICKLY = """
from zlb.cli.commands import demo
demo.READING_S, demo.TOGETHER_S, demo.ALONE_S = 0, 5, 8
demo.demo()
"""


@pytest.fixture
def demo(spawn: Callable[..., Process], tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Process:
    """A running `zlb demo` that gives nobody time to read. Its temporary files and home are in `tmp_path`."""
    module = tmp_path_factory.mktemp("module") / "quick_demo.py"
    module.write_text(QUICKLY)
    more = dict.fromkeys(("TMPDIR", "HOME", "XDG_STATE_HOME", "ZLB_STATE_DIR"), str(tmp_path))
    more["PYTHONPATH"] = str(module.parent)
    return spawn(Process, module.stem, prefix=("env",), more=more)  # no fork: those have our environment


def count_processes(tmp_path: Path) -> int:
    """Return how many processes have `tmp_path` in their environment."""
    count = 0
    for file in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):  # the process has ended
            count += bytes(tmp_path) in file.read_bytes()
    return count


@pytest.mark.nightly
def test_three_die_and_the_answer_is_right(demo: Process, tmp_path: Path) -> None:
    assert demo.popen.wait(10 * ENOUGH_S) == 0
    assert not list(tmp_path.iterdir()) and not count_processes(tmp_path)
    size = int(demo.wait_for(r"a number below ([\d,]+)\.")[1].replace(",", ""))
    digest = demo.wait_for("[0-9a-f]{64}")[0]
    deaths = []
    for _ in range(3):
        deaths.append(demo.wait_for(r"✗ (\w+) is killed")[1])
        taker_over = demo.wait_for(r"✓ (\w+) (has noticed|takes over|leads now)")[1]
        assert taker_over not in deaths
    assert len(set(deaths)) == 3
    answer = int(demo.wait_for(r"printf %s (\d+) \| sha256sum")[1])
    assert answer < size and hashlib.sha256(b"%d" % answer).hexdigest() == digest
    demo.wait_for("cost of the crashes: .* twice")


@pytest.mark.sampled(2)
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGHUP])
def test_leaves_nothing_when_interrupted(demo: Process, tmp_path: Path, number: signal.Signals) -> None:
    while count_processes(tmp_path) < 8:  # the six, the demo, and the guard
        assert demo.popen.poll() is None
        pause()
    assert demo.end(number) == 130
    assert not list(tmp_path.iterdir()) and not count_processes(tmp_path)


@pytest.mark.nightly
def test_leaves_no_process_when_killed(demo: Process, tmp_path: Path) -> None:
    demo.wait_for("a number below")
    demo.end(signal.SIGKILL)
    by = time.monotonic() + ENOUGH_S
    while count_processes(tmp_path):
        assert time.monotonic() < by
        pause()
