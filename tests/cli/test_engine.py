"""`--engine`, on a cluster of threads. tests/calls/test_real_engines.py runs the commands on Dask and Ray."""

import hashlib
import json
import logging
import sys
import threading
from concurrent.futures import Future, ThreadPoolExecutor
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from tests.support.processes import BEGUN_S
from zlb import Grid
from zlb.calls.engines import connection, engine_size
from zlb.calls.engines.adapters import Cluster
from zlb.calls.engines.address import parse_engine
from zlb.cli.main import zlb

ADDRESS = "dask:tcp://127.0.0.1:8786"
ENGINE = "--engine", ADDRESS
DEADLINE_S = 60


class ThreadCluster(Cluster):
    def __init__(self, pool):
        self.pool, self.slots, self.is_lost, self.task_error = pool, 2, False, None
        self.on_submit = lambda: None
        self.holds, self.held = False, []

    def count_slots(self):
        if self.is_lost:
            raise OSError("stream is closed")
        return self.slots

    def submit(self, function, *arguments, gpus=0):
        self.on_submit()
        if self.task_error:
            raise self.task_error
        if self.is_lost or self.holds:
            self.held.append(Future())
            return self.held[-1]
        return self.pool.submit(function, *arguments)


@pytest.fixture
def cluster(monkeypatch, tmp_path, state_dir):
    factory = logging.getLogRecordFactory()
    with ThreadPoolExecutor(4) as pool:
        cluster = ThreadCluster(pool)
        monkeypatch.setitem(
            sys.modules, "distributed", SimpleNamespace(Client=Future, get_worker=lambda: int(""))
        )
        monkeypatch.setitem(connection._OPENERS, "dask", lambda *_: (cluster, lambda: None))
        monkeypatch.setattr(connection, "_connections", {})
        monkeypatch.setattr(engine_size, "RECOUNT_S", 0.01)
        monkeypatch.setenv("ZLB_STATE_DIR", str(state_dir))
        monkeypatch.setenv("RAY_DISABLE_FAILURE_SIGNAL_HANDLER", "1")
        monkeypatch.chdir(tmp_path)
        (tmp_path / "words").write_text("\n".join(map(str, range(1, 3001))))
        yield cluster
    logging.setLogRecordFactory(factory)


def call(*words, **variables):
    return CliRunner().invoke(zlb, words, env=variables, catch_exceptions=False)


WORDS = "--words", "words", "-a", "md5", "--digest", hashlib.md5(b"3000").hexdigest()
JOBS = [("submit", *ENGINE, "--json", "-d", "20"), ("submit", *ENGINE, "--json", *WORDS)]
JOBS += [("run", *ENGINE, "--json", "echo", ":::", "a", "b")]


@pytest.mark.parametrize(
    ("text", "location"),
    [
        (ADDRESS, "tcp://127.0.0.1:8786"),
        ("dask:tls://[::1]:8786", "tls://[::1]:8786"),
        ("ray:head:6379", "head:6379"),
        ("ray:auto", "auto"),
        ("ray://head:10001", "ray://head:10001"),
        ("ray:ray://head:10001", "ray://head:10001"),
    ],
)
def test_addresses(text, location):
    assert parse_engine(text).location == location


@pytest.mark.parametrize(
    "text",
    ["", "ray", "ray:", "ray:local", "dask:auto", "dask:tcp://h", "dask:h:0", "dask:http://h:1", "tcp://h:1"],
)
def test_a_malformed_address_is_a_usage_error(text):
    result = call("run", "--engine", text, "echo", ":::", "a")
    assert result.exit_code == 2
    assert "is not the address of a cluster" in result.stderr


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_scheduler_file_stands_for_its_address(encoding, tmp_path):
    (tmp_path / "scheduler").write_text('{"type": "Scheduler", "address": "tls://head:8786"}', encoding)
    assert parse_engine(f"dask:{tmp_path}/scheduler") == ("dask", "tls://head:8786")


@pytest.mark.parametrize("text", [None, "", "[]", '{"address": 1}', '{"address": "inproc://head/1"}'])
def test_a_missing_or_unusable_scheduler_file_is_a_usage_error(text, tmp_path):
    if text is not None:
        (tmp_path / "s.json").write_text(text)
    result = call("run", f"--engine=dask:{tmp_path}/s.json", "echo", ":::", "a")
    assert result.exit_code == 2
    assert ("No such file" if text is None else "has no tcp:// or tls:// address") in result.stderr


def test_ray_is_never_started_by_its_variable(cluster, monkeypatch):
    monkeypatch.setitem(sys.modules, "ray", SimpleNamespace())
    result = call("submit", "--engine", "ray:auto", "-d", "1", RAY_ADDRESS="local")
    assert result.exit_code == 5
    assert "'ray:local' is not the address" in result.stderr


def test_a_missing_package_is_named(cluster, monkeypatch):
    monkeypatch.setitem(sys.modules, "distributed", None)
    result = call(*JOBS[0])
    assert result.exit_code == 6
    assert "distributed is not installed; run: " in result.stderr


