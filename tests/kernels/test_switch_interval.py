"""The switch interval while a search loop is loaded."""

import sys

import pytest

from zlb.kernels import load_kernel
from zlb.kernels.hashes.searching.search import HashSearch
from zlb.kernels.switch_interval import LOADING_S, SWITCH_INTERVAL
from zlb.kernels.targets import compile_cache


@pytest.fixture(autouse=True)
def restore_interval():
    before = sys.getswitchinterval()
    yield
    sys.setswitchinterval(before)


def test_the_short_interval_returns_when_the_last_thread_has_loaded():
    sys.setswitchinterval(0.0002)
    short = sys.getswitchinterval()
    first, second = SWITCH_INTERVAL.lengthen(), SWITCH_INTERVAL.lengthen()
    first.__enter__()
    second.__enter__()
    first.__exit__(None, None, None)
    assert sys.getswitchinterval() == pytest.approx(LOADING_S)
    second.__exit__(None, None, None)
    assert sys.getswitchinterval() == short


def test_the_interval_of_a_users_program_is_left_alone():
    sys.setswitchinterval(0.005)
    with SWITCH_INTERVAL.lengthen():
        assert sys.getswitchinterval() == pytest.approx(0.005)


def test_only_the_first_use_of_a_loop_has_the_long_interval(monkeypatch):
    sys.setswitchinterval(0.0002)
    seen, load = [], compile_cache.load
    monkeypatch.setattr(
        compile_cache, "load", lambda spec: seen.append(sys.getswitchinterval()) or load(spec)
    )
    search = load_kernel("sha256").prepare({"difficulty": 200}).search
    search(10**6, 11 * 10**5, bytearray(1), 1)
    assert seen[0] == pytest.approx(LOADING_S)
    seen.clear()
    search(11 * 10**5, 12 * 10**5, bytearray(1), 1)
    assert seen and max(seen) < 0.001


def test_numba_loads_with_the_short_interval(monkeypatch):
    sys.setswitchinterval(0.0002)
    monkeypatch.setenv("ZLB_SIMD", "numba")
    seen = []
    monkeypatch.setattr(HashSearch, "_choose_loop", lambda *_: seen.append(sys.getswitchinterval()))
    load_kernel("sha256").prepare({"difficulty": 200}).search(0, 10, bytearray(1), 1)
    assert seen and max(seen) < 0.001
