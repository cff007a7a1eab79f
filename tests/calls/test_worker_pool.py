"""The worker pool with real processes."""

import ctypes
import os
import pickle
import signal
import sys
import time
from contextlib import closing
from queue import SimpleQueue
from unittest.mock import Mock

import psutil
import pytest

from zlb.calls.packing.call_batch import NO_PROGRAM, Batch
from zlb.calls.packing.pickled_calls import PackedArguments, pack_function, unpack_results
from zlb.calls.pool.worker_group import WorkerGroup
from zlb.calls.pool.worker_pool import WorkerPool
from zlb.drivers.lending import LendingPolicy
from zlb.wire.call_messages import Died, NotRun, Recalled

pytestmark = pytest.mark.slow
DEADLINE_S = 60


class Call(Batch):
    def __init__(self, function, *row, cost_ns=0):
        self.ends = SimpleQueue()
        arguments = PackedArguments((), pickle.dumps(([row], {})), ())
        super().__init__(
            NO_PROGRAM, pack_function(function), arguments, lambda _, end: self.ends.put(end), cost_ns=cost_ns
        )

    def wait(self):
        return self.ends.get(timeout=DEADLINE_S)

    def result(self):
        return unpack_results(self.wait().results)[0][0]


def run(pool, group, *call):
    pool.submit(group, [batch := Call(*call)])
    return batch.result()


@pytest.fixture
def pool():
    with closing(WorkerPool(1)) as pool:
        yield pool


@pytest.mark.parametrize(
    ("method", "error"),
    [
        ("__init__", RuntimeError("can't start new thread")),
        ("__init__", MemoryError()),
        ("add", MemoryError()),
    ],
)
def test_a_batch_that_cannot_reach_a_worker_ends_and_the_pool_goes_on(pool, monkeypatch, method, error):
    with monkeypatch.context() as patch:
        patch.setattr(f"zlb.calls.pool.worker_pool.WorkerHandle.{method}", Mock(side_effect=error))
        pool.submit(group := WorkerGroup(), [call := Call(len, "word")])
        assert isinstance(call.wait(), NotRun)
    assert run(pool, group, len, "word") == 4


def test_c_output_is_not_lost_with_a_worker(pool, monkeypatch):
    monkeypatch.delenv("PYTHONUNBUFFERED", raising=False)
    pool.submit(WorkerGroup(), [call := Call(lambda: os._exit(ctypes.CDLL(None).printf(b"last words")))])
    assert (type(call.wait()), call.output) == (Died, b"last words")


def test_a_call_has_the_usual_standard_streams(pool):
    assert run(pool, WorkerGroup(), lambda: (sys.stdout.name, sys.stdout is sys.__stdout__)) == (
        "<stdout>",
        True,
    )


def test_an_idle_worker_ends():
    with closing(WorkerPool(1, idle_ns=1)) as pool:
        assert run(pool, WorkerGroup(), len, "word") == 4
        while pool.pids():
            time.sleep(0.01)


def test_a_worker_that_is_slow_to_read_does_not_block_submit(pool):
    pid = run(pool, group := WorkerGroup(), os.getpid)
    os.kill(pid, signal.SIGSTOP)
    pool.submit(group, [call := Call(len, bytes(8 << 20))])
    os.kill(pid, signal.SIGCONT)
    assert call.result() == 8 << 20


def test_a_batch_taken_back_from_a_worker_never_starts(pool, tmp_path):
    pid = run(pool, group := WorkerGroup(), os.getpid)
    os.kill(pid, signal.SIGSTOP)
    calls = [Call(os.mkdir, tmp_path / name, cost_ns=1) for name in "abc"]
    pool.submit(group, calls)
    pool.stop(group, [calls[1]], running=False)
    os.kill(pid, signal.SIGCONT)
    assert (calls[0].result(), calls[1].wait(), calls[2].result()) == (None, Recalled(), None)
    assert sorted(os.listdir(tmp_path)) == ["a", "c"]


def test_batches_behind_a_crash_are_unaffected(pool):
    run(pool, group := WorkerGroup(), abs, 1)
    pool.submit(group, calls := [Call(os._exit, 3, cost_ns=1), Call(abs, -2, cost_ns=1)])
    assert isinstance(calls[0].wait(), Died)
    assert calls[1].result() == 2


