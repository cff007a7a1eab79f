"""What a program sends for a call of a named task, and what it is told."""

import itertools
import json
import sys
from contextlib import nullcontext
from importlib import import_module
from pathlib import Path
from types import FunctionType

import numpy as np
import pytest

from zlb.calls import named_tasks
from zlb.calls.client.options import DEFAULT_OPTIONS
from zlb.calls.named_tasks import (
    Arguments,
    TaskKernel,
    TaskSearch,
    find_origin,
    pack_columns,
    pair_columns,
    search_in_child,
)
from zlb.calls.packing.task_values import pack_result, read_result
from zlb.cli.output import job_report
from zlb.core.work import NO_SECOND_COPY
from zlb.drivers.feed_versions import feed_versions
from zlb.kernels.interface import KernelError
from zlb.membership.grid_target import GridTarget
from zlb.search import grid_search
from zlb.tasks import make_task
from zlb.tasks.named_calls import CalledTask, find_task, name_request, start_task
from zlb.tasks.task_queue import _Call, _has_same_keywords
from zlb.web.job_goal import read_goal
from zlb.web.snapshot import hit_fields
from zlb.wire import values

TARGET = GridTarget(Path(), 1, peers=("tcp://127.0.0.1:1",))


@pytest.mark.parametrize(
    "make",
    [
        lambda: ([1, 2], itertools.repeat(3)),
        lambda: (itertools.count(), iter("ab")),
        lambda: (range(10**30), [1, 2], itertools.cycle("x")),
        lambda: (range(9, 0, -2), range(3)),
        lambda: ([], itertools.count()),
    ],
)
def test_a_map_ends_with_its_shortest_iterable(make):
    rows = Arguments(pack_columns(pair_columns(make()), {})).rows(0, 100)
    assert [row[1:] for row in rows] == list(zip(*make(), strict=False))


def test_a_named_task_is_no_short_search_because_volunteers_share_those():
    with pytest.raises(ValueError, match=r"task:add is a named task.*Grid\(\)\.submit"):
        make_task("one", "task:add", {"columns": [[1]], "keywords": {}})


def test_an_endless_map_is_refused():
    with pytest.raises(TypeError, match="at most"):
        start_task(
            TARGET, CalledTask("add", "m.add"), [itertools.repeat(0)], {}, DEFAULT_OPTIONS, None, False
        )


def test_the_dashboard_shows_results_as_text():
    results = {"value": [1, "a"]}, {"value": "a" * 40}, {"error": "KeyError: " + "a" * 40}
    hits = [(0, values.pack(result)[:32]) for result in results]
    shown = [row["result"] for row in hit_fields(hits, read_goal("task:add", b""))]
    assert shown == ["[1, 'a']", "(too long to show here)", "raised an exception"]


def test_a_named_task_can_be_a_coroutine():
    async def double(n):
        return 2 * n

    (hit,) = TaskSearch(double, Arguments(pack_columns([[4]], {}))).search(0, 1, (0,), 1).hits
    assert read_result(hit.digest) == (8, "")


@pytest.mark.parametrize(
    ("entries", "name"),
    [
        ("guess = other:guess\nguess_2 = guesser:guess", "guess_2"),
        ("guess = guesser:guess\na_guess = guesser:guess", "guess"),
        ("guess = guesser:alias\na_guess = guesser:guess", "guess"),
        ("a_guess = guesser:guess", "guess"),  # the peers may know only this name
        ("guess = guesser.api:guess", "guess"),  # peers find out whether that exports it
        ("guess = models.guesser:guess", "guess"),
        ("guess = other:guess", None),
    ],
)
def test_a_task_is_renamed_only_if_its_name_belongs_to_another(entries, name, tmp_path, monkeypatch):
    (info := tmp_path / "guesser-1.dist-info").mkdir()
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: guesser\nVersion: 1\n")
    (info / "entry_points.txt").write_text(f"[zlb.tasks]\n{entries}\n")
    (tmp_path / "guesser.py").write_text("import zlb\n@zlb.task\ndef guess(): ...\nalias = guess\n")
    monkeypatch.syspath_prepend(tmp_path)
    try:
        if name is None:
            with pytest.raises(ValueError, match="the task guess is other:guess"):
                find_task(import_module("guesser").guess)
        else:
            assert find_task(import_module("guesser").guess) == (name, "guesser.guess")
    finally:
        del sys.modules["guesser"]


@pytest.fixture
def send(monkeypatch):
    """Return the parameters of the job of some calls."""
    monkeypatch.setattr(grid_search, "start_job", lambda request, kind: request)
    return lambda task, *columns: start_task(TARGET, task, columns, {}, DEFAULT_OPTIONS, None, False).params


