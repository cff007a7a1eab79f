"""`--simd` chooses the back end that hashes in this process."""

import os

import pytest

from zlb.cli.commands import peer
from zlb.kernels.hashes.searching import search
from zlb.kernels.targets import native


@pytest.fixture(autouse=True)
def chosen(monkeypatch):
    """The back end of each search that is prepared, while the environment asks for another one."""
    names, read = [], native.read_environment

    def note_choice():
        names.append(read())
        return native.HASHLIB  # so that nothing is compiled

    monkeypatch.setenv("ZLB_SIMD", "generic")
    monkeypatch.setattr(native, "read_environment", note_choice)
    return names


@pytest.mark.parametrize(
    ("name", "read_as"), [("numba", "numba"), ("llvmlite", None), ("hashlib", "hashlib")]
)
def test_the_option_overrides_the_variable_for_one_command(call, chosen, name, read_as):
    assert call("submit", "-d", "4", "--local", "1", "--simd", name).exit_code == 0
    assert set(chosen) == {read_as}
    assert os.environ["ZLB_SIMD"] == "generic"


@pytest.mark.slow
def test_bench_measures_the_chosen_back_end(call, monkeypatch, tmp_path):
    monkeypatch.setenv("ZLB_KERNEL_DIR", str(tmp_path / "compiled"))
    monkeypatch.setenv("ZLB_SIMD", "hashlib")
    assert call("bench", "--algo", "md5", "--seconds", "10ms", "--simd", "generic").exit_code == 0
    assert list(tmp_path.glob("compiled/md5-generic-*.o"))


def test_a_peer_serves_with_the_chosen_back_end(call, chosen, monkeypatch):
    monkeypatch.setattr(peer, "serve", lambda *_: native.read_environment())
    assert call("peer", "--simd", "numba").exit_code == 0
    assert chosen == ["numba"]


@pytest.mark.parametrize("command", ["submit -d 4", "peer", "bench"])
def test_an_unknown_back_end_is_refused(call, command):
    result = call(*command.split(), "--simd", "gpu")
    assert result.exit_code == 2
    assert "--simd must be one of" in result.stderr and "llvmlite, not 'gpu'" in result.stderr


def test_a_search_on_peers_warns_that_the_option_has_no_effect(submit):
    assert "--simd has no effect" in submit("-d", "20", "--peer", "127.0.0.1:7001", "--simd", "numba").stderr
    assert "--simd" not in submit("-d", "20", "--local", "--simd", "numba").stderr


def test_the_fallback_for_another_hash_is_announced(call, monkeypatch):
    monkeypatch.setattr(native, "read_environment", lambda: native.NUMBA)
    search.warn_of_fallback.cache_clear()
    result = call("submit", "-a", "md5", "-d", "0", "-r", ":9", "--local", "1")
    assert result.stderr.count("numba supports only SHA-256; using llvmlite for md5") == 1
