"""Requests with real peers and worker processes. The protocol is tested in `tests/protocols/balancing`."""

import asyncio
import json
import os
import re
import signal
import sys
import tempfile
import threading
import time
from contextlib import closing, contextmanager
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from tests.support.pool_calls import run
from tests.support.processes import ENOUGH_S, Peer, free_endpoints, spawning
from tests.support.sandboxed_peer import TRUSTING, make_home, needs_sandbox, start_sandboxed_peer
from tests.support.waiting import is_alive, wait_until
from tests.support.web import WebServer
from zlb import Grid, JobFailed, Refused, Unreachable, WorkerLost, task
from zlb.calls.named_tasks import defined_tasks
from zlb.calls.pool.worker_group import WorkerGroup
from zlb.calls.pool.worker_pool import WorkerPool
from zlb.protocols.balancing.requests import client
from zlb.tasks.requests import connection

pytestmark = pytest.mark.slow
MODEL = """
import asyncio, os, time, zlb

if weights := os.environ.get("WEIGHTS"):
    open(weights).close()

@zlb.task
def mirror(*args, **kwargs):
    return args, kwargs

@zlb.task
def evaluate(text):
    return eval(text)

@zlb.task
def hold(path, crashes=False):
    with open(path, "a") as file:
        file.write("start ")
    while not os.path.exists(f"{path}.go"):
        os._exit(7) if crashes else time.sleep(0.01)
    return os.getpid()

@zlb.task(batch=4)
def evaluate_all(texts, tags=None):
    tags = tags or ()
    return eval(texts[0]) if texts[0].startswith("texts") else [(eval(text), len(texts), tags) for text in texts]

@zlb.task(batch=4)
async def check_all(numbers):
    return [ValueError(number) if number < 0 else range(3) if number == 0 else number for number in numbers]

@zlb.task
async def find_loop():
    await asyncio.sleep(0)
    return id(asyncio.get_running_loop())
"""


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    site = tmp_path_factory.mktemp("site")
    for name, text in {"served_model": MODEL, "namesake": MODEL, "taskless": ""}.items():
        (site / f"{name}.py").write_text(text)
    return site


def start_replica(spawn, site, *options, sign="serving the tasks", endpoint="", **variables):
    endpoint = endpoint or free_endpoints(1)[0]
    options = "--listen", endpoint, "--slots=1", "--simd=hashlib", "--tasks=served_model", *options
    peer = spawn(
        Peer, "zlb.cli.commands.peer", *options, more={"PYTHONPATH": str(site), **variables}, prefix=("env",)
    )
    peer.endpoint = endpoint
    peer.wait_for(sign)
    return peer


@pytest.fixture(scope="module")
def replica(environment, site):
    with spawning(environment) as spawn:
        yield start_replica(spawn, site, "--label=Expert-1", "--gpus=1,2", CUDA_VISIBLE_DEVICES="0,1,2")


@pytest.fixture
def serving(replica):
    with Grid(replica.endpoint, wait=ENOUGH_S) as grid:
        yield grid.options(balance=True)


def evaluate(serving, text):
    return serving.submit("evaluate", text).result(ENOUGH_S)


@pytest.fixture(params=["on a peer", "local"])
def anywhere(request, site, monkeypatch):
    if request.param == "on a peer":
        yield request.getfixturevalue("serving")
        return
    monkeypatch.syspath_prepend(site)
    import_module("served_model")
    with Grid(1) as grid:
        yield grid.options(balance=True)
    del sys.modules["served_model"]


def test_a_function_gets_no_answer_from_another_modules_task(replica, site, monkeypatch):
    monkeypatch.syspath_prepend(site)
    served, namesake = import_module("served_model"), import_module("namesake")
    try:
        with Grid(replica.endpoint) as grid:
            serving = grid.options(balance=True)
            assert serving.submit(served.evaluate, "1").result(ENOUGH_S) == 1
            with pytest.raises(Refused, match=r"offer served_model\.evaluate, and not namesake\.evaluate"):
                serving.submit(namesake.evaluate, "1").result(ENOUGH_S)
    finally:
        for module in served, namesake:
            del sys.modules[module.__name__]
        for key in [key for key in defined_tasks if key[0] == "namesake"]:
            del defined_tasks[key]


