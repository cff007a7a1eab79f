"""A `Grid` in a program that gevent has patched, wholly or in part."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

import pytest

from tests.support.processes import ENOUGH_S, Peer, free_endpoints, spawning
from zlb import Grid

MODEL = """
import zlb

@zlb.task
def double(x):
    return 2 * x
"""
PROGRAM = """
import contextlib, os, subprocess, sys
patching, endpoint = sys.argv[1:]
if patching.startswith("late"):  # as with gunicorn --preload
    import zlb.api.grid, zlb.search.direct_search, zlb.drivers.kernel_threads, zlb.drivers.step_thread
from gevent import monkey
exec(patching.removeprefix("late "), vars(monkey))
import gevent, model, zlb
from zlb.drivers.bus import socket_poller
from zlb import green_threads
from zlb.tasks.requests import connection

socket_poller.POLLED_MAX = 0  # as with many peers
vars(os).pop("pidfd_open", None)  # as in conda's Python
nice = os.nice(0)


def decode_when_others_have_run(*arguments, decode=connection.read_answer):
    while not turns:  # nothing here lets another greenlet of this thread run
        monkey.get_original("time", "sleep")(0.01)
        decoding.append(True)
    return decode(*arguments)


for where in 1, endpoint:
    with zlb.Grid(where, wait=60) as grid:
        serving = grid.options(balance=True)
        clients = [gevent.spawn(lambda x: serving.submit("double", x).result(), x) for x in range(5)]
        assert [client.get() for client in clients] == [0, 2, 4, 6, 8]
        assert grid.submit(abs, -1).result() == 1
        assert grid.options(outputs=["out"]).submit(os.system, "echo 1 > out").result() == 0
        assert list(grid.map(abs, [-1, -2], checkpoint=f"journal{where == 1}")) == [1, 2]
        if where == 1:  # another thread starts the next worker
            opened = len(os.listdir("/dev/fd"))
            assert isinstance(grid.options(retries=2).submit(os._exit, 3).exception(), zlb.WorkerLost)
            while len(os.listdir("/dev/fd")) > opened:
                green_threads.sleep(0.01)
        else:
            turns, decoding = [], []
            connection.read_answer = decode_when_others_have_run
            large = serving.submit("double", [0.5] * 20_000)
            while not decoding:
                gevent.sleep(0.01)
            turns.append(True)
            assert large.result() == [0.5] * 40_000
        assert grid.search("sha256", range(1000), difficulty=1).result()
with zlb.Pool(1) as pool:
    called = []
    assert pool.apply_async(abs, [-7], callback=called.append).get() == called[0] == 7
assert os.nice(0) == nice
with contextlib.suppress(subprocess.CalledProcessError):
    green_threads.find_subprocess().check_call(["false"])
    sys.exit("its failure was not noticed")
"""
PATCHINGS = [
    "patch_all()",
    "late patch_all()",
    "late patch_all(thread=False)",
    "patch_all(thread=False, select=False)",  # as `import grequests` does
    "patch_thread()",
    "patch_all(subprocess=False)",
]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    site = tmp_path_factory.mktemp("site")
    (site / "model.py").write_text(MODEL)
    return {"PYTHONPATH": str(site)}


@pytest.fixture(scope="module")
def endpoint(environment, site):
    pytest.importorskip("gevent")
    (endpoint,) = free_endpoints(1)
    options = "--listen", endpoint, "--slots=1", "--nice=0", "--simd=hashlib", "--tasks=model"
    with spawning(environment) as spawn:
        spawn(Peer, "zlb.cli.commands.peer", *options, more=site, prefix=("env",)).wait_for(
            "serving the tasks"
        )
        yield endpoint


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize("patching", PATCHINGS)
def test_requests_calls_and_searches_work_under_gevent(environment, site, endpoint, tmp_path, patching):
    command = [sys.executable, "-c", PROGRAM, patching, endpoint]
    assert subprocess.call(command, env=environment | site, cwd=tmp_path, timeout=4 * ENOUGH_S) == 0


COMPILING = """
import sys
from gevent import monkey
exec(sys.argv[1], vars(monkey))
import gevent
from zlb.kernels.functions import compiler_process, native_loop
from zlb.kernels.functions.background import Background
from zlb.kernels.targets import compile_cache

gevent.sleep()  # starts the event loop
spec = native_loop.FunctionSpec("0", "define i64 @kernel(i64 %frame) { ret i64 0 }")
Background(lambda: compiler_process.fill_cache(spec)).join()
assert compile_cache.contains(spec)
"""


@pytest.mark.sampled(3)
@pytest.mark.slow
@pytest.mark.parametrize("patching", [name for name in PATCHINGS if not name.startswith("late")])
def test_long_kernels_are_compiled_in_a_child_under_gevent(environment, tmp_path, patching):
    pytest.importorskip("gevent")
    cache = {"ZLB_KERNEL_DIR": str(tmp_path)}
    subprocess.check_call(
        [sys.executable, "-c", COMPILING, patching], env=environment | cache, timeout=ENOUGH_S
    )


WITHOUT_THREADS = """
from gevent import monkey
monkey.patch_all()
import gevent, gevent.threadpool
from zlb.green_threads import compute_aside

def refuse(*_):
    raise RuntimeError("can't start new thread")

def fail():
    calls.append("failed")
    raise RuntimeError

calls, start = [], gevent.threadpool.start_new_thread
gevent.threadpool.start_new_thread = refuse
for number in range(30):  # more than the pool has room for
    assert compute_aside(lambda: calls.append(number) or number) == number
gevent.threadpool.start_new_thread = start
try:
    compute_aside(fail)
except RuntimeError:
    gevent.get_hub().threadpool.join()
    print(calls == [*range(30), "failed"])
"""


@pytest.mark.slow
def test_long_computations_run_once_even_if_no_thread_can_start():
    pytest.importorskip("gevent")
    assert subprocess.check_output([sys.executable, "-c", WITHOUT_THREADS], timeout=ENOUGH_S) == b"True\n"


def test_eventlet_is_refused(monkeypatch):
    patcher = SimpleNamespace(is_monkey_patched=lambda module: False)
    monkeypatch.setitem(sys.modules, "eventlet.patcher", patcher)
    Grid(1).shutdown()
    patcher.is_monkey_patched = {"thread"}.__contains__
    with pytest.raises(RuntimeError, match="eventlet"):
        Grid(1)
    with ThreadPoolExecutor(1) as engine, Grid(engine=engine) as grid:
        assert grid.submit(abs, -1).result(ENOUGH_S) == 1
