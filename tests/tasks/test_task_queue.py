"""`Grid.submit` of named tasks: calls are queued, and share jobs."""

import os
import subprocess
import sys
import time
from unittest.mock import Mock

import pytest

import zlb
from tests.support.waiting import wait_until
from zlb.calls.named_tasks import is_installed
from zlb.tasks import task_queue

pytestmark = pytest.mark.slow

DEADLINE_S = 120
TASKS = """
import os, time
def echo(*arguments, gate="", **keywords):
    while gate and not os.path.exists(gate):
        time.sleep(0.01)
    if arguments == ("die",):
        os.abort()
    if arguments == ("raise",):
        raise KeyError
    keywords.get("seen", []).append(1)
    return [*arguments, *keywords.values()]
"""


@pytest.fixture
def site(tmp_path, monkeypatch):
    (info := tmp_path / "echoes-1.dist-info").mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: echoes\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[zlb.tasks]\necho = echoes:echo\n")
    (tmp_path / "echoes.py").write_text(TASKS)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    is_installed.cache_clear()
    yield tmp_path
    is_installed.cache_clear()


PROGRAM = """
import os, resource, sys, zlb
resource.setrlimit(resource.RLIMIT_NOFILE, (256, 256))
grid, gate = zlb.Grid(sys.argv[1]), sys.argv[2]
futures = [grid.submit("echo", n, gate=gate) for n in range(5_000)]
futures += [grid.submit("echo", gate=gate, n=n) for n in range(5_000, 10_000)]
open(gate, "w").close()
print([future.result() for future in futures] == [[n] for n in range(10_000)])
for n in range(3):
    grid.submit("echo", n).add_done_callback(lambda future: os.write(1, b"done "))
"""


def test_ten_thousand_calls_wait_with_few_file_descriptors_and_finish_before_exit(site, start_peer):
    command = [sys.executable, "-uc", PROGRAM, start_peer("--slots", "1").endpoint, site / "gate"]
    assert subprocess.check_output(command, text=True, timeout=DEADLINE_S) == "True\ndone done done "


def test_calls_that_share_a_job_do_not_affect_each_other(site, state_dir, monkeypatch):
    monkeypatch.setattr(task_queue, "LINGER_S", 0.5)
    with zlb.Grid(1, state_dir=state_dir) as grid:
        first = grid.submit("echo", gate=str(site / "gate"))
        crashing = [grid.submit("echo", value) for value in (1, "die", "raise", 4)]
        changed = [0]
        futures = [grid.submit("echo", changed, n=n) for n in (1, 1.0, True)]
        futures += [grid.submit("echo", 0, 0, seen=[]) for _ in range(2)]
        changed.append(1)
        cancelled = grid.submit("echo", "die", 0)
        assert cancelled.cancel()
        (site / "gate").touch()
    assert first.result(0) == []
    assert repr([future.result(0) for future in futures]) == repr(
        [[[0], 1], [[0], 1.0], [[0], True], [0, 0, [1]], [0, 0, [1]]]
    )
    assert (crashing[0].result(0), crashing[3].result(0)) == ([1], [4])
    assert "SIGABRT" in str(crashing[1].exception(0)) and "KeyError" in str(crashing[2].exception(0))


def test_lone_calls_do_not_wait_for_others_but_a_burst_does(site, state_dir, start_peer, monkeypatch):
    clock = Mock(return_value=0.0)
    monkeypatch.setattr(task_queue, "time", Mock(monotonic=clock))
    gate = site / "gate"
    with zlb.Grid(start_peer("--slots", "1").endpoint, state_dir=state_dir) as grid:
        for number in range(5):
            clock.return_value += 0.1
            wait_until(grid.submit("echo", number, gate=str(gate)).running)
        burst = [grid.submit("echo", number) for number in range(20)]
        clock.return_value += 0.1
        time.sleep(0.1)
        assert not any(future.running() for future in burst)
        gate.touch()
    assert [future.result(0) for future in burst] == [[number] for number in range(20)]


def test_an_exception_cancels_running_and_waiting_calls(site, state_dir):
    futures = []

    def fail():
        with zlb.Grid(1, state_dir=state_dir) as grid:
            futures.extend(grid.submit("echo", n, gate=os.devnull + "/never") for n in range(50))
            raise KeyError

    with pytest.raises(KeyError):
        fail()
    assert all(future.cancelled() for future in futures)


def test_cancelling_one_call_of_a_shared_job_warns(site, state_dir, monkeypatch, caplog):
    monkeypatch.setattr(task_queue, "LINGER_S", 0.5)
    with zlb.Grid(1, state_dir=state_dir) as grid:
        futures = [grid.submit("echo", n, gate=str(site / "gate")) for n in range(4)]
        wait_until(futures[-1].running)
        assert futures[-1].cancel()
        wait_until(lambda: "may still run" in caplog.text)
        (site / "gate").touch()


def test_a_burst_of_long_lists_and_small_tuples_keeps_types_and_fits_its_jobs(site):
    """Among tuples, each of these numbers would take twice the room."""
    arguments = [(1, 2) if n % 2 else [200] * 2_500 for n in range(60)]
    with zlb.Grid(1) as grid:
        futures = [grid.submit("echo", argument) for argument in arguments]
        assert [future.result(DEADLINE_S) for future in futures] == [[argument] for argument in arguments]
