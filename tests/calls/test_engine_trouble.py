"""Errors of a cluster's client library reach the program. Mocks stand for the libraries."""

import sys
import threading
from concurrent.futures import Future
from unittest.mock import Mock

import pytest

from zlb.calls.engines import adapters, connection
from zlb.calls.engines.address import parse_engine


@pytest.mark.parametrize(("raised", "seen"), [(EOFError, adapters.EngineWorkerDied), (KeyError, KeyError)])
def test_only_the_death_of_a_worker_is_reported_as_one(raised, seen):
    task, future = Future(), Future()
    task.set_exception(raised("the cause"))
    adapters._copy_outcome(future, (EOFError,), task)
    with pytest.raises(seen, match="the cause"):
        future.result(0)


def test_task_that_dask_repeats_by_itself_does_not_run_again(monkeypatch):
    started = threading.Event()
    monkeypatch.setitem(sys.modules, "distributed", Mock(Event=lambda name: started))
    assert adapters._run_once(b"key", abs, -1) == 1
    with pytest.raises(adapters.EngineWorkerDied):
        adapters._run_once(b"key", abs, -1)


def test_programs_own_connection_to_ray_is_not_replaced(monkeypatch):
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    ray = Mock(is_initialized=lambda: True)
    with pytest.raises(ConnectionError, match="pass engine=ray instead"):
        connection._open_ray(ray, parse_engine("ray:auto"))
    ray.init.assert_not_called()


def test_request_to_a_silent_cluster_times_out():
    answered = threading.Event()
    with pytest.raises(TimeoutError, match="no answer within 1 s"):
        connection._call_within(1, answered.wait)
    answered.set()
