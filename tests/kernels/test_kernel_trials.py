"""Which way through the CPU is taken: the fastest by CPU time, found out once, whatever else the machine does."""

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import numpy as np
import pytest

from zlb.kernels.hashes.functions.fips180 import SHA1, SHA256
from zlb.kernels.hashes.kernel import SHA256 as KERNEL
from zlb.kernels.hashes.searching import loop_tiers, variant_trials
from zlb.kernels.hashes.searching.loop_tiers import RETRY_S, TIMED_NUMBERS, LoopTiers
from zlb.kernels.hashes.searching.variant_trials import ROUNDS_MAX, ROUNDS_MIN, find_fastest
from zlb.kernels.targets import compile_cache, native

WIDE, SHA = (native.VARIANTS[name] for name in ("avx2", "shani"))


class Machine:
    """A CPU on which a trial takes as long as it is told. It stands in for the module `time`."""

    def __init__(self, **seconds: float) -> None:
        self.seconds = seconds
        self.slower: dict[tuple[str, int], float] = {}
        """By way and number of its trial: how many times as long that one takes."""
        self.waiting: dict[str, float] = {}
        """By way: seconds its thread waits for a core during each trial."""
        self.tried: list[str] = []
        self.used = self.passed = 0.0

    def thread_time(self) -> float:
        return self.used

    def perf_counter(self) -> float:
        return self.passed

    monotonic = time = perf_counter

    def run(self, way: str) -> None:
        took = self.seconds[way] * self.slower.get((way, self.tried.count(way)), 1.0)
        self.tried.append(way)
        self.used += took
        self.passed += took + self.waiting.get(way, 0.0)


@pytest.fixture
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """An empty cache, and nobody who asks for a way."""
    monkeypatch.setenv(compile_cache.DIRECTORY_VARIABLE, str(tmp_path / "cache"))
    monkeypatch.delenv(native.VARIABLE, raising=False)
    monkeypatch.delenv("NUMBA_DISABLE_JIT", raising=False)
    return tmp_path / "cache"


