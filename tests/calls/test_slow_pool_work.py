"""Calls go on while the worker pool deletes files or samples memory."""

import os
import threading
import time
from unittest.mock import Mock

import pytest

import zlb
from zlb.calls.pool import memory_samples
from zlb.calls.pool.worker_handle import WorkerHandle
from zlb.core.limits import SECOND


@pytest.mark.slow
@pytest.mark.parametrize(
    ("owner", "step"), [(WorkerHandle, "remove_files"), (memory_samples.MemorySamples, "_take")]
)
def test_calls_do_not_wait_for_a_slow_step(owner, step, monkeypatch, tmp_path):
    has_begun, may_end = threading.Event(), threading.Event()
    monkeypatch.setattr(owner, step, lambda *_: (has_begun.set(), may_end.wait()))
    with zlb.Grid(2, max_tasks_per_child=1) as grid:
        results = grid.map(time.sleep, [600], checkpoint=tmp_path / "c.db")
        try:
            grid.submit(abs, 0)
            assert has_begun.wait(60)
            assert grid.submit(abs, -1).result(60) == 1
        finally:
            may_end.set()
            results.close()


def test_a_costly_sample_is_followed_by_a_long_rest(monkeypatch):
    clock = Mock(thread_time_ns=Mock(side_effect=[0, SECOND, 0, 0]), monotonic_ns=int)
    monkeypatch.setattr(memory_samples, "time", clock)
    thread = Mock(submit=Mock(side_effect=lambda step: step()))
    samples = memory_samples.MemorySamples()
    for now_s, count in ((0, 1), (199, 1), (200, 2)):
        samples.request(now_s * SECOND, thread, os.getpid(), workers=2)
        assert thread.submit.call_count == count
