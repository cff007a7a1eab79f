"""A program means the same on every kind of grid. `test_api_behind_nat.py` runs this file on one more."""

import ctypes
import functools
import operator
import os
import signal
import subprocess
import sys
import time
from concurrent.futures import Future
from contextlib import ExitStack
from pathlib import Path

import numpy as np
import pytest

import zlb
from tests.support.nodes import RunningNode
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.sampled(2)]
DEADLINE_S = 60
REMOTE = os.environ.get("TEST_API_ENDPOINT")
NOT_IN_A_SANDBOX = {
    "test_a_call_starts_as_often_as_retries_allows": "its calls write to the test's directory",
    "test_each_run_has_its_own_workers_and_the_right_directory": "each sandbox has its own pids and directory",
    "test_a_killed_program_frees_its_workers": "the pid is that of the sandbox's namespace",
}


@pytest.fixture(autouse=True)
def skip_exceptions(request, where):
    if request.node.callspec.params["where"] == "sandbox" and request.node.originalname in NOT_IN_A_SANDBOX:
        pytest.skip(f"not applicable: {NOT_IN_A_SANDBOX[request.node.originalname]}")


@pytest.fixture(scope="module", params=["nat"] if REMOTE else ["local", "peers", "tracker", "sandbox"])
def where(request, state_dir, tmp_path_factory):
    """The argument of a `Grid` with two slots."""
    if request.param in ("nat", "local"):
        yield REMOTE or 2
        return
    with ExitStack() as stack:
        stack.enter_context(pytest.MonkeyPatch.context()).setenv("ZLB_STATE_DIR", state_dir)

        def start(command, *arguments):
            node = RunningNode(command, "--listen", "tcp://127.0.0.1:*", *arguments)
            stack.callback(node.end)
            return node

        if request.param == "sandbox":
            request.getfixturevalue("working_sandbox")
            with pytest.MonkeyPatch.context() as patch:  # another key, so that it does not trust ours
                patch.setenv("ZLB_STATE_DIR", str(tmp_path_factory.mktemp("volunteer")))
                gates = "--allow-read", str(tmp_path_factory.getbasetemp())
                peer = start("peer", "--nice", "0", "--slots", "2", "--sandbox", *gates)
            yield peer.endpoint
            return
        if request.param == "peers":
            first = start("peer", "--nice", "0", "--slots", "1")
            peer = start("peer", "--nice", "0", "--slots", "1", "--peer", first.endpoint)
        else:
            first = start("tracker", "--data", str(tmp_path_factory.mktemp("log")), "--bootstrap")
            peer = start("peer", "--nice", "0", "--slots", "2", "--tracker", first.endpoint)
        peer.wait_for(f"{first.node} joined\n")
        yield first.endpoint


@pytest.fixture(scope="module")
def grid(where):
    with zlb.Grid(where) as grid:
        wait_until(lambda: grid.count_slots() == 2)
        yield grid


def make_gate(path):
    """Return a function that blocks until `path` exists. It does not make workers import this module."""

    def wait():
        while not path.exists():
            time.sleep(0.01)

    return wait


@pytest.mark.sampled(3)
def test_results_and_exceptions(grid):
    assert [future.result() for future in [grid.submit(pow, n, 2) for n in range(500)]] == [
        n * n for n in range(500)
    ]
    assert list(grid.map(abs, range(5_000), chunksize=7)) == list(range(5_000))
    assert isinstance(grid.submit(divmod, 1, 0).exception(), ZeroDivisionError)
    assert isinstance(grid.options(timeout=0.05).submit(signal.pause).exception(), TimeoutError)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("retries", [0, 1])
def test_a_call_starts_as_often_as_retries_allows(grid, tmp_path, retries):
    def die(n):
        if n == 40:
            (tmp_path / str(os.getpid())).touch()
            os._exit(1)

    with pytest.raises(zlb.WorkerLost):
        list(grid.options(retries=retries).map(die, range(99)))
    assert len(os.listdir(tmp_path)) == retries + 1


