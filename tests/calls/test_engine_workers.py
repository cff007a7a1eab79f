"""Calls in an engine's own workers, which outlive programs and have several threads."""

import decimal
import importlib
import os
import pickle
import sys
import threading
import time
from concurrent.futures import CancelledError, Future, ProcessPoolExecutor, ThreadPoolExecutor
from contextlib import chdir, contextmanager
from multiprocessing import get_context
from pathlib import Path
from types import SimpleNamespace

import cloudpickle
import pytest

import zlb
from tests.support.waiting import wait_until
from zlb.calls.engines import (
    connection,
    engine_runner,
    hidden_changes,
    loaded_modules,
    shared_settings,
    thread_calls,
    wait_notices,
)
from zlb.calls.engines.adapters import EngineWorkerDied
from zlb.calls.engines.shared_settings import BatchSettings, SharedSettings
from zlb.calls.exchange.pickling import CallOnLoad
from zlb.calls.program.common.module_variables import IN_PLACE
from zlb.calls.program.common.numeric_settings import capture_settings
from zlb.calls.program.common.offers import Offer
from zlb.calls.program.submitter import watched_modules

pytestmark = pytest.mark.slow

DEADLINE_S = 60
MODEL = "import os\nRATE = {}\ndef read():\n    return RATE, os.getpid()\n"
SEPARATE = "has another version of your module"


@pytest.fixture(autouse=True)
def home(tmp_path, monkeypatch):
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield tmp_path
    for name in [name for name in sys.modules if name.startswith("lab_")]:
        del sys.modules[name]


@pytest.fixture
def worker():
    with ProcessPoolExecutor(1, get_context("spawn")) as pool:
        pool.pid = pool.submit(os.getpid).result(DEADLINE_S)
        yield pool


def write(name, text):
    Path(f"{name}.py").write_text(text)
    importlib.invalidate_caches()


def load(name, text):
    """As a new program does after an edit."""
    write(name, text)
    return importlib.reload(sys.modules[name]) if name in sys.modules else importlib.import_module(name)


def call(engine, function, *arguments):
    with zlb.Grid(engine=engine) as grid:
        return grid.submit(function, *arguments).result(DEADLINE_S)


def test_an_edited_module_runs_in_a_separate_process_in_the_workers_directory(worker, home, caplog):
    assert call(worker, load("lab_model", MODEL.format(1)).read) == (1, worker.pid)
    assert not caplog.text
    (home / "elsewhere").mkdir()
    worker.submit(os.chdir, home / "elsewhere").result(DEADLINE_S)
    model = load("lab_model", MODEL.format(100))
    (rate, pid), directory = call(worker, lambda: (model.read(), Path.cwd()))
    assert (rate, directory) == (100, home / "elsewhere")
    assert pid != worker.pid
    assert caplog.text.count(f"{SEPARATE} lab_model") == 1
    assert call(worker, os.getpid) == worker.pid, "a call that does not reach the module has moved"
    assert call(worker, load("lab_model", MODEL.format(1)).read) == (1, worker.pid)


def test_a_new_comment_does_not_move_calls(worker):
    for comment in "", "# a remark\n":
        assert call(worker, load("lab_model", comment + MODEL.format(1)).read) == (1, worker.pid)


def test_a_value_that_an_earlier_import_has_read_from_a_file_is_named(worker, caplog):
    for rate in "1", "22":
        assert not caplog.text
        Path("rate").write_text(rate)
        sys.modules.pop("lab_model", None)
        model = load("lab_model", "import pathlib\n" + MODEL.format("pathlib.Path('rate').read_text()"))
        assert call(worker, model.read) == ("1", worker.pid)
    assert "lab_model.RATE has another value in the workers" in caplog.text
    assert "restart the workers" in caplog.text


def test_calls_that_read_argv_get_the_programs(worker, monkeypatch):
    model = load("lab_model", "import sys\ndef read():\n    return list(sys.argv)")
    own = worker.submit(model.read).result(DEADLINE_S)
    monkeypatch.setattr(sys, "argv", ["program", "--fast"])
    assert call(worker, model.read) == call(worker, lambda: sys.argv[:]) == ["program", "--fast"]
    assert worker.submit(model.read).result(DEADLINE_S) == own