@pytest.mark.parametrize(
    ("origin", "is_run"),
    [
        ("json.decoder.py_scanstring", True),
        ("decoder.py_scanstring", True),
        ("x.decoder.py_scanstring", False),
        ("coder.py_scanstring", False),
        ("json.decoder.other", False),
    ],
)
def test_a_peer_runs_only_the_function_that_the_program_means(origin, is_run, send, monkeypatch):
    monkeypatch.setattr(named_tasks, "load_task", lambda name: json.decoder.py_scanstring)
    params = send(CalledTask("scan", origin), [1])
    with nullcontext() if is_run else pytest.raises(KernelError, match=f"here, and not {origin}"):
        TaskKernel("scan").prepare(params)


@pytest.mark.parametrize(
    ("text", "task"),
    [
        ("guess", ("guess", "")),
        ("models.guesser:guess", ("guess", "models.guesser.guess")),
        ("guess_2 = guesser:guess", ("guess_2", "guesser.guess")),
    ],
)
def test_a_task_is_spelled_like_its_entry_point(text, task):
    assert find_task(text) == name_request(text) == task


def test_a_mere_name_means_the_task_that_is_installed_here(words_package, send, monkeypatch):
    monkeypatch.syspath_prepend(words_package)
    monkeypatch.setattr(named_tasks, "is_installed", named_tasks.is_installed.__wrapped__)
    assert send(CalledTask("shift"), [1])[named_tasks.ORIGIN] == "words.shift"


@pytest.mark.parametrize(
    ("names", "origin"), [({"__file__": "scripts/spam.py"}, "spam.f"), ({}, "__main__.f")]
)
def test_a_scripts_task_has_the_name_of_its_file(names, origin):
    function = FunctionType((lambda: None).__code__, {"__name__": "__main__", **names}, "f")
    assert find_origin(named_tasks.NamedTask(function)) == origin


def test_a_named_call_expects_what_its_program_has_published(send, monkeypatch):
    monkeypatch.setattr(named_tasks, "load_task", lambda name: abs)
    monkeypatch.setattr(feed_versions, "published", {7: (1, 5)})
    monkeypatch.setattr(feed_versions, "expected", {})
    search_in_child(
        "task:expecting", values.pack(send(CalledTask("expecting", "builtins.abs"), [1])), 0, 1, 1
    )
    assert feed_versions.expected == {7: (1, 5)}


def test_a_job_of_an_earlier_release_gets_results_that_it_can_read():
    arguments = Arguments({"columns": [[1]], "keywords": {}})
    (hit,) = TaskSearch(lambda n: (n, np.int8(2)), arguments).search(0, 1, (0,), 1).hits
    assert values.unpack(hit.digest) == {"value": [1, 2]}


def test_equal_sets_are_equal_results_for_a_quorum():
    one, other = {0, 8, 16}, {16, 8}
    other.add(0)
    assert list(one) != list(other)
    assert pack_result([frozenset(one), one]) == pack_result([frozenset(other), other])


def test_a_call_does_not_change_the_array_of_the_next():
    def count(row, counter):
        counter += 1
        return int(counter[0])

    arguments = Arguments(pack_columns([[1], [np.zeros(1)]], {}))
    search = TaskSearch(count, arguments)
    assert [read_result(search.search(0, 1, (0,), 1).hits[0].digest) for _ in range(2)] == [(1, "")] * 2


def test_calls_share_keywords_only_if_all_elements_are_equal():
    one, other = np.zeros(2_000), np.zeros(2_000)
    other[1_000] = 1
    assert not _has_same_keywords(_Call(None, [], {"x": one}, 0), _Call(None, [], {"x": other}, 0))


def test_malformed_data_is_an_error():
    assert read_result(values.pack({"data": b"\xc1"})) == (None, "ValueError: malformed data: ValueError")
    for data in b"\xc1", b"\x01", 1:
        with pytest.raises(KernelError):
            Arguments({"data": data})


def test_the_shell_shows_any_result_as_json():
    packed = pack_result({(1, 2): (np.eye(1), {b"\xff"}, 2j, np.float32("nan"))})
    assert job_report.read_result(packed) == {"value": {"(1, 2)": [[[1.0]], ["ff"], "2j", "NaN"]}}


@pytest.mark.parametrize(
    ("options", "uses_volunteers", "admits"),
    [
        ({}, False, False),
        ({"verify": "none"}, False, False),
        ({"retries": 0}, True, True),
        ({"verify": "quorum:2"}, False, True),
    ],
)
def test_options_reach_the_job_and_decide_whether_it_admits_volunteers(
    options, uses_volunteers, admits, monkeypatch, caplog
):
    monkeypatch.setattr(grid_search, "start_job", lambda request, kind: request)
    request = start_task(
        TARGET,
        CalledTask("add", "m.add"),
        [[1]],
        {},
        DEFAULT_OPTIONS.change(**options),
        None,
        uses_volunteers,
    )
    assert (NO_SECOND_COPY in request.params) is ("retries" in options)
    assert request.options.coordinator.admits_volunteers is admits
    assert ("still repeated" in caplog.text) is ("retries" in options)