def test_output_is_live_separate_and_complete(grid, capsys, tmp_path):
    wait, lines = make_gate(tmp_path / "go"), "".join(f"{n} {'€' * 20}\n" for n in range(5_000))
    future = grid.submit(lambda: (print("started", file=sys.stderr), wait(), print(lines, end="")))
    wait_until(lambda: future.running() and "started\n" in sys.stderr.getvalue())
    (tmp_path / "go").touch()
    future.result()
    # Calls that an earlier test has cancelled on this grid may still print, so only this call's lines count.
    out, err = capsys.readouterr()
    assert (out.count(lines), out.count("€"), out.count("started")) == (1, lines.count("€"), 0)
    assert (err.count("started\n"), err.count("€")) == (1, 0), err[-2_000:]
    futures = [grid.submit(print, n) for n in range(100)]
    assert [future.result() or future.output for future in futures] == [f"{n}\n" for n in range(100)]


def test_the_output_of_c_libraries_arrives(grid):
    future = grid.submit(lambda: ctypes.CDLL(None).printf(b"from C"))
    assert (future.result(), future.output) == (6, "from C")


def test_arguments_are_writable_snapshots(grid):
    table, futures = np.zeros(300_000), []
    for n in range(6):
        table[1] = n // 2
        futures.append(grid.submit(operator.iadd, table, 1))
    assert [future.result()[1] for future in futures] == [1, 1, 2, 2, 3, 3]
    assert futures[0].result().flags.writeable


def test_a_function_sees_its_variables_as_they_were_at_submit(grid):
    number, items, futures = 0, [], []
    functions = (lambda: number), (lambda: len(items))
    for number in range(3):
        futures += map(grid.submit, functions)
        items.append(number)
    assert [future.result() for future in futures] == [0, 0, 1, 1, 2, 2]


def test_put_shares_read_only_memory_until_the_handle_is_dropped(grid):
    def inspect(nested):
        base = table = nested[0]["table"]
        while not hasattr(base, "path"):
            base = base.obj if isinstance(base, memoryview) else base.base
        return table.sum(), table.flags.writeable, base.path

    table = np.ones(300_000)
    handle = grid.put({"table": table})
    table[:] = 0
    futures = [grid.submit(inspect, [handle]) for _ in range(8)]
    sums, writable, files = map(set, zip(*(future.result() for future in futures), strict=True))
    assert (sums, writable, len(files)) == ({300_000}, {False}, len({future.where for future in futures}))
    del handle
    wait_until(lambda: not any(map(os.path.exists, files)))
    assert list(grid.map(functools.partial(operator.getitem, grid.put("ab")), [0, 1])) == ["a", "b"]


@pytest.mark.parametrize("beside", [None, lambda: "needs cloudpickle"])
def test_put_shares_arrays_of_any_layout(grid, tmp_path, beside):
    table = np.arange(12).reshape(3, 4)
    np.save(tmp_path / "table.npy", table)
    mapped, times = np.load(tmp_path / "table.npy", mmap_mode="r"), table.astype("datetime64[s]")
    arrays = [table.T, table[::2, :-1], mapped, times, times[:, 1], np.array(5, "timedelta64[D]")]

    def describe(shared):
        return [(array.tolist(), array.dtype, array.flags.writeable) for array in shared[0]]

    described = grid.submit(describe, grid.put((arrays, beside))).result()
    assert described == [(array.tolist(), array.dtype, False) for array in arrays]


def test_a_future_as_an_argument_ignores_later_changes_of_its_result(grid):
    gate, foreign = Future(), Future()
    foreign.set_result([0])
    finished, pending = grid.submit(lambda: [0]), grid.submit(lambda _: [0], gate)
    finished.result()
    slow = Future()
    call = grid.submit(lambda *values: values[:3], finished, pending, foreign, slow)
    gate.set_result(None)
    for future in (finished, pending, foreign):
        future.result()[0] = 99
    slow.set_result(None)
    assert call.result() == ([0], [0], [0])
    assert grid.submit(list, finished).result() == [99]


def test_futures_are_arguments(grid):
    last = first = Future()
    for _ in range(50):
        last = grid.submit(operator.add, last, 1)
    items = [last, 5]
    total, mapped = grid.submit(sum, items, start=last), grid.map(abs, [last, -1])
    items.clear()
    assert grid.submit(abs, -1).result() == 1
    first.set_result(0)
    assert (total.result(), list(mapped)) == (105, [50, 1])
    assert isinstance(grid.submit(abs, grid.submit(divmod, 1, 0)).exception(), ZeroDivisionError)
    dependent = grid.submit(abs, cancelled := Future())
    cancelled.cancel()
    wait_until(dependent.cancelled)