def test_a_module_that_only_calls_import_is_compared_with_its_file(worker, caplog):
    write("lab_model", MODEL.format(1))
    write("lab_first", "import lab_model")
    write("lab_second", "import lab_model")
    assert call(worker, eval, "__import__('lab_first').lab_model.read()") == (1, worker.pid)
    write("lab_model", MODEL.format(100))
    assert call(worker, os.getpid) == worker.pid
    assert call(worker, eval, "__import__('lab_second').lab_model.read()")[0] == 100
    assert f"{SEPARATE} lab_model" in caplog.text


@pytest.mark.parametrize("is_autoreloaded", [False, True])
def test_a_workers_own_copy_of_a_module_is_compared_before_its_import(
    worker, home, is_autoreloaded, monkeypatch
):
    if is_autoreloaded:  # its functions are then not those that its file compiles to
        monkeypatch.setattr(
            watched_modules, "read_imported", lambda spec, _: (Path(spec.origin).read_bytes(), None)
        )
    (home / "copy").mkdir()
    write("copy/lab_model", MODEL.format(1))
    worker.submit(exec, f"import sys; sys.path.insert(0, {str(home / 'copy')!r})").result(DEADLINE_S)
    assert call(worker, load("lab_model", MODEL.format(100)).read)[0] == 100


def test_a_module_that_the_worker_has_reloaded_is_used_there(worker):
    text = MODEL + "def name():\n    return {!r}, RATE\n"
    model = load("lab_model", text.format(1, "old"))
    model.RATE = 5
    assert call(worker, model.name) == ("old", 5)
    model = load("lab_model", text.format(2, "newer"))
    worker.submit(exec, "import importlib, lab_model; importlib.reload(lab_model)").result(DEADLINE_S)
    assert call(worker, model.name) == ("newer", 2)
    assert call(worker, model.read) == (2, worker.pid)


def test_a_module_that_another_task_has_imported_first_is_compared_as_far_as_possible(worker, caplog):
    time.sleep(1.1)  # a process's start time is known to a second
    for name in "lab_model", "lab_other":
        write(name, MODEL.format(1))
    worker.submit(exec, "import lab_model, lab_other").result(DEADLINE_S)
    edited = load("lab_other", MODEL.format(1).replace("return RATE", "return -RATE"))
    assert call(worker, edited.read)[0] == -1
    assert call(worker, load("lab_model", MODEL.format(1)).read) == (1, worker.pid)
    assert "another task has imported your module lab_model" in caplog.text
    assert call(worker, load("lab_model", MODEL.format(100)).read)[0] == 100


@pytest.mark.parametrize("is_uploaded", [False, True])
def test_a_file_vouches_for_an_earlier_import_if_it_is_old_or_uploaded(is_uploaded, monkeypatch):
    load("lab_model", MODEL.format(1))
    monkeypatch.setattr(loaded_modules.import_records, "find_source", lambda _: None)
    monkeypatch.setattr(loaded_modules, "is_uploaded", lambda _: is_uploaded)
    monkeypatch.setattr("psutil.Process.create_time", lambda _: 0 if is_uploaded else time.time() + 1)
    digests = {"lab_model": loaded_modules.digest_source(MODEL.format(1).encode())}
    assert loaded_modules.find_mismatches(digests, ()) == {}


def test_other_tasks_see_the_workers_own_values(worker):
    model = load("lab_model", MODEL.format(1))
    model.RATE = 2
    with decimal.localcontext(prec=5), zlb.Grid(engine=worker) as grid:
        for _ in range(2):
            assert grid.submit(model.read).result(DEADLINE_S) == (2, worker.pid)
            assert worker.submit(model.read).result(DEADLINE_S) == (1, worker.pid)
        assert worker.submit(decimal.getcontext).result(DEADLINE_S).prec == 28


def test_what_a_call_assigns_lasts_for_the_next_one(worker):
    model = load("lab_model", "CALLS = 0\ndef count():\n    global CALLS\n    CALLS += 1\n    return CALLS")
    model.CALLS = 10
    with zlb.Grid(engine=worker) as grid:
        assert [grid.submit(model.count).result(DEADLINE_S) for _ in range(2)] == [11, 12]


