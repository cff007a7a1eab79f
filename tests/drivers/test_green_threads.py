"""A `Grid` in a program whose threads are greenlets."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from tests.support.processes import ENOUGH_S, Peer, free_endpoints
from zlb import Grid

MODEL = """
import zlb

@zlb.task
def double(x):
    return 2 * x
"""
PROGRAM = """
import os, sys
if sys.argv[1] == "late":  # as with gunicorn --preload
    import zlb.api.grid, zlb.search.direct_search, zlb.drivers.kernel_threads, zlb.drivers.step_thread
from gevent import monkey
monkey.patch_all()
import gevent, model, zlb
from zlb.drivers.bus import socket_poller

socket_poller.POLLED_MAX = 0  # as with many peers
vars(os).pop("pidfd_open", None)  # as in conda's Python
nice = os.nice(0)
for where in 1, sys.argv[2]:
    with zlb.Grid(where, wait=60) as grid:
        serving = grid.options(balance=True)
        clients = [gevent.spawn(lambda x: serving.submit("double", x).result(), x) for x in range(5)]
        assert [client.get() for client in clients] == [0, 2, 4, 6, 8]
        assert grid.submit(abs, -1).result() == 1
        assert grid.search("sha256", range(1000), difficulty=1).result()
assert os.nice(0) == nice
"""


@pytest.mark.slow
@pytest.mark.parametrize("patching", ["first", "late"])
def test_requests_calls_and_searches_work_under_gevent(spawn, environment, tmp_path, patching):
    pytest.importorskip("gevent")
    (tmp_path / "model.py").write_text(MODEL)
    (endpoint,) = free_endpoints(1)
    path = {"PYTHONPATH": str(tmp_path)}
    options = "--listen", endpoint, "--slots=1", "--nice=0", "--simd=hashlib", "--tasks=model"
    spawn(Peer, "zlb.cli.commands.peer", *options, more=path, prefix=("env",)).wait_for("serving the tasks")
    command = [sys.executable, "-c", PROGRAM, patching, endpoint]
    assert subprocess.call(command, env={**environment, **path}, timeout=4 * ENOUGH_S) == 0


def test_eventlet_is_refused(monkeypatch):
    patcher = SimpleNamespace(is_monkey_patched=lambda module: False)
    monkeypatch.setitem(sys.modules, "eventlet.patcher", patcher)
    Grid(1).shutdown()
    patcher.is_monkey_patched = {"thread"}.__contains__
    with pytest.raises(RuntimeError, match="eventlet"):
        Grid(1)
    with ThreadPoolExecutor(1) as engine, Grid(engine=engine) as grid:
        assert grid.submit(abs, -1).result(ENOUGH_S) == 1
