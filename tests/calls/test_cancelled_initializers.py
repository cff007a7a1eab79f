"""Cancelling a call whose worker still runs the initializer."""

import os
import time

import pytest

import zlb
from tests.support.processes import ENOUGH_S
from tests.support.waiting import is_alive, wait_until
from zlb.calls.pool.worker_pool import WorkerPool


def wait_at_gate(folder):
    (folder / f"worker-{os.getpid()}").touch()
    while not (folder / "gate").exists():
        time.sleep(0.01)


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize("ending", ["it finishes", "it hangs", "the grid closes"])
def test_the_initializer_goes_on_for_a_limited_time_and_the_call_never_starts(ending, tmp_path, monkeypatch):
    groups = []
    submit = WorkerPool.submit
    monkeypatch.setattr(WorkerPool, "submit", lambda *given: (groups.append(given[1]), submit(*given)))
    with zlb.Grid(1, initializer=wait_at_gate, initargs=(tmp_path,)) as grid:
        future = grid.submit(os.mkdir, tmp_path / "started")
        wait_until(lambda: list(tmp_path.glob("worker-*")))
        (worker,) = groups[0].workers
        groups[0].setup_ns = 3600 * 10**9  # as if an earlier worker had taken that long
        assert future.cancel()
        wait_until(lambda: worker.has_withdrawn)
        if ending == "it hangs":
            groups[0].setup_ns = 0
            wait_until(lambda: not is_alive(worker.pid))
            assert groups[0].setup_ns
        if ending != "the grid closes":
            (tmp_path / "gate").touch()
            assert (grid.submit(os.getpid).result(ENOUGH_S) == worker.pid) is (ending == "it finishes")
    assert not is_alive(worker.pid) and not (tmp_path / "started").exists()