@contextmanager
def digits(count):
    before = sys.get_int_max_str_digits()
    sys.set_int_max_str_digits(count)
    yield
    sys.set_int_max_str_digits(before)


def test_equal_settings_overlap_and_others_wait_for_their_turn():
    shared, seen, leave = SharedSettings(), [], threading.Event()
    settings = {}
    for count, precision in (5000, 5), (5000, 6), (6000, 5):
        with digits(count), decimal.localcontext(prec=precision):
            settings[count, precision] = capture_settings()

    def run(key):
        with shared.use(BatchSettings("program", settings[key], ({}, ()))):
            seen.append((sys.get_int_max_str_digits(), decimal.getcontext().prec))
            assert leave.wait(DEADLINE_S)
            assert sys.get_int_max_str_digits() == key[0]
        return decimal.getcontext().prec

    order = [(5000, 5), (5000, 6), (6000, 5), (5000, 5)]
    with ThreadPoolExecutor(4) as threads:
        futures = []
        for key in order:
            futures.append(threads.submit(run, key))
            wait_until(lambda: len(shared._turns) == len(futures) and len(seen) >= min(len(futures), 2))
        began_together = list(seen)
        leave.set()
        assert [future.result() for future in futures] == [28] * 4
    assert (began_together, seen) == (order[:2], order)
    assert sys.get_int_max_str_digits() == sys.int_info.default_max_str_digits


def set_rate(program, module, rate, reaches=(), trailer=b"", argv=()):
    """Return the settings of a program that has assigned a module's `RATE`, or without a `rate` nothing."""
    changes = () if rate is None else ((((module, "", "RATE"),), pickle.dumps(rate) + trailer),)
    return BatchSettings(program, b"", ({}, changes), argv, {module, *reaches}.__contains__)


def offer(digest):
    return Offer(False, "", {(): digest}).pack()


@pytest.fixture
def shared(monkeypatch):
    """A batch that would have to wait is cancelled instead."""
    monkeypatch.setattr(shared_settings, "is_task_abandoned", lambda: True)
    return SharedSettings()


@pytest.mark.parametrize(
    ("second", "rates"),
    [
        (set_rate("other", "lab_a", 2), (2, 1)),
        (set_rate("other", "lab_a", 2, trailer=offer(b"unlike the worker's")), (2, 1)),
        (set_rate("other", "lab_a", 2, trailer=IN_PLACE), (2, 1)),
        (set_rate("other", "lab_b", 3), (2, 3)),
        (set_rate("other", "lab_b", None), (2, 1)),
        (set_rate("other", "lab_a", 3), None),
        (set_rate("other", "lab_a", None), None),
        (set_rate("other", "lab_b", 3, reaches=["lab_a"]), None),
        (set_rate("other", "lab_reached", 3), None),
        (set_rate("other", "lab_a", 3)._replace(may_reach=lambda _: False), None),
        (set_rate("first", "lab_b", 3), None),
        (set_rate("other", "lab_a", 2, argv=("another",)), None),
    ],
)
def test_only_batches_that_could_see_each_others_values_take_turns(second, rates, shared):
    modules = [load(name, MODEL.format(1)) for name in ("lab_a", "lab_b")]
    first = set_rate("first", "lab_a", 2, argv=("first",))._replace(may_reach="lab_reached".__eq__)
    with shared.use(first):
        if rates is None:
            with pytest.raises(CancelledError), shared.use(second):
                pass
        else:
            with shared.use(second):
                assert tuple(module.RATE for module in modules) == rates
        assert ([module.RATE for module in modules], sys.argv) == ([2, 1], ["first"])
    assert [module.RATE for module in modules] == [1, 1]
    with shared.use(second):  # a cancelled batch has left the queue
        assert sys.argv != ["first"]


def test_a_batch_whose_modules_only_mention_argv_is_warned_instead_of_waiting(shared):
    first, second, third = (
        set_rate(name, "lab_a", None, argv=(name,)) for name in ("first", "second", "second")
    )
    held = shared.use(first)
    held.__enter__()
    with shared.use(second._replace(waits_for_argv=False)) as warnings:
        held.__exit__(None, None, None)
        assert (sys.argv, warnings) == (["first"], [("engine argv", shared_settings.OTHER_ARGV)])
        with pytest.raises(CancelledError), shared.use(third):
            pass
    with shared.use(second._replace(waits_for_argv=False)) as warnings:
        assert (sys.argv, warnings) == (["second"], [])


