"""Large inputs are neither sent nor read again while they stay the same."""

import os
from pathlib import Path

import pytest

import zlb
from tests.sim_harness.call_hosts import CheckedHost
from tests.support.nodes import RunningNode
from zlb.core import limits
from zlb.store import file_memory, signature_trust, versions
from zlb.wire.call_messages import RunOpen
from zlb.workspace.inputs import file_blobs, input_files

LARGE = limits.READ_FILE_BYTES_MAX + 1


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch, state_dir):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("ZLB_STORE_DIR", str(tmp_path / "disk"))
    monkeypatch.setenv("ZLB_STATE_DIR", state_dir)


def test_a_sandboxed_run_cannot_use_the_file_store():
    host = CheckedHost(is_confined=b"stranger".__eq__)
    for key in b"friend", b"stranger":
        [sent] = host.on_message(0, key.decode(), RunOpen(key, key, "3.11", b""))
        assert sent.message.caches_files is sent.message.has_store is (key == b"friend")


@pytest.mark.slow
def test_a_later_run_sends_a_common_file_only_if_it_or_the_peers_copy_has_changed(monkeypatch, request):
    def read_start():
        with open("reference", "rb") as file:
            return file.read(1)

    def damage():
        os.chmod("reference", 0o600)
        Path("reference").write_bytes(b"x" * LARGE)

    def run(*calls):
        """Return the results or the types of the errors, and the bytes that were sent."""
        sent.clear()
        with zlb.Grid(peer.endpoint, files=["reference"]) as grid:
            futures = (grid.submit(call) for call in calls)
            return [type(end.exception()) if end.exception() else end.result() for end in futures], sum(sent)

    def count_and_read(blob, offset, size):
        sent.append(len(data := read(blob, offset, size)))
        return data

    sent, read = [], file_blobs.FileBlob.read
    monkeypatch.setattr(file_blobs.FileBlob, "read", count_and_read)
    monkeypatch.setattr(input_files, "SHARED_FILE_BYTES_MIN", LARGE)
    peer = RunningNode("peer", "--listen", "tcp://127.0.0.1:*", "--nice", "0", "--slots", "2")
    request.addfinalizer(peer.end)
    Path("reference").write_bytes(b"a" * LARGE)
    assert run(read_start, damage, read_start) == ([b"a", PermissionError, OSError], LARGE)
    assert run(read_start) == ([b"a"], LARGE)
    assert run(read_start) == ([b"a"], 0)
    Path("reference").write_bytes(b"b" * LARGE)
    assert run(read_start) == ([b"b"], LARGE)


@pytest.mark.parametrize("size", [input_files.REMEMBERED_BYTES_MIN, LARGE])
def test_the_digest_of_an_unchanged_file_is_remembered_and_that_of_a_changed_one_is_not(monkeypatch, size):
    monkeypatch.setattr(versions, "FINE_NS", -1)
    monkeypatch.setattr(versions, "COARSE_NS", -1)
    monkeypatch.setattr(signature_trust, "RECENT_NS", 0)  # for an overlay
    if signature_trust.is_in_memory(os.stat(".")):
        pytest.skip("not applicable: nothing is remembered on a tmpfs")
    (path := Path("input")).write_bytes(b"a" * size)
    before, digest = path.stat(), zlb.File(path).snapshot().digest
    with monkeypatch.context() as patch:
        patch.setattr(input_files.FileSnapshot, "load", None)
        assert zlb.File(path).snapshot().digest == digest
    while path.stat().st_ctime_ns == before.st_ctime_ns:
        path.write_bytes(b"a" * (size // 2) + b"b" + b"a" * (size - size // 2 - 1))
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    assert zlb.File(path).snapshot().digest != digest


def test_a_damaged_table_of_digests_only_forgets():
    file_memory.remember("key", b"d" * 32)
    assert (file_memory.recall("key"), file_memory.recall("other")) == (b"d" * 32, None)
    table = Path("cache/zlb", file_memory.TABLE_NAME)
    table.write_bytes(table.read_bytes().replace(b"d" * 32, b"e" * 32))
    assert file_memory.recall("key") is None