def test_calls_queued_behind_an_unexpectedly_long_one_move(grid, tmp_path):
    def step(action):
        action()

    grid.submit(step, int).result()
    actions = [make_gate(tmp_path / "go"), *[int] * 40]
    blocked, *others = [grid.submit(step, action) for action in actions]
    assert [future.result(DEADLINE_S) for future in others] == [None] * 40
    assert blocked.cancel()


@pytest.mark.sampled(3)
def test_nested_grids_do_not_wait_for_the_slots_of_their_callers(grid, where, request):
    def outer(arguments):
        with zlb.Grid(*arguments) as inner:
            return inner.submit(abs, -1).result()

    is_cut_off = request.node.callspec.params["where"] in ("nat", "sandbox")
    assert list(grid.map(outer, [() if is_cut_off else (where,)] * 2, timeout=DEADLINE_S)) == [1, 1]


def test_each_run_has_its_own_workers_and_the_right_directory(grid, where, tmp_path, monkeypatch):
    earlier = {future.result() for future in [grid.submit(os.getpid) for _ in range(9)]}
    monkeypatch.chdir(tmp_path)
    with zlb.Grid(where) as other:
        pid, directory, files = other.submit(lambda: (os.getpid(), Path.cwd(), os.listdir())).result()
    assert (pid in earlier, directory == tmp_path, files) == (False, not REMOTE, [])
    wait_until(lambda: not (REMOTE and directory.exists()))


SCRIPT = """
import os, signal, socket, sys, zlb, package
socket.setdefaulttimeout(0.001)
signal.signal(signal.SIGCHLD, signal.SIG_IGN)
signal.signal(signal.SIGPIPE, signal.SIG_DFL)
sys.modules["blocked"] = None
MODEL, WORKER, STATE = None, None, []

def prepare(name):
    global MODEL, WORKER
    MODEL, WORKER = name, os.urandom(8)
    STATE.append(package.read())

with zlb.Grid({where!r}, initializer=prepare, initargs=["model"], max_tasks_per_child=1) as grid:
    workers, seen = zip(*grid.map(lambda _: (WORKER, (MODEL, *STATE)), range(3)))
    print(len(set(workers)), *set(seen), type(grid.options(retries=0).submit(os._exit, 1).exception()).__name__)
"""


@pytest.mark.sampled(3)
def test_a_script_with_an_initializer_package_data_and_odd_settings(where, tmp_path):
    (package := tmp_path / "package").mkdir()
    (package / "data.txt").write_text("data")
    (package / "__init__.py").write_text("def read(): return open(__path__[0] + '/data.txt').read()")
    (script := tmp_path / "script.py").write_text(SCRIPT.format(where=where))
    printed = subprocess.check_output([sys.executable, script], text=True, timeout=2 * DEADLINE_S)
    assert printed == "3 ('model', 'data') WorkerLost\n"


POOL_SCRIPT = """
import multiprocessing, zlb

def square(n):
    return n * n

def squares():
    with multiprocessing.get_context("fork").Pool(1) as pool:
        return pool.map(square, [2, 3])

with zlb.Grid({where!r}) as grid:
    print(*(grid.submit(call).result() for call in (squares, lambda: square(4), squares)))
"""


@pytest.mark.sampled(3)
def test_a_call_can_pass_functions_of_the_script_to_multiprocessing(where):
    command = [sys.executable, "-P", "-c", POOL_SCRIPT.format(where=where)]
    assert subprocess.check_output(command, text=True, timeout=2 * DEADLINE_S) == "[4, 9] 16 [4, 9]\n"


def test_a_killed_program_frees_its_workers(where):
    call = "lambda: print(os.getpid()) or signal.pause()"
    code = f"import os, signal, zlb; zlb.Grid({where!r}).submit({call}).result()"
    with subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE) as program:
        worker = int(program.stdout.readline())
        program.kill()
    wait_until(lambda: not os.path.exists(f"/proc/{worker}"))