@pytest.mark.parametrize(("function", "waits"), [(b"argv", True), (b"other", False)])
def test_only_a_function_that_names_argv_waits_for_it(function, waits):
    submitter = thread_calls.Submitter("run", argv=("mine",), is_argv_in_modules=True)
    settings = thread_calls._describe_settings(
        thread_calls.ThreadBatch(submitter, b"", ({}, ()), function, b"", ())
    )
    assert (settings.argv, settings.waits_for_argv) == (("mine",), waits)


def test_values_stay_until_the_last_batch_that_shares_them_has_ended(shared):
    one, other = (load(name, MODEL.format(1)) for name in ("lab_a", "lab_b"))
    first = shared.use(set_rate("first", "lab_a", 2, argv=("first",)))
    first.__enter__()
    with shared.use(set_rate("other", "lab_a", 2)):
        first.__exit__(None, None, None)
        assert sys.argv != ["first"]
        with shared.use(set_rate("first", "lab_b", 3)):
            assert (one.RATE, other.RATE) == (2, 3)
    assert (one.RATE, other.RATE) == (1, 1)


def test_a_batch_reaches_its_modules_and_what_they_or_its_pickles_import():
    load("lab_b", "")
    load("lab_a", "def read():\n    import lab_b")
    submitter = thread_calls.Submitter("run", digests=(("lab_a", ""),))
    batch = thread_calls.ThreadBatch(
        submitter, b"", ({}, ()), pickle.dumps("lab_c"), pickle.dumps("lab_d"), ()
    )
    may_reach = thread_calls._describe_settings(batch).may_reach
    assert [may_reach(f"lab_{name}") for name in ("a", "b", "c.part", "d", "e")] == [True] * 4 + [False]
    assert thread_calls._describe_settings(batch._replace(function=pickle.dumps("import_module"))).may_reach(
        "lab_e"
    )


def test_a_value_that_equals_the_workers_own_is_no_setting(shared, monkeypatch):
    model = load("lab_a", MODEL.format(1))
    monkeypatch.setattr(
        loaded_modules.import_records, "find_variable", lambda _: SimpleNamespace(digest=b"one")
    )
    with (
        shared.use(set_rate("first", "lab_a", 1, trailer=offer(b"one"))),
        shared.use(set_rate("other", "lab_a", None)),
    ):
        assert model.RATE == 1


def test_a_long_wait_lends_its_thread_and_is_reported(monkeypatch, caplog):
    reason = shared_settings.MUST_WAIT.format("lab_a.RATE")
    shared, steps = SharedSettings(), []

    @contextmanager
    def lend_thread():
        steps.append("lent")
        yield
        steps.append("returned")

    def wait():
        with shared.use(set_rate("other", "lab_a", 3)) as warnings:
            return warnings, list(steps)

    monkeypatch.setattr(shared_settings, "lend_thread", lend_thread)
    monkeypatch.setattr(shared_settings, "SHORT_WAIT_S", 0)
    with ThreadPoolExecutor(1) as thread:
        with shared.use(set_rate("first", "lab_a", 2)) as warnings:
            waiting = thread.submit(wait)
            wait_until(lambda: reason in caplog.text)
        assert not warnings
        assert waiting.result(DEADLINE_S) == ([(reason, reason)], ["lent", "returned"])


class ThreadedWorker:
    """Has two threads in one other process, and starts calls in pairs."""

    _max_workers = 2

    def __init__(self, pool):
        self._pool, self._held = pool, []

    def submit(self, *task):
        self._held.append((Future(), task))
        future = self._held[-1][0]
        if len(self._held) == 2:
            futures, tasks = zip(*self._held, strict=True)
            self._held = []
            both = self._pool.submit(run_in_two_threads, tasks)
            both.add_done_callback(lambda _: list(map(Future.set_result, futures, both.result())))
        return future


def run_in_two_threads(tasks):
    thread_calls.count_threads = lambda: 2
    with ThreadPoolExecutor(2) as threads:
        return list(threads.map(lambda task: task[0](*task[1:]), tasks))


