"""Idle workers stay loaded until their memory or their GPU is needed."""

import os
import sys
import time
from contextlib import closing
from unittest.mock import Mock

import psutil
import pytest

from tests.support.pool_calls import Call, run
from tests.support.waiting import wait_until
from zlb.calls.pool import idle_workers
from zlb.calls.pool.worker_group import WorkerGroup
from zlb.calls.pool.worker_pool import WorkerPool
from zlb.core.capacity import Capacity, Needs
from zlb.core.devices import WHOLE_DEVICE
from zlb.core.limits import SECOND
from zlb.drivers.account_locks import DeviceLocks
from zlb.drivers.lending import LendingPolicy
from zlb.drivers.system.gpus import CUDA, find_gpus
from zlb.drivers.system.memory import measure_machine_memory


@pytest.fixture
def machine(monkeypatch):
    """It has 1,000 bytes, and each worker takes 100."""
    machine = Mock(used=400, is_short=False, capacity=Capacity(1, 1000))
    monkeypatch.setattr(idle_workers, "measure_processes", lambda *_, is_exact: 100)
    monkeypatch.setattr(
        idle_workers, "measure_machine_memory", lambda: (machine.used, 1000, machine.is_short)
    )
    return machine


def count_kept(machine, idle_ns=SECOND, is_confined=False):
    fields = {"pid": os.getpid(), "batches": (), "is_retired": False, "is_confined": is_confined}
    workers = [Mock(since=since, **fields) for since in (3, 2, 1, 0)]
    cache = idle_workers.IdleWorkers(machine.capacity)
    while victim := cache.choose_victim(idle_ns, workers):
        assert victim is workers.pop()
    return len(workers)


@pytest.mark.parametrize(
    ("reserved", "used", "kept"),
    [(0, 400, 4), (0, 850, 3), (0, 1000, 2), (500, 400, 3), (850, 400, 1), (1000, 400, 0)],
)
def test_the_least_recently_used_give_way(machine, reserved, used, kept):
    machine.used = used
    machine.capacity.acquire("call", Needs(memory=reserved))
    assert count_kept(machine) == kept


def test_only_extra_workers_give_way_when_memory_is_short(machine):
    machine.is_short = True
    assert count_kept(machine) == 2


def test_a_check_reads_the_cgroups_once(machine, monkeypatch):
    read_cgroups = Mock(return_value=[])
    monkeypatch.setattr("zlb.drivers.system.cgroups.read_cgroups", read_cgroups)
    monkeypatch.setattr("psutil.virtual_memory", lambda: Mock(total=1000, available=600))
    monkeypatch.setattr(idle_workers, "measure_machine_memory", measure_machine_memory)
    assert (count_kept(machine), read_cgroups.call_count) == (4, 1)


def test_a_worker_does_not_give_way_to_its_own_next_call(machine):
    machine.capacity.acquire("call", Needs(memory=1000))
    assert count_kept(machine, idle_ns=10) == 4


def test_extra_workers_are_bounded_and_never_confined(machine, monkeypatch):
    monkeypatch.setattr(idle_workers, "EXTRA_WORKERS_MAX", 1)
    assert count_kept(machine) == 3
    assert count_kept(machine, is_confined=True) == 2


@pytest.mark.slow
def test_four_programs_keep_their_workers_until_the_memory_is_reserved(machine):
    with closing(WorkerPool(1, capacity=machine.capacity)) as pool:
        groups = [WorkerGroup() for _ in range(4)]
        pids = [run(pool, group, os.getpid) for group in groups]
        assert [run(pool, group, os.getpid) for group in groups] == pids
        machine.capacity.acquire("call", Needs(memory=850))
        wait_until(lambda: pool.pids() == pids[-1:])


@pytest.mark.slow
def test_a_worker_whose_call_waits_for_memory_is_not_restarted(machine):
    capacity = Capacity(2, 1 << 30)
    calls = [Call(time.sleep, 600) for _ in range(2)]
    for call in calls:
        call.memory = capacity.memory
    with closing(WorkerPool(2, capacity=capacity)) as pool:
        pool.submit(WorkerGroup(capacity=capacity), calls)
        pids = pool.pids()
        time.sleep(0.6)
        assert len(pids) == 2 and pool.pids() == pids


@pytest.fixture
def gpu_call(monkeypatch, tmp_path):
    monkeypatch.setenv(CUDA, "4,5")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setattr("zlb.calls.pool.worker_pool.GPU_WORKER_IDLE_NS", 0)
    call = Call(os.getpid)
    call.gpus = WHOLE_DEVICE
    call.devices = ("4",)
    return call


@pytest.mark.slow
def test_by_default_an_idle_worker_leaves_its_gpu_to_other_software(gpu_call):
    with closing(WorkerPool(1)) as pool:
        pool.submit(WorkerGroup(device_locks=DeviceLocks(find_gpus())), [gpu_call])
        pid = gpu_call.result()
        wait_until(lambda: not psutil.pid_exists(pid))


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="not applicable: needs inotify")
@pytest.mark.parametrize("rival", ["process", "plain call", "owner"])
def test_a_peers_worker_keeps_its_gpu_until_it_is_wanted(gpu_call, rival):
    others = DeviceLocks(find_gpus())
    with closing(WorkerPool(1, LendingPolicy(nice=0, keeps_gpus=True))) as pool:
        pool.submit(WorkerGroup(device_locks=DeviceLocks(find_gpus())), [gpu_call])
        pid = gpu_call.result()
        assert others.is_available("5")
        time.sleep(1.2)  # for a check
        assert pool.pids() == [pid]
        if rival == "process":
            assert not others.is_available("4")
        elif rival == "plain call":
            pool.submit(WorkerGroup(), [Call(time.sleep, 600)])
        else:
            pool.pause(True)
        wait_until(lambda: not psutil.pid_exists(pid))
        wait_until(lambda: others.is_available("4"))
