"""A full, read-only or changing disk leaves no partial file, and never passes unnoticed where it matters."""

import errno
import os
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from zlb.calls.host import file_cache
from zlb.calls.packing import blobs, file_memory
from zlb.calls.packing.file_blobs import FileBlob
from zlb.calls.packing.spool import Spool
from zlb.calls.pool.submitter_environment import RUNNING_PROGRAMS, SubmitterEnvironment
from zlb.calls.runners import peer_runner
from zlb.calls.worker.buffers import BUFFER_BYTES_MIN


@pytest.fixture
def fail():
    return Mock(side_effect=OSError(errno.ENOSPC, "No space left"))


def test_argument_that_does_not_fit_the_disk_can_be_stored_later(monkeypatch, fail):
    blob = blobs.Blob(bytes(BUFFER_BYTES_MIN))
    with monkeypatch.context() as patch:
        patch.setattr(blobs, "write_reserved", fail)
        with pytest.raises(OSError, match="No space"):
            blob.to_source()
    assert not os.path.exists(fail.call_args.args[0].name)
    assert os.path.getsize(blob.to_source()) == BUFFER_BYTES_MIN


def test_cache_keeps_no_partial_copy(tmp_path, monkeypatch, fail):
    monkeypatch.setattr(shutil, "copyfile", lambda _, target: fail(Path(target).write_text("part")))
    with pytest.raises(OSError, match="No space"):
        file_cache._link_or_copy(__file__, tmp_path / "copy", may_link=False)
    assert not os.listdir(tmp_path)


def test_environment_that_cannot_be_stored_causes_a_warning(tmp_path, monkeypatch, fail, caplog):
    monkeypatch.setattr(SubmitterEnvironment, "encode", fail)
    assert peer_runner._store_environment(tmp_path) is None
    assert "its own Python and variables instead of yours" in caplog.text
    assert not os.listdir(tmp_path / RUNNING_PROGRAMS)


def test_digests_are_not_remembered_without_a_cache(monkeypatch, fail):
    monkeypatch.setattr(file_memory, "cache_directory", fail)
    file_memory.remember("key")
    assert not file_memory.recall("key")


def test_file_that_has_changed_gets_no_digest(tmp_path):
    path = tmp_path / "data"
    path.write_text("old")
    blob = FileBlob(str(path), path.stat())
    path.write_text("newer")
    with pytest.raises(OSError, match="has changed"):
        _ = blob.digest


def test_name_from_a_peer_reads_nothing_beside_the_spool(tmp_path):
    (tmp_path / "spool").mkdir()
    (tmp_path / "other").write_text("text")
    assert Spool(tmp_path / "spool").read_tail("../other") == b""