def test_a_missing_ray_client_is_named(cluster, monkeypatch):
    monkeypatch.setitem(sys.modules, "ray", SimpleNamespace())
    monkeypatch.setitem(sys.modules, "grpc", None)
    result = call("submit", "--engine", "ray://127.0.0.1:10001", "-d", "1")
    assert result.exit_code == 6
    assert "ray[client]" in result.stderr


@pytest.mark.parametrize(
    "words",
    [
        *(f"submit {option} -d 1" for option in ("--peer=h:1", "--tracker=h:1", "--local=1", "--detach")),
        *(f"submit {option} -d 1" for option in ("--priority=0", "--simd=hashlib", "--verify=quorum:2")),
        *(
            f"run {option} echo ::: a"
            for option in ("--local", "--cores=2", "--volunteers", "--verify=quorum:2")
        ),
    ],
)
def test_options_without_effect_are_refused(cluster, words):
    command, option, *rest = words.split()
    result = call(command, *ENGINE, option, *rest)
    assert result.exit_code == 2
    assert "engine" in result.stderr
    assert option.partition("=")[0] in result.stderr


def test_variables_and_the_plan(cluster):
    cluster.slots = 7
    plan = "submit", "-d", "20", "--dry-run"
    result = call(*plan, ZLB_ENGINE=ADDRESS, ZLB_PEERS="127.0.0.1:1")
    assert "the Dask cluster at tcp://127.0.0.1:8786, 7 slots" in result.stdout
    assert "ignoring ZLB_PEERS" in result.stderr
    assert "this process" in call(*plan, "--local", ZLB_ENGINE=ADDRESS).stdout


@pytest.mark.slow
@pytest.mark.parametrize("words", JOBS)
def test_a_lost_cluster_ends_the_command(cluster, words):
    cluster.on_submit = lambda: setattr(cluster, "is_lost", True)
    result = call(*words)
    assert result.exit_code == 5
    assert json.loads(result.stdout.splitlines()[-1])["status"] == "failed"
    assert result.stderr.count("lost the connection to the Dask cluster") == 1
    assert "banned" not in result.stderr


@pytest.mark.parametrize("words", JOBS)
@pytest.mark.parametrize(
    ("module", "text"), [("zlb", "no zlb"), ("zlb.calls.engine_connection", "an older zlb")]
)
def test_workers_without_this_release_are_named(cluster, words, module, text):
    cluster.task_error = ModuleNotFoundError(name=module)
    result = call(*words)
    assert result.exit_code == 6
    assert result.stderr.count(f"has {text}: install zlb") == 1


def test_workers_compare_versions(cluster, monkeypatch):
    cluster.on_submit = lambda: monkeypatch.setattr("zlb.calls.engine_connection.__version__", "object")
    cluster.slots = 1
    result = call("run", *ENGINE, "echo", ":::", "a")
    assert result.exit_code == 6
    assert "has zlb object" in result.stderr


def test_an_empty_cluster_is_announced_and_awaited(cluster):
    cluster.slots, cluster.holds = 0, True
    result = call("submit", *ENGINE, "-d", "20", "--timeout", "100ms")
    assert result.exit_code == 4
    assert result.stderr.count("has no workers") == 1


def test_a_word_list_is_searched_to_its_last_line(cluster):
    assert call("submit", *ENGINE, *WORDS).stdout.startswith("3000\t")


def test_a_running_search_follows_the_cluster(cluster, state_dir):
    cluster.slots, cluster.holds, grown = 1, True, threading.Event()

    def on_submit():
        cluster.slots = 8
        if sum(not task.done() for task in cluster.held) >= 8:
            grown.set()

    cluster.on_submit = on_submit
    with Grid(engine=ADDRESS, state_dir=state_dir) as grid:
        job = grid.search("sha256", range(2**40), difficulty=60)
        has_grown = grown.wait(DEADLINE_S)
        job.cancel()
    assert has_grown


@pytest.mark.slow
def test_commands_keep_their_limits_and_files(cluster, tmp_path):
    alone = "mkdir lock && sleep 0.05 && rmdir lock && echo {}"
    result = call("run", *ENGINE, "-j1", "-k", alone, ":::", *"12345678")
    assert (result.exit_code, result.stdout.split()) == (0, list("12345678"))

    result = call("run", *ENGINE, f"--timeout={BEGUN_S}", "echo begun; sleep {}", ":::", "999")
    assert (result.exit_code, result.stdout) == (6, "begun\n")
    assert "killed by --timeout" in result.stderr

    copy = "run", *ENGINE, "--send=words", "--return={}", "--checkpoint=db", "cp words {}", ":::", *"xyz"
    assert call(*copy).exit_code == 0
    assert (tmp_path / "z").read_text() == (tmp_path / "words").read_text()
    assert "3 items came from db" in call(*copy).stderr