def test_a_suspended_group_is_frozen_and_does_not_time_out(pool):
    worker = psutil.Process(run(pool, group := WorkerGroup(), os.getpid))
    pool.suspend(group, True)
    while worker.status() != psutil.STATUS_STOPPED:
        time.sleep(0.01)
    call = Call(abs, -1)
    call.timeout_ns = 10**9
    pool.submit(group, [call])
    time.sleep(1.2)
    assert call.ends.empty()
    pool.suspend(group, False)
    assert (call.result(), call.expired) == (1, False)


def test_workers_keep_to_the_cpu_share():
    def spin():
        began, used = time.monotonic(), time.process_time()
        while time.monotonic() < began + 1:
            pass
        return (time.process_time() - used) / (time.monotonic() - began)

    with closing(WorkerPool(1, LendingPolicy(share=0.2, nice=0))) as pool:
        assert run(pool, WorkerGroup(), spin) < 0.5


def test_an_interrupted_worker_is_replaced(pool):
    pid = run(pool, group := WorkerGroup(), os.getpid)
    call = Call(signal.pause)
    call.timeout_ns = 10**8
    pool.submit(group, [call])
    call.wait()
    assert run(pool, group, os.getpid) != pid


def test_the_pool_survives_a_callback_that_exits(pool, caplog):
    assert run(pool, WorkerGroup(on_output=lambda *_: sys.exit()), os.write, 1, b"text") == 4
    assert "SystemExit" in caplog.text


def test_an_unexpected_error_ends_running_batches_but_not_the_pool(pool, monkeypatch):
    def fail_once(*_):
        monkeypatch.undo()
        raise MemoryError

    monkeypatch.setattr(pool, "_read", fail_once)
    pool.submit(group := WorkerGroup(), [call := Call(signal.pause)])
    assert isinstance(call.wait(), Died)
    assert run(pool, group, abs, -1) == 1


def collect_until_ended(pool, call):
    while call.ends.empty():
        time.sleep(0.001)
        pool.collect()
    return call.wait()


def test_a_direct_group_gets_output_before_results(pool):
    printed = []
    group = WorkerGroup(lambda _batch, _stream, data: printed.append(data), is_direct=True)
    for number in range(50):
        pool.submit(group, [call := Call(os.write, 1, b"%d" % number)])
        collect_until_ended(pool, call)
        assert printed[number:] == [b"%d" % number]


@pytest.mark.parametrize(
    ("queued", "result_bytes", "gathers"), [(40, 10, True), (3, 10, False), (40, 20_000, False)]
)
def test_replies_gather_only_behind_a_long_queue_with_small_results(
    pool, monkeypatch, queued, result_bytes, gathers
):
    monkeypatch.setattr("zlb.calls.pool.worker_handle.OVERDUE_NS", DEADLINE_S * 10**9)
    pool.submit(group := WorkerGroup(is_direct=True), [first := Call(bytes, result_bytes)])
    collect_until_ended(pool, first)
    pool.submit(group, [Call(time.sleep, DEADLINE_S, cost_ns=1) for _ in range(queued)])
    assert pool.collect() == gathers


def test_a_reply_that_the_owner_has_not_collected_is_no_timeout(pool):
    call = Call(len, "word")
    call.timeout_ns = 30 * 10**9
    pool.submit(WorkerGroup(is_direct=True), [call])
    assert (call.result(), call.expired) == (4, False)


def test_an_error_while_collecting_only_restarts_the_workers(pool, monkeypatch, caplog):
    pid = run(pool, group := WorkerGroup(is_direct=True), os.getpid)
    with monkeypatch.context() as patch:
        patch.setattr(pool, "_read_direct", Mock(side_effect=MemoryError))
        pool.collect()
    assert "restarting the worker processes" in caplog.text
    while pid in pool.pids():
        time.sleep(0.01)
    assert run(pool, group, os.getpid) != pid


def test_without_epoll_the_pools_thread_serves_direct_groups(monkeypatch):
    monkeypatch.delattr("select.epoll", raising=False)
    with closing(WorkerPool(1)) as pool:
        assert pool.collect_descriptor is None
        assert run(pool, WorkerGroup(is_direct=True), len, "word") == 4