def test_a_sweep_gives_each_thread_its_own_values(worker, caplog):
    model = load("lab_model", "import time\nRATE = 0\ndef read():\n    time.sleep(0.2)\n    return RATE")
    with zlb.Grid(engine=ThreadedWorker(worker)) as grid:
        futures = [grid.submit(model.read) for model.RATE in (1, 2, 3, 4)]
        assert [future.result(DEADLINE_S) for future in futures] == [1, 2, 3, 4]
    assert caplog.text.count("2 calls at once share one process") == 1
    assert "classes" not in caplog.text


@pytest.mark.parametrize("is_argument", [False, True])
def test_threads_share_the_scripts_classes_with_other_tasks_and_say_so(is_argument, worker, caplog):
    class Key:
        pass

    def keep():
        sys.kept = Key()

    def check(kind):
        return isinstance(sys.kept, kind)

    worker.submit(pickle.loads, cloudpickle.dumps(CallOnLoad(keep))).result(DEADLINE_S)
    with zlb.Grid(engine=ThreadedWorker(worker)) as grid:
        assert [future.result(DEADLINE_S) for future in [grid.submit(abs, 1), grid.submit(abs, 1)]] == [1, 1]
        futures = [
            grid.submit(check, Key) if is_argument else grid.submit(lambda: check(Key)) for _ in range(2)
        ]
        assert [future.result(DEADLINE_S) for future in futures] == [True, True]
    assert caplog.text.count("your script's classes are shared") == 1


def test_another_directory_is_named_once(worker, home, caplog):
    (home / "work").mkdir()
    with chdir("work"):
        assert [call(worker, os.getcwd) for _ in range(2)] == [str(home)] * 2
    assert caplog.text.count(f"calls run in {home}, so relative paths lead there") == 1
    assert "project=True" in caplog.text


def test_threads_of_the_program_are_named_if_calls_reach_its_modules(caplog):
    with ThreadPoolExecutor(1) as threads:
        assert call(threads, abs, -1) == 1
        assert not caplog.text
        assert call(threads, load("lab_model", MODEL.format(1)).read) == (1, os.getpid())
    assert "calls run in threads of this program" in caplog.text


def test_a_variable_that_a_worker_cannot_load_is_named(worker, caplog):
    model = load("lab_model", MODEL.format(1))

    class Unloadable:
        def __reduce__(self):
            return int, ("no number",)

    model.RATE = Unloadable()
    assert call(worker, model.read)[0] == 1
    assert "lab_model.RATE keeps its value from the import" in caplog.text


def test_a_repeated_call_may_still_run_on_a_retired_worker(caplog):
    class RetiringEngine(ThreadPoolExecutor):
        def submit(self, *task):
            self.submit = super().submit
            future = Future()
            future.set_exception(EngineWorkerDied())
            return future

    with RetiringEngine(1) as engine:
        assert call(engine, abs, -1) == 1
    assert engine_runner.MAY_RUN_ON in caplog.text


def test_a_programs_own_client_is_only_warned_about(monkeypatch, caplog):
    answered = threading.Event()

    class Client:
        def nthreads(self):
            assert answered.wait(DEADLINE_S)
            return {}

        def run_on_scheduler(self, _):
            return False

    monkeypatch.setitem(sys.modules, "distributed", SimpleNamespace(Client=Client))
    monkeypatch.setattr(connection, "SILENCE_S", 1)
    cluster = connection.open_engine(Client())
    with ThreadPoolExecutor(1) as thread:
        slots = thread.submit(cluster.count_slots)
        try:
            wait_until(lambda: "the Dask cluster has not answered for 1 s" in caplog.text)
        finally:
            answered.set()
        assert slots.result() == cluster.count_slots() == 0
    assert caplog.text.count("the Dask cluster has no workers") == 1


def test_a_grid_says_that_it_ignores_the_engine_variable(monkeypatch, caplog):
    monkeypatch.setenv("ZLB_ENGINE", "dask:tcp://127.0.0.1:1")
    zlb.Grid(1).shutdown()
    assert not caplog.text
    zlb.Grid().shutdown()
    assert "Grid ignores ZLB_ENGINE" in caplog.text


