"""When a search on the CPU says that it could use the machine's GPU."""

import threading

import pytest

import zlb
from tests.support.waiting import wait_until
from zlb.core.events import JobProgress
from zlb.core.limits import SECOND
from zlb.core.work import StopRule
from zlb.drivers.system import gpus
from zlb.membership.grid_target import GridTarget
from zlb.search import gpu_hint
from zlb.search.gpu_hint import GpuHint
from zlb.search.request import SearchRequest

RATE = 2**20


@pytest.fixture
def watch(monkeypatch, tmp_path, caplog):
    def watch(
        difficulty=40, size=2**40, rule=StopRule.FIRST, names=("0",), seconds=5, timeout_ns=None, **target
    ):
        monkeypatch.setattr(gpus, "find_gpus", lambda: gpus.Gpus(names))
        target = GridTarget(tmp_path, 1, gpu_option="--hash-on all")._replace(**target)
        request = SearchRequest.create(target, "md5", {"difficulty": difficulty}, ((0, size),), rule)
        hint = GpuHint(request._replace(timeout_ns=timeout_ns))
        for _ in range(3):
            hint.on_event(JobProgress("j", size, seconds * RATE, 0, RATE, seconds * SECOND, ()))
        for thread in threading.enumerate():
            if thread.name == "gpu-hint":
                thread.join()
        return caplog.messages

    return watch


@pytest.mark.parametrize(
    "search", [{}, {"size": 61 * RATE}, {"difficulty": 26}, {"difficulty": 20, "rule": StopRule.ALL}]
)
def test_a_long_search_names_the_option_once(watch, search):
    (line,) = watch(**search)
    assert "--hash-on all" in line


@pytest.mark.parametrize(
    "search",
    [
        {"size": 59 * RATE},
        {"difficulty": 25},
        {"timeout_ns": 30 * SECOND},
        {"seconds": 1},
        {"names": ()},
        {"gpu_option": ""},
        {"peers": ("tcp://127.0.0.1:7001",)},
    ],
    ids=str,
)
def test_other_searches_say_nothing(watch, search):
    assert watch(**search) == []


@pytest.mark.slow
def test_a_program_is_told_of_its_option(monkeypatch, caplog):
    monkeypatch.setattr(gpus, "find_gpus", lambda *_: gpus.Gpus(("0",)))
    monkeypatch.setattr(gpu_hint, "RATE_KNOWN_NS", 0)
    with zlb.Grid() as grid:
        job = grid.search("md5", range(2**60), difficulty=99)
        try:
            wait_until(lambda: 'hash_on="all" would also use' in caplog.text)
        finally:
            job.cancel()
