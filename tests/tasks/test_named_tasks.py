"""`@zlb.task`: functions of installed packages are called by name, wherever the package is."""

import importlib
import logging
import threading

import numpy as np
import pytest

import zlb
from zlb.calls.named_tasks import Arguments, TaskSearch, is_installed, load_task, pack_columns
from zlb.calls.packing.task_values import read_result
from zlb.kernels import KernelError
from zlb.wire import values

pytestmark = pytest.mark.slow

DEADLINE_S = 60


@pytest.fixture
def words(words_package, monkeypatch):
    """The package, installed here; peers that are started from now on have it, too."""
    monkeypatch.syspath_prepend(words_package)
    monkeypatch.setenv("PYTHONPATH", words_package)
    is_installed.cache_clear()
    yield importlib.import_module("words")
    is_installed.cache_clear()


def test_a_task_runs_on_this_machine_as_in_a_package(words, state_dir):
    with zlb.Grid(1, state_dir=state_dir) as grid:
        job = grid.map(words.count_words, ["to be", "or not to be", ""])
        assert (len(job), list(job), job.result(), next(job)) == (3, [2, 4, 0], [2, 4, 0], 2)
        assert grid.submit("count_words", "a bb ccc", least=2).result(DEADLINE_S) == 2
        assert grid.map("shift", range(0)).result() == []
        assert words.count_words("one two") == 2
        with pytest.raises(zlb.JobFailed, match=r"call 1 of j-\w+ raised ValueError: unlucky") as raised:
            grid.map("shift", [12, 13]).result(DEADLINE_S)
        for failure in raised.value, grid.submit("shift", 13).exception(DEADLINE_S):
            assert (failure.error_type, failure.error_message) == ("ValueError", "unlucky")
        with pytest.raises(zlb.JobFailed, match="task:die ended its process by SIGABRT"):
            grid.submit(words.die, 1).result(DEADLINE_S)


def test_a_task_says_that_it_ignores_env(words, state_dir, caplog):
    with zlb.Grid(1, state_dir=state_dir, env={"MODE": "x"}) as grid:
        assert grid.map("shift", []).result() == []
    assert "do not get the variables of env" in caplog.text


@pytest.mark.parametrize(
    "value",
    [
        (1, 2),
        [{"at": (1,)}],
        {1: 2},
        {"a", "b"},
        2j,
        bytearray(1),
        np.int8(1),
        np.eye(2),
        [[[[[[[[[1]]]]]]]]],
    ],
    ids=repr,
)
def test_arguments_and_results_keep_their_types(value):
    params = values.unpack(values.pack(pack_columns([[value]], {"keyword": value})))
    search = TaskSearch(lambda first, keyword: [first, keyword], Arguments(params))
    (hit,) = search.search(0, 1, (0,), 1).hits
    (first, keyword), _ = read_result(hit.digest)
    for returned in first, keyword:
        assert type(returned) is type(value) and np.all(returned == value)
    assert "error" in values.unpack(hit.digest), "an earlier release must not read None"


def test_a_map_of_a_task_shows_its_progress(words, state_dir, capsys):
    with zlb.Grid(1, state_dir=state_dir) as grid:
        grid.map("count_words", ["a", "b c"], progress=True).join()
    assert "count_words: 2/2 (100 %), in " in capsys.readouterr().err


def test_what_cannot_be_a_call_of_a_task_is_refused_in_a_line(words, state_dir):
    grid = zlb.Grid(1, state_dir=state_dir)
    with pytest.raises(KernelError, match="no task is named 'nought'; installed tasks: count_words, die"):
        grid.map("nought", [1])
    with pytest.raises(
        TypeError, match="cannot call the task shift with these arguments: it contains a object"
    ):
        grid.submit("shift", object())
    with pytest.raises(TypeError, match="at most 163840 are allowed"):
        grid.submit("shift", bytes(200_000))
    with pytest.raises(ValueError, match="at most 100,000"):
        grid.map("shift", range(10**9))
    with pytest.raises(ValueError, match="needs peers on 2 machines"):
        grid.options(verify="quorum:2").submit(abs, 1)
    with pytest.raises(ValueError, match="take only priority and verify"):
        grid.options(timeout=1).submit("shift", 1)
    with pytest.raises(TypeError, match="a named function, not <class 'int'>"):
        zlb.task(int)
    grid.shutdown()
    with pytest.raises(RuntimeError, match="after shutdown"):
        grid.map("shift", [1])
    with pytest.raises(RuntimeError, match="after shutdown"):
        grid.search("sha256", range(9), difficulty=1)
    assert load_task("shift") is words.shift


def test_a_task_that_no_peer_has_waits_says_so_and_runs_once_one_has_it(
    start_peer, words_package, monkeypatch, tmp_path, caplog
):
    """Nor does the program need the package, or a peer the submitter's key."""
    said = threading.Event()
    logger = logging.getLogger("zlb")
    monkeypatch.setattr(logger, "warning", lambda *words: (logger.log(logging.ERROR, *words), said.set()))
    without = start_peer()
    with zlb.Grid(without.endpoint, state_dir=tmp_path) as grid:
        future = grid.submit("words:count_words", "three little words")
        assert said.wait(DEADLINE_S)
        assert "no free peer has the task count_words installed" in caplog.text
        monkeypatch.setenv("PYTHONPATH", words_package)
        start_peer("--peer", without.endpoint)
        assert future.result(DEADLINE_S) == 3


def test_a_name_gets_no_answer_of_another_module(start_peer, words_package, monkeypatch, tmp_path):
    (info := tmp_path / "site/other-1.dist-info").mkdir(parents=True)
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: other\nVersion: 1\n")
    (info / "entry_points.txt").write_text("[zlb.tasks]\ncount_words = other:count_words\n")
    (info.parent / "other.py").write_text("def count_words(text): return -1\n")
    peers = []
    for site in info.parent, words_package:
        monkeypatch.setenv("PYTHONPATH", str(site))
        peers.append(start_peer("--slots", "1").endpoint)
    texts = ["a b"] * 200
    with zlb.Grid(*peers) as grid:
        with pytest.raises(ValueError, match="'MODULE:count_words'"):
            grid.map("count_words", texts)
        assert set(grid.map("other:count_words", texts).result(DEADLINE_S)) == {-1}
        assert set(grid.map("words:count_words", texts).result(DEADLINE_S)) == {2}


def test_two_peers_outvote_one_that_has_another_result(start_peer, words, monkeypatch):
    peers = [start_peer("--slots", "1") for _ in range(2)]
    monkeypatch.setenv("WORDS_SHIFT", "7")
    peers.append(start_peer("--slots", "1"))
    with zlb.Grid(*(peer.endpoint for peer in peers)) as grid:
        results = grid.options(verify="quorum:2").map("shift", range(100, 140)).result(DEADLINE_S)
    assert results == list(range(101, 141))