def test_a_request_reads_what_its_program_has_published(serving, tmp_path):
    read = f"zlb.Grid(state_dir={str(tmp_path)!r}).feed('setting').latest()"
    with Grid(state_dir=tmp_path).feed("setting") as feed:
        for setting in range(10):
            feed.publish(setting)
            assert evaluate(serving, read) == setting


def test_a_task_sees_no_arguments_of_its_worker(serving):
    assert evaluate(serving, "os.sys.argv[1:]") == []


def test_data_and_exceptions_follow_the_same_rules_everywhere(anywhere):
    array = np.arange(1 << 22, dtype=np.float64).reshape(4, -1).T
    (returned, pair), keywords = anywhere.submit("mirror", array, (1, {2}), fn=b"x", self=1).result(ENOUGH_S)
    np.testing.assert_array_equal(returned, array, strict=True)
    assert (pair, keywords) == ((1, {2}), {"fn": b"x", "self": 1})
    with pytest.raises(ValueError, match="at most 32 MiB"):
        anywhere.submit("mirror", bytes(33 << 20))
    with pytest.raises(TypeError, match="contains a range"):
        anywhere.submit("mirror", range(3))
    for text, message in {
        "bytes(33 << 20)": "the result of evaluate is too large",
        "range(3)": "the result of evaluate contains a range",
        "exit('\\x1b\\ud800')": r"SystemExit: \\x1b\\ud800",
        "1 / 0": "raised ZeroDivisionError",
    }.items():
        with pytest.raises(JobFailed, match=message) as raised:
            evaluate(anywhere, text)
    assert "return eval(text)" in str(raised.value.__cause__)

    async def ask_twice():
        return {await anywhere.submit("find_loop"), await anywhere.submit("find_loop")}

    assert len(asyncio.run(ask_twice())) == 1


@pytest.fixture
def unpacking(monkeypatch):
    """Holds up the unpacking of long lists: `began` has an entry for each, and `go` lets all finish."""
    unpacking = SimpleNamespace(began=[], go=threading.Event())

    def read_answer(*arguments, read=connection.read_answer):
        unpacking.began.append(True)
        assert unpacking.go.wait(ENOUGH_S)
        return read(*arguments)

    monkeypatch.setattr(connection, "read_answer", read_answer)
    yield unpacking
    unpacking.go.set()


def test_a_long_list_delays_no_other_result_and_callbacks_stay_in_one_thread(serving, unpacking):
    threads = []
    large = serving.submit("evaluate", "[0.5] * 40_000")
    large.add_done_callback(lambda _: threads.append(threading.current_thread().name))
    wait_until(lambda: unpacking.began)
    assert evaluate(serving, "[0.5] * 2_000") == [0.5] * 2_000
    assert evaluate(serving, "[bytes(1 << 20)]") == [bytes(1 << 20)]
    assert not large.done()
    unpacking.go.set()
    assert large.result(ENOUGH_S) == [0.5] * 40_000
    wait_until(lambda: threads)
    assert threads == ["zlb-requests"]


def test_shutdown_keeps_a_result_that_is_being_unpacked_and_skips_a_cancelled_one(replica, unpacking):
    others = set(threading.enumerate())
    grid = Grid(replica.endpoint, wait=ENOUGH_S)
    futures = [grid.options(balance=True).submit("evaluate", "[0.5] * 40_000") for _ in range(2)]
    wait_until(lambda: unpacking.began and all(future.where for future in futures))
    assert evaluate(grid.options(balance=True), "1") == 1  # both have been passed on by now
    grid.shutdown(wait=False, cancel_futures=True)
    kept, cancelled = futures
    assert not kept.done() and cancelled.cancel()
    unpacking.go.set()
    assert kept.result(ENOUGH_S) == [0.5] * 40_000
    wait_until(lambda: all(thread.name != "zlb-results" for thread in set(threading.enumerate()) - others))
    assert len(unpacking.began) == 1


