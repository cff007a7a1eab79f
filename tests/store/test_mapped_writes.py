"""Nothing that is remembered by a file's signature hides a write through a memory map."""

import mmap
import os
import sys
import time
from pathlib import Path
from unittest.mock import Mock

import pytest

import zlb
from zlb.core import limits
from zlb.maps.checkpoint.stored_outputs import check_output, describe_output
from zlb.maps.checkpoint.watched_inputs import describe_files, find_changed_file
from zlb.store import signature_trust, versions
from zlb.store.signature_trust import SignatureTrust, secure_path
from zlb.workspace.inputs import file_batches
from zlb.workspace.inputs.file_blobs import open_file_blob
from zlb.workspace.manifest import ManifestRules, read_manifest
from zlb.workspace.project.scan import ProjectScan
from zlb.workspace.project.snapshot import ProjectSnapshot

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="not applicable: only Linux tells")
SMALL, LARGE = 100_000, limits.READ_FILE_BYTES_MAX + 1
MIDDLE = SMALL // 2


def settle(path):
    while not versions.is_settled(path.stat()):
        time.sleep(0.01)


@pytest.fixture(params=["disk", "tmpfs"])
def file(request, tmp_path, memory_path, monkeypatch):
    monkeypatch.setattr(limits, "FILE_BATCH_BYTES", SMALL - 1)
    monkeypatch.setattr(file_batches, "BUFFER_BYTES_MIN", 1)
    folder = (tmp_path if request.param == "disk" else memory_path) / "project"
    folder.mkdir()
    monkeypatch.chdir(folder)
    return Path("weights")


def write_in_turn(file, size):
    """Write to the same page again and again, and yield the contents."""
    file.write_bytes(bytes(size))
    with file.open("r+b") as opened, mmap.mmap(opened.fileno(), 0) as mapped:
        for letter in b"ABC":
            mapped[MIDDLE] = letter
            settle(file)
            yield file.read_bytes()


@pytest.mark.parametrize("size", [SMALL, LARGE])
@pytest.mark.parametrize("is_one_program", [False, True])
@pytest.mark.slow
def test_each_version_is_sent(file, size, is_one_program):
    kept = []
    digests = set()
    for contents in write_in_turn(file, size):
        snapshot = zlb.File(file).snapshot()
        digests.add(snapshot.digest)
        (blob,) = snapshot.load().blobs
        assert blob.read(0, size) == contents
        assert blob.digest not in digests
        digests.add(blob.digest)
        kept += [snapshot] * is_one_program
        del snapshot, blob
    assert len(digests) == 6


@pytest.mark.parametrize("size", [SMALL, LARGE])
def test_each_version_of_a_project_file_is_placed_anew(file, size, monkeypatch):
    monkeypatch.setattr(limits, "PROJECT_COPIED_BYTES_MAX", 0)
    snapshot = None
    seen = set()
    for _ in write_in_turn(file, size):
        scan = ProjectScan(zlb.Project("."), (), None)
        snapshot = ProjectSnapshot(scan, (), ManifestRules(root=scan.root)).load(snapshot)
        (entry,) = read_manifest([snapshot.blobs[0].to_bytes(), b""]).entries
        seen.add(entry.version)
    assert len(seen) == 3


def test_a_checkpoint_notices_each_version_of_a_watched_file(file):
    records = []
    for _ in write_in_turn(file, SMALL):
        assert not records or find_changed_file(".", records, ["weights"]) == "weights"
        records = describe_files(".", ["weights"])
        assert not find_changed_file(".", records, ["weights"])


def test_a_map_that_is_made_later_and_reads_first_is_noticed(file):
    file.write_bytes(bytes(LARGE))
    settle(file)
    digest = zlb.File(file).snapshot().digest
    output = describe_output(".", "weights")
    with file.open("r+b") as opened, mmap.mmap(opened.fileno(), 0) as mapped:
        mapped[MIDDLE] += 1
    assert zlb.File(file).snapshot().digest != digest
    with pytest.raises(OSError, match="other contents"):
        check_output(".", output, is_shared=False)


def test_a_watched_file_is_read_again_unless_its_signature_lasts(file, monkeypatch):
    file.write_bytes(bytes(SMALL))
    with monkeypatch.context() as patch:
        patch.setattr(signature_trust, "is_settled", lambda _: False)
        ((signature, digest, index),) = describe_files(".", ["weights"])
    assert not signature
    of_release_0_6 = [versions.format_file(file.stat()), digest, index]
    settle(file)
    with file.open("r+b") as opened, mmap.mmap(opened.fileno(), 0) as mapped:
        mapped[MIDDLE] += 1
    assert find_changed_file(".", [of_release_0_6], ["weights"]) == "weights"


def test_a_blob_from_before_a_map_is_not_used_after_it(file):
    file.write_bytes(bytes(LARGE))
    settle(file)
    before = open_file_blob("weights")
    with file.open("r+b") as opened, mmap.mmap(opened.fileno(), 0) as mapped:
        mapped[MIDDLE] += 1
        assert open_file_blob("weights") is not before
    assert open_file_blob("weights") is not before


def test_one_program_reads_an_unchanged_batch_once(file, monkeypatch):
    file.write_bytes(bytes(SMALL))
    settle(file)
    first = zlb.File(file).snapshot().load()
    assert zlb.File(file).snapshot() is first
    monkeypatch.setattr(file_batches, "_read", None)
    assert zlb.File(file, writable=True).snapshot().load().blobs == first.blobs


@pytest.mark.parametrize(
    ("kind", "has_writer", "is_recent", "trust", "flushes"),
    [
        (b"ext4", False, True, SignatureTrust.LASTING, 0),
        (b"ext4", True, True, SignatureTrust.LASTING, 1),
        (b"ext4", None, True, SignatureTrust.THIS_PROGRAM, 0),
        (b"ext4", None, False, SignatureTrust.LASTING, 1),
        (b"overlay", False, True, SignatureTrust.THIS_PROGRAM, 0),
        (b"overlay", False, False, SignatureTrust.LASTING, 1),
        (b"tmpfs", False, False, SignatureTrust.THIS_PROGRAM, 0),
        (b"tmpfs", True, False, SignatureTrust.MAPPABLE, 0),
    ],
)
def test_a_new_file_is_flushed_only_if_it_has_a_writer(
    monkeypatch, kind, has_writer, is_recent, trust, flushes
):
    (file := Path("new")).touch()
    monkeypatch.setattr(signature_trust, "is_settled", lambda _: True)
    monkeypatch.setattr(signature_trust, "_find_type", lambda _: kind)
    monkeypatch.setattr(signature_trust, "is_open_for_writing", lambda _: has_writer)
    monkeypatch.setattr(signature_trust, "RECENT_NS", 10**15 * is_recent)
    monkeypatch.setattr(os, "fsync", flush := Mock())
    assert (secure_path(file, file.stat()), flush.call_count) == (trust, flushes)