PRICES = """\
import functools
RATES, FEE = {}, 0
@functools.cache
def load():
    RATES["usd"] = 7
def read():
    load()
    return dict(RATES)
def get():
    return RATES["chf"]
def put(rate):
    RATES["chf"] = rate
def set_fee(fee):
    global FEE
    FEE = fee
"""
REPORT = """\
import lab_prices
from lab_prices import FEE
def read():
    return lab_prices.read(), FEE, lab_prices.FEE
"""


def test_what_calls_have_loaded_lasts_for_one_run_and_later_runs_are_told(worker, caplog, monkeypatch):
    prices, report = load("lab_prices", PRICES), load("lab_report", REPORT)
    prices.put(2)
    prices.FEE = 5
    with zlb.Grid(engine=worker) as grid:
        assert grid.submit(report.read).result(DEADLINE_S) == ({"chf": 2, "usd": 7}, 0, 5)
        assert grid.submit(prices.read).result(DEADLINE_S) == {"chf": 2, "usd": 7}
    assert call(worker, abs, -1) == 1
    assert caplog.messages == [hidden_changes.PRIVATE.format("lab_prices.RATES")]
    for _ in range(2):
        caplog.clear()
        monkeypatch.setattr("zlb.workspace.warned._warned", set())
        assert call(worker, prices.read) == {"chf": 2}
        assert caplog.messages == [hidden_changes.RESET.format("lab_prices.RATES")]
    call(worker, load("lab_prices", PRICES + "UNUSED = 1").read)
    assert "has for lab_prices.RATES, because" in caplog.text


SWEEP = """\
import functools
RATE, CACHE = 0, None
@functools.cache
def prepare():
    pass
def scale(x):
    prepare()
    return CACHE.setdefault(x, x * RATE)
"""


@pytest.mark.parametrize("is_in_place", [False, True])
def test_a_cache_that_the_program_empties_is_empty_after_a_further_module(is_in_place, worker):
    sweep = load("lab_sweep", SWEEP)
    report = load("lab_report", "def total(x):\n    return x")
    sweep.CACHE = {}
    with zlb.Grid(engine=worker) as grid:
        for sweep.RATE in 1, 2:
            if is_in_place:
                sweep.CACHE.clear()
            else:
                sweep.CACHE = {}
            scaled = grid.submit(sweep.scale, 10).result(DEADLINE_S)
            assert grid.submit(report.total, scaled).result(DEADLINE_S) == 10 * sweep.RATE


def test_a_table_that_the_program_replaces_before_a_further_module_is_named(worker, caplog):
    prices, report = load("lab_prices", PRICES), load("lab_report", REPORT)
    with zlb.Grid(engine=worker) as grid:
        grid.submit(prices.read).result(DEADLINE_S)
        prices.put(2)
        grid.submit(report.read).result(DEADLINE_S)
    assert "your program has changed lab_prices.RATES" in caplog.text


def test_a_further_module_resets_a_loaded_table_and_names_it(worker, caplog):
    prices, report = load("lab_prices", PRICES), load("lab_report", REPORT)
    prices.put(2)
    prices.FEE = 5
    with zlb.Grid(engine=worker) as grid:
        grid.submit(prices.read).result(DEADLINE_S)
        assert grid.submit(report.read).result(DEADLINE_S) == ({"chf": 2}, 0, 5)
    assert hidden_changes.RESET.format("lab_prices.RATES") in caplog.messages


@pytest.mark.parametrize("assigner", ["call", "task", "import"])
def test_a_further_module_gets_the_programs_value_of_an_assigned_variable(assigner, worker):
    prices = load("lab_prices", PRICES)
    report = load("lab_report", REPORT + "lab_prices.FEE = 9" * (assigner == "import"))
    prices.FEE = 5
    with zlb.Grid(engine=worker) as grid:
        grid.submit(prices.read).result(DEADLINE_S)
        if assigner != "import":
            (grid if assigner == "call" else worker).submit(prices.set_fee, 9).result(DEADLINE_S)
        assert grid.submit(report.read).result(DEADLINE_S)[2] == 5