def test_a_peer_warns_once_about_a_default_in_a_batch(spawn, site):
    peer = start_replica(spawn, site, "--slots=2")
    with Grid(peer.endpoint, wait=ENOUGH_S) as grid:
        pids = set()
        while len(pids) < 2:
            futures = [grid.options(balance=True).submit("evaluate", "os.getpid()") for _ in range(8)]
            pids.update(future.result(ENOUGH_S) for future in futures)
        evaluate(grid.options(balance=True), "print('the last line', flush=True)")
    peer.wait_for("the last line")


@contextmanager
def occupy(serving, tmp_path):
    """Keep the only worker busy, so that the requests of the block wait together."""
    path = Path(tempfile.mkdtemp(dir=tmp_path), "a")
    serving.submit("hold", str(path))
    wait_until(path.exists)
    yield
    with pytest.raises(Refused):  # its way to the peer and back shows that all earlier ones have arrived
        serving.options(queue_timeout=0.2).submit("mirror").result(ENOUGH_S)
    path.with_suffix(".go").touch()


def test_waiting_requests_with_the_same_keywords_share_a_call(serving, replica, tmp_path):
    with Grid(replica.endpoint, wait=ENOUGH_S) as grid:
        other = grid.options(balance=True)
        evaluate(other, "1")
        with occupy(serving, tmp_path):
            plain = [(serving, other)[number % 2].submit("evaluate_all", f"{number}") for number in range(4)]
            tagged = [serving.submit("evaluate_all", "9", tags=tag) for tag in "abcde"]
            limited = serving.options(timeout=ENOUGH_S).submit("evaluate_all", "8")
            assert other.options(queue_timeout=0.2).submit("mirror").exception(ENOUGH_S)
        assert [future.result(ENOUGH_S) for future in plain] == [(number, 4, ()) for number in range(4)]
    assert [future.result(ENOUGH_S) for future in tagged] == [(9, 4, list("abcd"))] * 4 + [(9, 1, ["e"])]
    assert limited.result(ENOUGH_S) == (8, 1, ())


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("1 / 0", "ZeroDivisionError"),
        ("texts[1:]", "returned 1 results for a batch of 2"),
        ("texts[0], texts[1]", "must return a list, not tuple"),
    ],
)
def test_an_exception_or_a_wrong_list_fails_the_whole_batch(serving, tmp_path, text, message):
    with occupy(serving, tmp_path):
        futures = [serving.submit("evaluate_all", one) for one in (text, "2")]
    for future in futures:
        with pytest.raises(JobFailed, match=message):
            future.result(ENOUGH_S)


def test_a_returned_exception_fails_only_its_request(serving, tmp_path):
    with occupy(serving, tmp_path):
        good, bad, unsendable = (serving.submit("check_all", number) for number in (1, -1, 0))
    assert good.result(ENOUGH_S) == 1
    assert "raised ValueError: -1" in str(bad.exception(ENOUGH_S))
    assert "contains a range" in str(unsendable.exception(ENOUGH_S))


def test_a_lone_request_is_a_batch_of_one_everywhere(anywhere):
    assert anywhere.submit("evaluate_all", "6 * 7", tags="a").result(ENOUGH_S) == (42, 1, ["a"])
    assert anywhere.submit("evaluate_all", "texts and __import__('numpy').ones((1, 3))").result().shape == (
        3,
    )
    with pytest.raises(JobFailed, match="raised ValueError: -1"):
        anywhere.submit("check_all", -1).result(ENOUGH_S)


def test_a_request_that_misses_its_queue_timeout_never_runs(anywhere, tmp_path):
    first, late = tmp_path / "first", tmp_path / "late"
    running = anywhere.options(queue_timeout=ENOUGH_S).submit("hold", str(first))
    wait_until(first.exists)
    refused = anywhere.options(queue_timeout=0.01).submit("hold", str(late))
    time.sleep(0.02)
    first.with_suffix(".go").touch()
    with pytest.raises(Refused, match=r"hold was not started within .*queue_timeout.*: no worker was free"):
        refused.result(ENOUGH_S)
    assert running.result(ENOUGH_S) == evaluate(anywhere, "os.getpid()")
    assert not late.exists()


