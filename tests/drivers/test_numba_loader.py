"""A peer's SHA-256 searches move to the numba kernel, without waiting for it and without losing a hit."""

import hashlib
import os
import signal
import subprocess
import sys
import threading
from pathlib import Path

import pytest

from tests.support.processes import ENOUGH_S, Peer
from tests.support.waiting import wait_until
from zlb.core.work import SearchRange
from zlb.drivers import numba_loader
from zlb.drivers.kernel_threads import Workers
from zlb.drivers.lending import LendingPolicy
from zlb.kernels.hashes.searching import loop_tiers, search
from zlb.kernels.targets import compile_cache, native
from zlb.wire import values

pytestmark = pytest.mark.slow
NUMBERS = range(10**9, 10**9 + 20_000)


@pytest.fixture
def start(monkeypatch):
    """Start slots for which every search is long. Return a function that has them search, and checks the hits."""
    monkeypatch.delenv(native.VARIABLE, raising=False)
    monkeypatch.setattr(numba_loader, "LONG_SEARCH_S", 1e-9)
    monkeypatch.setattr(loop_tiers, "QUICK_S", 0)
    started = []

    def start(kernel="sha256", uses_numba=True):
        workers = Workers(1, LendingPolicy(nice=1), uses_numba=uses_numba)
        started.append(workers)
        ended = threading.Semaphore(0)
        workers.subscribe(ended.release)
        digests = [hashlib.new(kernel.removesuffix("d"), b"%d" % n).digest() for n in NUMBERS]
        if kernel == "sha256d":
            digests = [hashlib.sha256(digest).digest() for digest in digests]
        hits = [n for n, digest in zip(NUMBERS, digests, strict=True) if not digest[-1]]
        work = SearchRange(kernel, values.pack({"difficulty": 8}), NUMBERS.start, NUMBERS.stop, 999)

        def search_until(condition):
            def search_once():
                workers.run(1, work)
                assert ended.acquire(timeout=ENOUGH_S)
                _, outcome = workers.take()
                assert [hit.n for hit in outcome.hits] == hits
                return condition()

            wait_until(search_once)

        return search_until

    yield start
    for workers in started:
        workers.close()


@pytest.fixture
def numba_calls(monkeypatch):
    """The calls of the numba kernel for `NUMBERS`, as opposed to those of its proof."""
    from zlb.kernels.hashes.searching.numba_search import NumbaFinder

    calls, find = [], NumbaFinder.find

    def note_call(finder, rows, *arguments):
        if rows.start in NUMBERS:
            calls.append(rows)
        return find(finder, rows, *arguments)

    monkeypatch.setattr(NumbaFinder, "find", note_call)
    return calls


def five_times():
    return iter([False] * 4 + [True]).__next__


@pytest.mark.parametrize("kernel", ["sha256", "sha256d"])
def test_a_search_goes_on_while_numba_loads_and_then_moves_to_it(kernel, start, numba_calls, monkeypatch):
    priorities, is_loaded = [], threading.Event()

    def load_slowly(_name):
        priorities.append(os.nice(0))
        is_loaded.wait()

    monkeypatch.setattr(numba_loader, "import_module", load_slowly)
    search_until = start(kernel)
    try:
        search_until(lambda: priorities)
        search_until(five_times())
        assert not numba_calls
    finally:
        is_loaded.set()
    search_until(lambda: numba_calls)
    assert priorities == [os.nice(0)], "it is loaded once, and not at the priority of a slot"


@pytest.mark.sampled(2)
@pytest.mark.parametrize("reason", ["short search", "local search", "another hash", "chosen back end"])
def test_numba_is_not_loaded_in_vain(reason, start, monkeypatch):
    loaded = []
    monkeypatch.setattr(numba_loader, "import_module", loaded.append)
    if reason == "short search":
        monkeypatch.setattr(numba_loader, "LONG_SEARCH_S", 3)
    if reason == "chosen back end":
        monkeypatch.setenv(native.VARIABLE, native.LLVMLITE)
    start("md5" if reason == "another hash" else "sha256", reason != "local search")(five_times())
    assert not loaded


def test_a_broken_numba_costs_only_a_warning(start, monkeypatch, caplog):
    monkeypatch.setitem(sys.modules, "zlb.kernels.hashes.searching.numba_search", None)
    search_until = start()
    search_until(lambda: "cannot load the numba kernel" in caplog.text)
    search_until(five_times())
    assert caplog.text.count("using llvmlite") == 1


def test_a_numba_kernel_that_misses_hits_gives_way_to_the_direct_loop(
    start, monkeypatch, caplog, forbid_fallback
):
    monkeypatch.setattr("zlb.kernels.hashes.searching.numba_search.search", lambda *_: (1 << 40, []))
    monkeypatch.setattr(compile_cache, "_loaded", {})
    search.warn_of_fault.cache_clear()
    start()(lambda: "self-test" in caplog.text)
    assert "the numba loop for sha256 failed" in caplog.text and caplog.text.endswith("using llvmlite\n")
    forbid_fallback.clear()


PEER = """
from zlb.cli.commands.peer import main
from zlb.drivers import numba_loader
numba_loader.LONG_SEARCH_S = 1e-9
main()
"""


def test_a_peer_loads_numba_only_when_it_hashes(environment, submit):
    command = sys.executable, "-c", PEER, "--listen", "tcp://127.0.0.1:*", "--slots", "1", "--nice", "0"
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
    peer = Peer(subprocess.Popen(command, env=environment, **pipes))
    try:
        endpoint = peer.wait_for(r"listening on (\S+),")[1]
        peer.wait_for("integers a second")
        libraries = Path(f"/proc/{peer.popen.pid}/maps")
        assert "/numba/" not in libraries.read_text()
        for _ in range(3):  # one to be long, one to be noticed, one to start the thread
            assert submit("-d", "20", "--lowest", "--peer", endpoint).integers == [828028]
        peer.wait_for("loaded the numba kernel")
        assert "/numba/" in libraries.read_text()
    finally:
        peer.end(signal.SIGKILL)
