"""`zlb.Grid` on this machine: results, failures, cancelling, and the end."""

import asyncio
import errno
import functools
import gc
import importlib
import itertools
import math
import os
import signal
import subprocess
import sys
import textwrap
import threading
import time
import tracemalloc
import weakref
from concurrent.futures import CancelledError, ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

import zlb
from tests.support.waiting import wait_until
from zlb.calls.pool import worker_handle
from zlb.store.scratch import scratch_directory

pytestmark = pytest.mark.slow

DEADLINE_S = 30


@pytest.fixture(scope="module")
def grid():
    with zlb.Grid(2) as grid:
        yield grid


def run_script(text, **options):
    script = textwrap.dedent(text)
    return subprocess.Popen([sys.executable, "-c", script], stdout=-1, stderr=-1, text=True, **options)


def ends_within(seconds, *pids):
    """Whether these processes are gone by then."""
    deadline = time.monotonic() + seconds
    waiting = threading.Event()
    while any(os.path.exists(f"/proc/{pid}") for pid in pids):
        if time.monotonic() > deadline:
            return False
        waiting.wait(0.01)
    return True


def test_functions_of_the_script_travel_with_what_they_use(grid):
    factor = 3
    assert grid.submit(lambda x, by: x * by * factor, 5, by=2).result() == 30


def test_classes_stay_as_they_are_when_their_objects_come_back(grid):
    kinds = {}

    class Shape:
        __slots__ = ()

        def __init_subclass__(cls):
            kinds[cls.__name__] = cls

    class Point(Shape):
        __slots__ = ("x",)
        made = 0

        def __init__(self, x):
            self.x = x
            type(self).made += 1

    init = Point.__init__
    point = grid.submit(Point, 3).result()
    assert (type(point), point.x) == (Point, 3)
    assert (Point.__init__, Point.made, kinds) == (init, 0, {"Point": Point})


def test_generic_functions_and_cached_properties_travel(grid):
    class Circle:
        @functools.cached_property
        def area(self):
            return 3

    @functools.singledispatch
    def name(value):
        return "something"

    name.register(int, lambda value: "a number")
    assert list(grid.map(name, [1, "x"])) == ["a number", "something"]
    assert grid.submit(lambda: Circle().area).result() == 3


def test_a_process_loads_what_functions_cache_once(grid):
    @functools.cache
    def load():
        return os.urandom(8)

    def use(n):
        return os.getpid(), load()

    used = {grid.submit(use, n).result() for n in range(20)} | {*grid.map(use, range(2_000))}
    assert len(used) == len({pid for pid, _ in used}) <= 2


def test_a_cached_function_may_call_itself_and_keeps_the_size_of_its_cache(grid):
    @functools.lru_cache(maxsize=50, typed=True)
    def fibonacci(n):
        return n if n < 2 else fibonacci(n - 1) + fibonacci(n - 2)

    def use():
        return fibonacci(90), fibonacci.cache_parameters()

    assert grid.submit(use).result() == (2880067194370816120, {"maxsize": 50, "typed": True})


def test_a_module_that_was_changed_and_loaded_anew_is_so_in_calls(grid, tmp_path, monkeypatch):
    assert grid.submit(abs, -1).result() == 1  # its processes look for modules where this one did then
    (tmp_path / "zlb_test_answers.py").write_text("def answer():\n    return 1")
    monkeypatch.syspath_prepend(tmp_path)
    answers = importlib.import_module("zlb_test_answers")
    assert grid.submit(answers.answer).result() == 1
    (tmp_path / "zlb_test_answers.py").write_text("def answer():\n    return 42")
    importlib.reload(answers)
    assert grid.submit(answers.answer).result() == 42


def test_a_map_gives_results_in_order_and_has_a_length(grid):
    results = grid.map(lambda x, y: x - y, range(3_000), itertools.count())
    with pytest.raises(TypeError):
        len(results)
    assert set(results) == {0}
    results = grid.map(abs, range(-3_000, 0))
    assert len(results) == 3_000
    assert list(results) == list(range(3_000, 0, -1))


def test_a_map_reads_no_further_ahead_than_it_was_told(grid):
    read = itertools.count()
    results = grid.map(abs, read, buffersize=10)
    assert [next(results) for _ in range(100)] == list(range(100))
    assert next(read) <= 111
    results.close()


def test_long_calls_start_first_and_results_keep_their_order(grid):
    costs = [1, 5, 3]
    assert list(grid.map(str, "abc", costs=costs)) == ["a", "b", "c"]
    with zlb.Grid(1) as one:
        assert list(one.map(lambda x: x, "abc", costs=costs, ordered=False)) == ["b", "c", "a"]