def test_another_tasks_write_does_not_override_the_programs_and_is_named(worker, caplog):
    prices = load("lab_prices", PRICES)
    prices.put(1)
    call(worker, prices.get)
    with zlb.Grid(engine=worker) as grid:
        for rate in 1, 1, 2:
            assert not caplog.text
            worker.submit(prices.put, rate).result(DEADLINE_S)
            assert grid.submit(prices.get).result(DEADLINE_S) == 1
    assert caplog.messages == [hidden_changes.MISSED.format("lab_prices.RATES")]


@pytest.mark.parametrize("is_before_zlb", [False, True])
def test_an_edit_names_the_set_up_that_calls_leave_behind(is_before_zlb, worker, caplog):
    prices = load("lab_prices", PRICES)
    if not is_before_zlb:
        call(worker, abs, 1)
    worker.submit(prices.set_fee, 10).result(DEADLINE_S)
    del sys.modules["lab_prices"]
    prices = load("lab_prices", PRICES.replace("= rate", "= -rate"))
    assert call(worker, eval, "__import__('lab_prices').FEE") == 0
    assert "has for lab_prices.FEE, because" in caplog.text
    assert "import it only inside your function" in caplog.text


def test_an_older_submitter_gets_the_answer_that_it_knows():
    load("lab_prices", PRICES)
    of_release_0_10 = "run", None, None, (("lab_prices", "other"),), "", (), False
    assert type(engine_runner.call_all(0, b"", b"", b"", (), of_release_0_10)) is thread_calls.OutdatedModule


@pytest.mark.parametrize("is_engine", [False, True])
@pytest.mark.parametrize("sweep", [(), (1, 2)])
def test_a_change_that_replaces_what_calls_have_loaded_is_named(sweep, is_engine, worker, caplog):
    prices = load("lab_prices", PRICES)
    with zlb.Grid(engine=worker) if is_engine else zlb.Grid(1) as grid:
        for rate in sweep:
            prices.put(rate)
            assert grid.submit(prices.get).result(DEADLINE_S) == rate
        assert not caplog.text
        assert "usd" in grid.submit(prices.read).result(DEADLINE_S)
        prices.put(3)
        assert grid.submit(prices.read).result(DEADLINE_S) == {"chf": 3}
    assert "your program has changed lab_prices.RATES" in caplog.text


def test_the_reason_of_a_wait_reaches_only_the_programs_concerned(monkeypatch, caplog):
    events = []
    dask_worker = SimpleNamespace(log_event=lambda _, message: events.append((0.0, message)))
    monkeypatch.setattr(wait_notices, "find_dask_worker", lambda: dask_worker)
    monkeypatch.setattr(shared_settings, "SHORT_WAIT_S", 0)
    monkeypatch.setattr(shared_settings, "is_task_abandoned", lambda: bool(events))
    shared = SharedSettings()
    outer, inner = (set_rate(name, "lab_a", name)._replace(process=name) for name in ("outer", "inner"))
    with shared.use(outer), pytest.raises(CancelledError), shared.use(inner):
        pass
    for process in "outer", "inner", "stranger":
        caplog.clear()
        monkeypatch.setattr("zlb.workspace.warned._warned", set())
        monkeypatch.setattr(wait_notices, "identify_process", process.__str__)
        wait_notices._show(*events)
        assert ("lab_a.RATE" in caplog.text) == (process != "stranger")


def test_nobody_is_advised_to_send_what_the_cluster_assigns(worker, monkeypatch, caplog):
    for name in "SLURM_JOB_ID", "STAGE":
        monkeypatch.setenv(name, "1")
    with zlb.Grid(engine=worker, project=True) as grid:
        grid.submit(lambda: (os.getenv("SLURM_JOB_ID"), os.getenv("STAGE"))).result(DEADLINE_S)
    assert 'env=["STAGE"]' in caplog.text and 'env=["SLURM_JOB_ID"]' not in caplog.text


def test_a_reload_in_the_worker_ends_the_warning_of_a_reset(worker, caplog):
    prices = load("lab_prices", PRICES)
    prices.put(2)
    loaded = call(worker, prices.read)
    worker.submit(exec, "import importlib, lab_prices; importlib.reload(lab_prices)").result(DEADLINE_S)
    assert call(worker, lambda: prices.read().copy()) == loaded
    assert "has reset" not in caplog.text