def test_a_request_that_has_crashed_is_never_called_refused(anywhere, tmp_path):
    evaluate(anywhere, "1")
    with pytest.raises(WorkerLost):
        anywhere.options(queue_timeout=1, retries=1).submit(
            "evaluate", "time.sleep(1.1) or os._exit(3)"
        ).result(ENOUGH_S)


def test_a_cancelled_request_and_a_departed_client_unload_nothing(serving, replica, tmp_path):
    worker = evaluate(serving, "os.getpid()")
    with Grid(replica.endpoint, wait=ENOUGH_S) as other:
        future = other.options(balance=True).submit("hold", str(tmp_path / "a"))
        wait_until((tmp_path / "a").exists)
        assert future.cancel()
    (tmp_path / "a.go").touch()
    assert evaluate(serving, "os.getpid()") == worker
    with pytest.raises(RuntimeError, match="after shutdown"):
        other.options(balance=True).submit("mirror")


def test_a_worker_is_replaced_after_a_crash_a_timeout_or_a_kill(serving, replica, tmp_path):
    for retries in (0, 1):
        path = tmp_path / str(retries)
        with pytest.raises(WorkerLost, match="exit status 7"):
            serving.options(retries=retries).submit("hold", str(path), crashes=True).result(ENOUGH_S)
        assert path.read_text().count("start") == retries + 1
    with pytest.raises(TimeoutError, match=r"longer than 0\.1 s"):
        evaluate(serving.options(timeout=0.1), "time.sleep(600)")
    os.kill(evaluate(serving, "os.getpid()"), signal.SIGKILL)
    replica.wait_for("its process has ended")
    assert evaluate(serving.options(retries=0), "print('hello') or 1") == 1
    replica.wait_for("task: hello")


def test_an_idle_worker_of_requests_outlasts_other_workers():
    with closing(WorkerPool(1, idle_ns=1)) as pool:
        lasting = WorkerGroup(serves_requests=True)
        worker = run(pool, lasting, os.getpid)
        other = run(pool, WorkerGroup(), os.getpid)
        wait_until(lambda: not is_alive(other))
        assert run(pool, lasting, os.getpid) == worker


def test_workers_see_the_labels_and_gpus_of_their_peer(serving):
    variables = evaluate(serving.options(labels="expert-1|expert-7"), "dict(os.environ)")
    assert variables["CUDA_VISIBLE_DEVICES"] == "1,2"
    assert "Expert-1" in variables["ZLB_PEER_LABELS"].split(",")


def test_an_overloaded_grid_refuses_at_once_and_recovers(serving, tmp_path, monkeypatch):
    monkeypatch.setattr(connection, "TASKS_HELD_BYTES_MAX", 10_000)
    serving.submit("hold", str(tmp_path / "a"))
    queued = serving.submit("mirror", bytes(6000))
    with pytest.raises(Refused, match="overloaded: 2 requests"):
        serving.submit("mirror", bytes(6000))
    (tmp_path / "a.go").touch()
    assert queued.result(ENOUGH_S) == serving.submit("mirror", bytes(6000)).result(ENOUGH_S)


def test_top_shows_each_task(serving, replica, zlb):
    serving.submit("mirror").result(ENOUGH_S)
    top = "top", "--once", "--peer", replica.endpoint
    wait_until(lambda: "task mirror: 1 replica with 1 worker; 0 running, 0 queued" in zlb(*top).out)
    wait_until(lambda: len(json.loads(zlb(*top, "--json").out.splitlines()[0])["served"]) == 6)


def test_the_metrics_have_each_task(serving, replica, spawn):
    serving.submit("mirror").result(ENOUGH_S)
    server = WebServer(spawn, "--peer", replica.endpoint)
    wait_until(
        lambda: 'zlb_task_replicas{task="mirror"} 1.0' in server.request("/metrics", token=server.token).text
    )
    text = server.request("/metrics", token=server.token).text
    assert 'zlb_task_queued_requests{task="mirror"} 0.0' in text
    assert 'outcome="failed",task="mirror"} 0.0' in text
    wait_until(
        lambda: re.search(
            'zlb_peer_batch_size_count{.*"mirror"} [1-9]', server.request("/metrics", token=server.token).text
        )
    )