def test_exceptions_arrive_as_themselves_with_the_remote_traceback(grid):
    class OwnError(Exception):
        def __init__(self, code, *, why):
            super().__init__(f"{code}: {why}")
            self.code = code

    def fail():
        raise OwnError(7, why="lost")

    with pytest.raises(OwnError, match=r"^7: lost$") as caught:
        grid.submit(fail).result()
    assert caught.value.code == 7
    assert 'in fail\n    raise OwnError(7, why="lost")' in str(caught.value.__cause__)

    def fail_together():
        raise ExceptionGroup("both", [OwnError(8, why="late"), KeyError()])

    assert [str(one) for one in grid.submit(fail_together).exception().exceptions] == ["8: late", ""]
    results = grid.map(lambda x: 1 // x, [1, 0, 1])
    assert next(results) == 1
    with pytest.raises(ZeroDivisionError):
        next(results)
    with pytest.raises(RuntimeError, match="a call raised StopIteration"):
        list(grid.map(next, [iter([1]), iter([])]))


def test_awaiting_a_call_passes_on_its_exception_and_cancellation(grid):
    async def main():
        with pytest.raises(RuntimeError, match="a call raised StopIteration"):
            await asyncio.wait_for(grid.submit(next, iter([])), 60)
        with pytest.raises(ZeroDivisionError):
            await grid.submit(divmod, 1, 0)
        abandoned = grid.submit(time.sleep, 60)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(abandoned, 0.01)
        assert abandoned.cancelled()
        with pytest.raises(asyncio.CancelledError):
            await abandoned

    asyncio.run(main())


def test_what_a_call_prints_is_shown_and_kept(grid, capsys):
    future = grid.submit(print, "hello")
    future.result()
    assert future.output == "hello\n"
    assert capsys.readouterr().out == "hello\n"


def test_calls_share_large_arguments_and_let_go_of_them(grid, tmp_path):
    def wait(path):
        while not path.exists():
            time.sleep(0.01)

    table, names = np.zeros(1 << 20), [f"name {n}" for n in range(100_000)]
    running = [grid.submit(wait, tmp_path / "go") for _ in range(2)]
    tracemalloc.start()
    gc.disable()
    try:
        futures = [grid.submit(lambda table, names, n: n, table, names, n) for n in range(10)]
        held = tracemalloc.get_traced_memory()[0]
        (tmp_path / "go").touch()
        assert [future.result() for future in running + futures] == [None, None, *range(10)]
        assert list(grid.map(len, [table] * 9)) == [len(table)] * 9
        assert held < 2 * table.nbytes
        wait_until(lambda: tracemalloc.get_traced_memory()[0] <= table.nbytes)
    finally:
        gc.enable()
        tracemalloc.stop()


def test_what_cannot_travel_is_named(grid):
    class Client:
        def __init__(self):
            self.lock = threading.Lock()

        def call(self):
            pass

    with pytest.raises(TypeError, match=r"argument 2 of print .*attribute lock of a Client.*lock"):
        grid.submit(print, 1, Client())
    with pytest.raises(
        TypeError, match="variable self of a method, attribute lock of a Client, which is a lock"
    ):
        grid.submit(Client().call)
    with pytest.raises(TypeError, match="argument 1 of str"):
        list(grid.map(str, [threading.Lock()]))
    with pytest.raises(TypeError, match="the result, a lock, cannot be sent back"):
        grid.submit(threading.Lock).result()


def test_a_running_call_is_cancelled_at_once(grid):
    def spin():
        while True:
            pass

    future = grid.submit(spin)
    wait_until(future.running)
    assert future.cancel() and future.cancelled()
    with pytest.raises(CancelledError):
        future.result()
    with pytest.raises(TimeoutError, match=r"spin\(\) took longer than 0.1 s"):
        grid.options(timeout=0.1).submit(spin).result(DEADLINE_S)
    assert list(grid.map(abs, [1, 2])) == [1, 2]


def test_a_call_that_ignores_sigint_is_killed(grid):
    def ignore(path):
        import signal

        signal.signal(signal.SIGINT, signal.SIG_IGN)
        open(path, "w").close()
        while True:
            pass

    with pytest.raises(TimeoutError):
        grid.options(timeout=0.1).submit(ignore, os.devnull).result(DEADLINE_S)


def test_a_call_that_ends_its_process_is_lost_after_three_tries_and_the_grid_goes_on(grid, tmp_path):
    def die(path):
        with open(path, "a") as file:
            file.write("x")
        print("last words")
        os.kill(os.getpid(), signal.SIGKILL)

    with pytest.raises(zlb.WorkerLost, match=r"(?s)die\(.*3 times, the last time by SIGKILL .*last words"):
        grid.submit(die, tmp_path / "tries").result(DEADLINE_S)
    assert (tmp_path / "tries").read_text() == "xxx"
    with pytest.raises(zlb.WorkerLost, match="exit status 3"):
        grid.options(retries=0).submit(os._exit, 3).result(DEADLINE_S)
    assert grid.submit(abs, -1).result() == 1


def test_a_call_fails_if_no_process_can_be_started(monkeypatch):
    def refuse(*arguments, **options):
        raise BlockingIOError(errno.EAGAIN, "too many processes")

    with zlb.Grid(1) as grid:
        monkeypatch.setattr(subprocess, "Popen", refuse)
        with pytest.raises(zlb.JobFailed, match="no process could be started: too many processes"):
            grid.submit(abs, -1).result(DEADLINE_S)


def test_a_process_that_holds_much_is_kept_while_there_is_memory(monkeypatch):
    monkeypatch.setattr(worker_handle, "memory_here", lambda: 1)
    with zlb.Grid(1) as grid:
        assert grid.submit(os.getpid).result() == grid.submit(os.getpid).result()


def test_one_death_costs_a_map_nothing_but_time(grid, tmp_path):
    def die_once(n, mark):
        if n == 500 and not mark.exists():
            mark.touch()
            os.kill(os.getpid(), signal.SIGKILL)
        return n

    assert list(grid.map(die_once, range(1_000), itertools.repeat(tmp_path / "mark"))) == list(range(1_000))


def test_a_call_that_forks_or_prints_much_does_no_harm(grid):
    assert isinstance(grid.submit(os.fork).result(), int)
    future = grid.submit(lambda: print("x" * 99 + "\n", end="") or print("y" * 10_000_000))
    assert future.result() is None
    assert future.output.endswith("yyy\n") and len(future.output) <= 64 * 1024


def test_memory_can_be_limited(grid):
    with pytest.raises(MemoryError):
        grid.options(memory=200 << 20).submit(bytearray, 1 << 30).result()
    assert grid.submit(lambda: len(bytearray(1 << 28))).result() == 1 << 28


def test_futures_can_be_awaited():
    async def main():
        async with zlb.Grid(1) as grid:
            return await grid.submit(abs, -1)

    assert asyncio.run(main()) == 1


def test_short_calls_do_not_wait_behind_a_long_one_while_another_process_is_idle(grid, tmp_path):
    gate = tmp_path / "gate"
    os.mkfifo(gate)
    long = grid.submit(gate.read_text)  # until somebody writes there
    assert sum(grid.map(abs, range(5_000), timeout=DEADLINE_S)) == sum(range(5_000))
    gate.write_text("go on")
    assert long.result(DEADLINE_S) == "go on"


def test_threads_can_share_the_results_of_a_map(grid):
    results = grid.map(abs, range(3_000), timeout=DEADLINE_S)
    with ThreadPoolExecutor(4) as readers:
        parts = [readers.submit(list, results) for _ in range(4)]
    assert sorted(itertools.chain(*(part.result() for part in parts))) == list(range(3_000))


def test_a_call_that_a_signal_interrupts_ends(grid):
    with pytest.raises(CancelledError, match="was interrupted by SIGINT"):
        grid.submit(signal.raise_signal, signal.SIGINT).result(DEADLINE_S)


def test_an_exception_of_the_input_comes_after_the_results_of_what_was_read(grid, caplog):
    def read():
        yield from (-1, -2)
        raise KeyError("line 3")

    results = grid.map(abs, read())
    assert [next(results), next(results)] == [1, 2]
    with pytest.raises(KeyError, match="line 3"):
        next(results)
    grid.map(abs, read())  # nobody will take its results
    assert "the input of a map ended early" in caplog.text


def test_options_that_are_not_given_stay_as_they_are(grid):
    """A call that must not run twice does not do so because it got a timeout, too."""
    with pytest.raises(zlb.WorkerLost, match=r"ended its process by exit status 3"):
        grid.options(retries=0).options(timeout=DEADLINE_S).submit(os._exit, 3).result(DEADLINE_S)


def test_bad_arguments_are_refused():
    for name, value in (
        ("timeout", 0),
        ("timeout", math.inf),
        ("retries", -1),
        ("priority", 10),
        ("memory", "1G"),
    ):
        with pytest.raises(ValueError, match=f"^{name} must be a number"):
            zlb.Grid().options(**{name: value})
    for wrong in ("4", 2.5, True):
        with pytest.raises(TypeError, match="max_workers must be an integer, not "):
            zlb.Grid(max_workers=wrong)
    with pytest.raises(ValueError, match="buffersize"):
        zlb.Grid().map(abs, [], buffersize=0)
    with pytest.raises(ValueError, match="1 costs for 2 calls"):
        zlb.Grid().map(abs, [1, 2], costs=[1])


@pytest.mark.parametrize("name", ["chunksize", "buffersize"])
def test_sizes_of_a_map_may_be_any_number(name):
    with zlb.Grid(1) as grid:
        for size in (2.5, 1e3, math.inf, np.int64(3)):
            assert list(grid.map(abs, range(50), timeout=60, **{name: size})) == list(range(50))
        with pytest.raises(TypeError, match=f"{name} must be an integer, not '4'"):
            grid.map(abs, [], **{name: "4"})
        with pytest.raises(ValueError, match=f"{name} must be .*, not nan"):
            grid.map(abs, [], **{name: math.nan})


def test_an_exception_cancels_what_runs():
    futures = []

    def fail():
        with zlb.Grid(1) as grid:
            futures.extend(grid.submit(signal.pause) for _ in range(2))
            raise KeyError

    with pytest.raises(KeyError):
        fail()
    assert [future.cancelled() for future in futures] == [True, True]


def test_a_script_needs_no_guard_and_ends_in_silence():
    script = run_script("""
        import pickle
        import sys
        import zlb
        sys.setrecursionlimit(4321)
        class Item:
            pass
        def save():
            return pickle.dumps(Item())
        def square(x):
            return x * x
        grid = zlb.Grid(2)
        print(sum(grid.map(square, range(1000))), *(child > 0 for child in grid.map(abs, [1])))
        print(type(pickle.loads(grid.submit(save).result())) is Item, grid.submit(sys.getrecursionlimit).result())
        grid.submit(print, "done before the end")
    """)
    assert script.communicate(timeout=DEADLINE_S) == ("332833500 True\nTrue 4321\ndone before the end\n", "")
    assert script.returncode == 0


def test_a_packaged_program_starts_itself_for_calls(tmp_path):
    program, script = tmp_path / "program", tmp_path / "script.py"
    program.write_text(f"""#!/bin/sh
exec "{sys.executable}" "{script}" "$@"
""")
    program.chmod(0o755)
    script.write_text(f"""
import sys
sys.frozen, sys.executable = True, {str(program)!r}  # as PyInstaller sets them
import zlb
assert not sys.argv[1:]
with zlb.Grid(1) as grid:
    print(grid.submit(lambda: 7).result())
""")
    assert subprocess.check_output([program], text=True, timeout=DEADLINE_S) == "7\n"


@pytest.mark.parametrize("number", [signal.SIGKILL, signal.SIGINT])
def test_nothing_is_left_of_a_script_that_is_ended(number):
    script = run_script("""
        import os, subprocess, zlb
        def work():
            child = subprocess.Popen(["sleep", "3600"])
            print(os.getpid(), child.pid, flush=True)
            while True:
                pass
        zlb.Grid(1).submit(work).result()
    """)
    pids = script.stdout.readline().split()
    assert len(pids) == 2
    script.send_signal(number)
    try:
        assert ends_within(10, *pids)
    finally:
        script.kill()
    errors = script.communicate(timeout=DEADLINE_S)[1]
    assert "KeyboardInterrupt" in errors if number == signal.SIGINT else not errors


def test_importing_zlb_loads_nothing_but_its_import_hook():
    script = run_script("""
        import gc, sys
        before = set(sys.modules)
        import zlb
        print(sorted(set(sys.modules) - before), "Grid" in dir(zlb))
    """)
    loaded = [
        "zlb",
        "zlb.api.errors",
        "zlb.api.word_search",
        "zlb.calls",
        "zlb.calls.commands",
        "zlb.calls.commands.execution",
        "zlb.calls.commands.shared_directory",
        "zlb.calls.exchange",
        "zlb.calls.exchange.installed",
        "zlb.calls.files",
        "zlb.calls.files.project",
        "zlb.calls.files.project.definition",
        "zlb.calls.input_files",
        "zlb.calls.program",
        "zlb.calls.program.common",
        "zlb.calls.program.common.import_hooks",
        "zlb.pickled_names",
        "zlb.version",
    ]
    assert script.communicate(timeout=DEADLINE_S) == (f"{loaded} True\n", "")


@pytest.mark.parametrize("has_pidfd", [True, False])
def test_a_call_may_leave_a_process_behind_and_end_or_die(state_dir, monkeypatch, has_pidfd):
    """The process holds whatever the one of the call had open."""
    if not has_pidfd:
        monkeypatch.delattr(os, "pidfd_open", raising=False)

    def leave(status):
        if os.fork() == 0:
            signal.pause()
        return os._exit(status) if status else os.getpid()

    with zlb.Grid(1, state_dir=state_dir) as grid:
        assert grid.submit(leave, 0).result(DEADLINE_S)
        with pytest.raises(zlb.WorkerLost, match="exit status 7"):
            grid.options(retries=0).submit(leave, 7).result(DEADLINE_S)
        assert grid.submit(abs, -1).result(DEADLINE_S) == 1


def test_grids_can_be_made_in_calls_but_do_not_travel(state_dir):
    def add_up(count):
        with zlb.Grid(1) as inner:
            return sum(inner.map(abs, range(count)))

    with zlb.Grid(2, state_dir=state_dir) as grid:
        assert list(grid.map(add_up, [3, 4, 5])) == [3, 6, 10]
        with pytest.raises(TypeError, match="variable grid of a function, which is a Grid"):
            grid.submit(lambda: grid.submit(abs, 1))


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded:DeprecationWarning")
def test_a_fork_neither_uses_a_grid_nor_ends_it(state_dir):
    with zlb.Grid(1, state_dir=state_dir) as grid:
        pid = grid.submit(os.getpid).result(DEADLINE_S)
        child = os.fork()
        if child == 0:
            status = 1
            try:
                grid.submit(abs, 1)
            except RuntimeError as error:
                status = 0 if "belongs to the parent process" in str(error) else 2
            grid.shutdown()
            os._exit(status)
        assert os.waitpid(child, 0)[1] == 0
        assert grid.submit(os.getpid).result(DEADLINE_S) == pid


@pytest.mark.parametrize(
    ("options", "error"),
    [
        ({"initializer": "setup"}, TypeError),
        ({"initargs": [1]}, ValueError),
        ({"max_tasks_per_child": 0}, ValueError),
        ({"max_tasks_per_child": 1.5}, TypeError),
        ({"max_workers": 3}, TypeError),
    ],
)
def test_worker_options_are_checked(options, error):
    with pytest.raises(error, match=next(iter(options))):
        zlb.Grid(2, **options)


def test_calls_use_the_working_directory_of_their_submit(grid, tmp_path, monkeypatch):
    futures = []
    for directory in (directories := [tmp_path, tmp_path.parent] * 3):
        monkeypatch.chdir(directory)
        futures.append(grid.submit(os.getcwd))
    assert [future.result() for future in futures] == list(map(str, directories))


def test_a_worker_frees_shared_objects_whose_handles_were_dropped(grid):
    def count_mapped(table):
        with open("/proc/self/maps") as maps:
            return maps.read().count("/blob-")

    assert max(grid.submit(count_mapped, grid.put(np.zeros(20_000))).result() for _ in range(20)) < 6


def test_a_result_that_exits_when_unpickled_fails_only_its_call(grid):
    class Exits:
        def __reduce__(self):
            return sys.exit, (3,)

    assert isinstance(grid.submit(Exits).exception(DEADLINE_S), SystemExit)
    assert grid.submit(abs, -1).result(DEADLINE_S) == 1


def test_a_worker_that_dies_before_replying_leaves_no_result_file(grid):
    def die_after_storing():
        sys.stdout = SimpleNamespace(flush=lambda: os._exit(3))
        return bytes(1 << 20)

    before = set(Path(scratch_directory()).glob("*-result-*"))
    with pytest.raises(zlb.WorkerLost):
        grid.options(retries=0).submit(die_after_storing).result(DEADLINE_S)
    wait_until(lambda: set(Path(scratch_directory()).glob("*-result-*")) <= before)


def test_a_closed_grid_is_freed(state_dir):
    with zlb.Grid(1, state_dir=state_dir) as grid:
        assert grid.submit(abs, -1).result() == 1
    reference = weakref.ref(grid)
    del grid

    def is_freed():
        gc.collect()
        return reference() is None

    wait_until(is_freed)