@pytest.fixture
def machine(cache: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    """It has AVX2 and the SHA instructions, which are the faster ones."""
    made = Machine(avx2=0.013, shani=0.010, sse2=0.050)

    def finder(_layout: object, _twice: bool, variant: native.Target) -> Any:
        return SimpleNamespace(find=lambda *_: made.run(variant.name))

    monkeypatch.setattr(native, "list_supported", lambda: (WIDE, SHA, native.VARIANTS["sse2"]))
    monkeypatch.setattr(variant_trials, "CompiledFinder", finder)
    monkeypatch.setattr(variant_trials, "cpu_clock", getattr(made, variant_trials.cpu_clock.__name__))
    return made


def files(cache: Path) -> list[Path]:
    return sorted(cache.glob("*"))


# --- the choice ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("avx2", "shani"), [(0.013, 0.010), (0.010, 0.013)])
def test_the_fastest_way_is_taken(machine: Machine, avx2: float, shani: float) -> None:
    machine.seconds |= {"avx2": avx2, "shani": shani}
    assert find_fastest(SHA256) is (SHA if shani < avx2 else WIDE)


def test_waiting_for_a_busy_core_is_not_slowness(machine: Machine) -> None:
    machine.waiting["shani"] = 1.0
    assert find_fastest(SHA256) is SHA


@pytest.mark.parametrize("slow", [{"shani"}, {"avx2", "shani"}])
def test_a_machine_that_is_slow_for_a_while_does_not_decide(machine: Machine, slow: set[str]) -> None:
    # The very first run of each compiles, and does not count.
    machine.slower = {(way, number): 5.0 for way in slow for number in range(ROUNDS_MIN)}
    assert find_fastest(SHA256) is SHA


def test_ways_take_turns_until_one_is_ahead(machine: Machine) -> None:
    find_fastest(SHA256)
    assert machine.tried == ["avx2", "shani"] * (1 + ROUNDS_MIN)


def test_ways_as_fast_as_each_other_are_not_tried_for_ever(machine: Machine) -> None:
    machine.seconds["avx2"] = machine.seconds["shani"]
    find_fastest(SHA256)
    assert machine.tried == ["avx2", "shani"] * (1 + ROUNDS_MAX)


def test_where_there_is_one_way_nothing_is_tried(cache: Path, machine: Machine) -> None:
    assert find_fastest(SHA1) is WIDE
    assert not machine.tried
    assert not cache.exists()


def test_a_way_asked_for_is_neither_tried_nor_remembered(
    cache: Path, machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    for path in native.list_supported():
        monkeypatch.setenv(native.VARIABLE, path.name)
        assert find_fastest(SHA256) is path
    assert not machine.tried
    assert not cache.exists()


# --- its memory ----------------------------------------------------------------------------------------------------


def test_the_choice_is_remembered(cache: Path, machine: Machine) -> None:
    find_fastest(SHA256)
    (file,) = files(cache)
    assert json.loads(file.read_text()) == {
        "variant": "shani",
        "seconds": {"avx2": pytest.approx(0.013), "shani": pytest.approx(0.010)},
    }
    machine.tried.clear()
    for path in (WIDE, SHA):
        file.write_text(json.dumps({"variant": path.name}))
        assert find_fastest(SHA256) is path
    assert not machine.tried


def test_a_choice_of_earlier_versions_does_not_count(cache: Path, machine: Machine) -> None:
    # They looked at the clock on the wall, and named the file like this.
    old = cache / f"path-sha256-{compile_cache.fingerprint(repr(native.host()))}.json"
    cache.mkdir()
    old.write_text(json.dumps({"variant": "avx2", "seconds": {"avx2": 0.013, "shani": 0.090}}))
    assert find_fastest(SHA256) is SHA


@pytest.mark.parametrize(
    "content",
    [
        *(b"", b"{", b"[]", b"1", b'"avx2"', b"null", b"{}", b"\xff\xfe", bytes(100)),
        *(b'{"variant": null}', b'{"variant": ["avx2"]}', b'{"variant": "mmx"}', b'{"variant": "numpy"}'),
        b'{"variant": "avx512"}',  # as on a virtual machine that hides it, with the caches of another in the same home
    ],
)
def test_a_memory_that_makes_no_sense_is_made_anew(cache: Path, machine: Machine, content: bytes) -> None:
    find_fastest(SHA256)
    (file,) = files(cache)
    file.write_bytes(content)
    machine.tried.clear()
    assert find_fastest(SHA256) is SHA
    assert machine.tried
    assert json.loads(file.read_text())["variant"] == "shani"


# --- this machine --------------------------------------------------------------------------------------------------


@pytest.mark.skipif(
    len(native.choose_for_trials(sha256=True)) < 2, reason="not applicable: this CPU has but one way"
)
def test_ways_are_really_tried(cache: Path) -> None:
    best = find_fastest(SHA256)
    (file,) = cache.glob("*.json")
    seconds = json.loads(file.read_text())["seconds"]
    assert list(seconds) == [path.name for path in native.choose_for_trials(sha256=True)]
    assert all(0 < each < 10 for each in seconds.values())
    assert seconds[best.name] == min(seconds.values())
    # What the trials compiled is what most searches need.
    compiled_before = set(cache.glob("*.o"))
    found = KERNEL.prepare({"difficulty": 10}).search(10**9, 10**9 + 5000, np.zeros(1, np.uint8), 1)
    assert found.hits
    assert set(cache.glob("*.o")) == compiled_before


def test_each_thread_follows_the_faster_loop(monkeypatch):
    def measure_share_of_alternative(rates):
        """Return its share of the numbers in ten periods between retries."""
        counts = dict.fromkeys(rates, 0)
        end = clock() + 10 * RETRY_S
        while clock() < end:
            finder, numbers = tiers.choose(None, ())
            seconds = numbers / rates[finder]
            clock.return_value += seconds
            counts[finder] += numbers
            tiers.record_call(finder, numbers, seconds)
            tiers.record_call(finder, TIMED_NUMBERS - 1, 1.0)  # too short to count
        return counts[alternative] / sum(counts.values())

    clock = Mock(return_value=0.0)
    monkeypatch.setattr(loop_tiers, "cpu_clock", clock)
    fast = Mock(layout=Mock(prefix_count=1, span=676))
    alternative = Mock()
    tiers = LoopTiers(fast, alternative=alternative)
    assert measure_share_of_alternative({fast: 50e6, alternative: 60e6}) > 0.95
    with ThreadPoolExecutor(1) as other_thread:
        assert other_thread.submit(tiers.choose, None, ()).result()[0] is fast
    assert measure_share_of_alternative({fast: 80e6, alternative: 70e6}) < 0.15
    assert measure_share_of_alternative({fast: 50e6, alternative: 60e6}) > 0.95