def test_a_grid_outlasts_an_absent_peer_a_failed_import_and_a_stop(spawn, site, tmp_path, monkeypatch):
    monkeypatch.setattr(client, "CONNECT_NS", 0)
    (endpoint,) = free_endpoints(1)
    weights = tmp_path / "weights"
    with Grid(endpoint, wait=0) as grid:
        serving = grid.options(balance=True, retries=0)
        with pytest.raises(Unreachable):
            evaluate(serving, "1")
        options = {"endpoint": endpoint, "WEIGHTS": str(weights), "CUDA_VISIBLE_DEVICES": "0"}
        peer = start_replica(spawn, site, "--gpus=none", sign="cannot import the tasks", **options)
        wait_until(lambda: "its tasks: FileNotFoundError" in str(serving.submit("mirror").exception()))
        weights.touch()
        wait_until(lambda: not serving.submit("mirror").exception())
        assert evaluate(serving, "os.environ['CUDA_VISIBLE_DEVICES']") == ""

        future = serving.submit("evaluate", "print('began') or time.sleep(3) or 'ended'")
        peer.wait_for("began")
        assert peer.end(signal.SIGTERM) == 0
        assert future.result(ENOUGH_S) == "ended"


@pytest.mark.parametrize(
    ("option", "message"),
    [
        ("--tasks=missing", "the module missing is neither installed nor in"),
        ("--tasks=taskless", "has no function with the decorator"),
        ("--tasks=namesake", "two tasks are named mirror"),
        ("--tasks=model.py", "takes the name of a module"),
    ],
)
def test_wrong_modules_are_usage_errors(spawn, site, option, message):
    assert start_replica(spawn, site, option, sign=message).popen.wait(ENOUGH_S) == 2


def test_what_requests_cannot_do_is_refused():
    with Grid(1) as grid:
        serving = grid.options(balance=True)
        for option in {"verify": "quorum:2"}, {"priority": 9}, {"memory": 1}, {"cores": 1}, {"outputs": "a"}:
            with pytest.raises(ValueError, match=f"not {next(iter(option))}"):
                serving.options(**option)
            with pytest.raises(ValueError, match="takes only timeout"):
                grid.options(**option).options(balance=True)
        with pytest.raises(ValueError, match="only to submit"):
            serving.map("mirror", [1])
        with pytest.raises(ValueError, match="only to submit"):
            serving.search("sha256", range(9), difficulty=1)
        with pytest.raises(ValueError, match="pass balance=True"):
            grid.options(queue_timeout=1)
        for wrong in 0, -1, "1", float("nan"):
            with pytest.raises(ValueError, match="queue_timeout must be"):
                serving.options(queue_timeout=wrong)
        for wrong in 0, 1025, 2.0, True:
            with pytest.raises(ValueError, match="batch must be"):
                task(batch=wrong)
        with pytest.raises(TypeError, match=r"submit a @zlb\.task"):
            serving.submit(abs, 1)
        with pytest.raises(ValueError, match="no task named 'unknown'"):
            serving.submit("unknown")


@needs_sandbox
def test_a_sandboxed_worker_returns_32_mib_and_sees_only_what_is_allowed(monkeypatch):
    monkeypatch.setenv(*next(iter(TRUSTING.items())))
    with make_home() as home:
        (home / "served_model.py").write_text(MODEL)
        (home / "secret").touch()
        options = (
            "--slots=1",
            "--nice=0",
            "--simd=hashlib",
            "--tasks=served_model",
            "--allow-read=served_model.py",
        )
        with (
            start_sandboxed_peer(home, *options, variables=TRUSTING) as peer,
            Grid(peer.endpoint, wait=ENOUGH_S) as grid,
        ):
            serving = grid.options(balance=True)
            assert evaluate(serving, "bytes(32 << 20)") == bytes(32 << 20)
            assert not evaluate(serving, f"os.path.exists('{home}/secret')")
