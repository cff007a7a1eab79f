"""A full, read-only or changing disk leaves no partial file, and never passes unnoticed where it matters."""

import errno
import os
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from zlb.calls.host.function_owners import FunctionOwners
from zlb.calls.host.hosted_sessions import HostResources
from zlb.calls.pool import replaced_files
from zlb.calls.pool.submitter_environment import RUNNING_PROGRAMS, SubmitterEnvironment
from zlb.calls.runners import peer_connection
from zlb.store import blobs, file_memory, scratch
from zlb.store.buffers import BUFFER_BYTES_MIN
from zlb.workspace.inputs import input_files
from zlb.workspace.inputs.file_blobs import FileBlob
from zlb.workspace.outputs.spool import Spool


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


def test_environment_that_cannot_be_stored_causes_a_warning(tmp_path, monkeypatch, fail, caplog):
    monkeypatch.setattr(SubmitterEnvironment, "encode", fail)
    assert peer_connection._store_environment(tmp_path) is None
    assert "its own Python and variables instead of yours" in caplog.text
    assert not os.listdir(tmp_path / RUNNING_PROGRAMS)


def test_digests_are_not_remembered_without_a_cache(monkeypatch, fail):
    monkeypatch.setattr(file_memory, "cache_directory", fail)
    file_memory.remember("key")
    assert not file_memory.recall("key")


@pytest.fixture
def changed_blob(tmp_path):
    path = tmp_path / "data"
    path.write_text("old")
    blob = FileBlob(str(path), path.stat())
    path.write_text("newer")
    return blob


def test_file_that_has_changed_gets_no_digest(changed_blob):
    with pytest.raises(OSError, match="has changed"):
        _ = changed_blob.digest


def test_name_from_a_peer_reads_nothing_beside_the_spool(tmp_path):
    (tmp_path / "spool").mkdir()
    (tmp_path / "other").write_text("text")
    assert Spool(tmp_path / "spool").read_tail("../other") == b""


def test_peer_keeps_no_results_on_a_disk_that_it_cannot_measure(monkeypatch, fail):
    resources = HostResources(FunctionOwners())
    monkeypatch.setattr(shutil, "disk_usage", fail)
    assert not resources.has_disk_room()


def test_scratch_directory_that_a_cleaner_has_removed_is_replaced(tmp_path, monkeypatch):
    monkeypatch.setattr(scratch, "_directories", {os.getpid(): (str(tmp_path / "removed"), 0)})
    monkeypatch.setattr(scratch, "find_scratch_parent", lambda: str(tmp_path))
    monkeypatch.setattr(scratch, "protect_from_cleaners", Mock())
    monkeypatch.setattr(scratch, "atexit", Mock())
    assert os.path.isdir(scratch.scratch_directory())
    at_exit, *arguments = scratch.atexit.register.call_args.args
    at_exit(*arguments)
    assert not os.listdir(tmp_path)


def test_input_that_has_vanished_keeps_its_old_snapshot(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("data").touch()
    file = input_files.File("data")
    old = file.snapshot()
    Path("data").unlink()
    assert file.renew(old, ["data"]) is old


@pytest.mark.parametrize(("number", "why"), [(errno.ENOENT, replaced_files.REPLACED), (errno.EMFILE, "")])
def test_missing_source_files_mean_an_upgrade_but_unreadable_ones_do_not(monkeypatch, number, why):
    monkeypatch.setattr(replaced_files, "open", Mock(side_effect=OSError(number, "")), raising=False)
    monkeypatch.setattr(replaced_files, "_warn", Mock())
    assert replaced_files.explain_replacement() == why
