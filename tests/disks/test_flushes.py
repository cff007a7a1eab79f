"""What is flushed, and what recovers from empty files. `test_power_cuts.py` really cuts the power."""

import errno
import os
import sys
import threading
from pathlib import Path

import pytest

import zlb
from tests.support.deliveries import deliver, enter_project, read_tree, refuse, run_item, shell
from zlb.core.job_phase import Cancelled
from zlb.drivers import process_setup
from zlb.drivers.system import durable_files
from zlb.drivers.system.directories import default_state_dir
from zlb.jobs.folder import JobFolder, JobRecord
from zlb.jobs.recorder import describe_new_job
from zlb.jobs.undo import undo
from zlb.search.search_notes import SearchNote, SearchNotes
from zlb.software.environment_cache import use_environment
from zlb.workspace.undo import flusher
from zlb.workspace.undo.old_outputs import delete_old_outputs
from zlb.workspace.undo.record import Header
from zlb.workspace.undo.recorder import record_job

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="not applicable: it reads /proc")


@pytest.fixture(autouse=True)
def flushed(tmp_path, monkeypatch):
    """The contents that each file below `tmp_path` had at its last flush, in the order of the first."""
    enter_project(tmp_path, monkeypatch)
    contents = {}

    def fsync(descriptor):
        path = Path(f"/proc/self/fd/{descriptor}").readlink()
        if path.is_relative_to(tmp_path) and path.is_file():
            contents[path] = path.read_bytes()

    monkeypatch.setattr(os, "fsync", fsync)
    monkeypatch.setattr(durable_files, "CAN_SYNC_FILE_SYSTEM", False)
    monkeypatch.setattr(flusher, "DELAY_S", 3600)
    return contents


def run_job(line):
    recorder = record_job(default_state_dir(), "r-AAAAAA", Header())
    deliver(run_item(line), open_recorder=lambda: recorder)
    return recorder


def read_records():
    return {path: path.read_bytes() for path in default_state_dir().glob("undo/*/*")}


def test_only_what_undo_needs_is_flushed_and_only_in_a_batch(flushed):
    records = flusher.RecordFlusher()
    records.add(run_job("gzip a; echo more >> d/b"))
    assert not flushed
    records.flush()
    assert flushed == read_records() | {Path("d/b").absolute(): b"bb\nmore\n"}


def test_record_is_flushed_again_while_its_program_goes_on(monkeypatch):
    flushes = threading.Semaphore(0)
    monkeypatch.setattr(flusher, "DELAY_S", 0)
    monkeypatch.setattr("zlb.workspace.undo.recorder.Recorder.flush", lambda _: flushes.release())
    records = flusher.RecordFlusher()
    recorder = run_job("rm a")
    for _ in range(2):
        records.add(recorder)
        assert flushes.acquire(timeout=60)


def test_failed_flush_is_reported(monkeypatch, caplog):
    records = flusher.RecordFlusher()
    records.add(run_job("rm a"))
    monkeypatch.setattr(os, "fsync", refuse(errno.EIO))
    records.flush()
    assert "cannot be flushed" in caplog.text


@pytest.mark.slow
def test_closing_a_grid_flushes_its_record(flushed):
    with zlb.Grid(project=True) as grid:
        grid.submit(os.remove, "a").result()
    assert b"a\n" in read_records().values()
    assert read_records().items() <= flushed.items()


SAME_TIME = "touch -t 200101010000 a"
POWER_CUT = f": > a; {SAME_TIME}"


@pytest.mark.parametrize("later", [POWER_CUT, ": > a", f"echo > a; {SAME_TIME}", f"{POWER_CUT}; chmod +x a"])
def test_undo_takes_back_an_emptied_output_but_no_change_by_the_user(later):
    before = read_tree()
    recorder = run_job(f"echo new > a; {SAME_TIME}")
    shell(later)
    changed = read_tree()
    undo(recorder.record, is_dry_run=False)
    assert read_tree() == (before if later == POWER_CUT else changed)


def test_old_outputs_of_a_workflow_are_flushed_although_no_delivery_follows(flushed):
    delete_old_outputs(os.getcwd(), {"a": False})
    assert b"a\n" in flushed.values()
    assert flushed == read_records()


def test_undo_flushes_the_restored_files_and_both_records(flushed):
    undo(run_job("gzip a; echo more >> d/b").record, is_dry_run=False)
    assert flushed[Path("a").absolute()] == b"a\n"
    assert read_records().items() <= flushed.items()


def test_copied_version_stays_until_the_restored_file_is_flushed(memory_path, monkeypatch):
    monkeypatch.setenv("ZLB_STATE_DIR", str(memory_path))
    recorder = run_job("rm a")
    is_kept = []

    def fsync(descriptor):
        if os.path.samestat(os.fstat(descriptor), os.stat("a")):
            is_kept.append(b"a\n" in read_records().values())

    monkeypatch.setattr(os, "fsync", fsync)
    undo(recorder.record, is_dry_run=False)
    assert is_kept == [True]
    assert b"a\n" not in read_records().values()


def test_job_is_flushed_at_its_start_and_its_end_only(flushed):
    summary = describe_new_job("map", "f")
    folder = JobFolder.locate(default_state_dir(), summary.job)
    folder.make()
    folder.write_record(JobRecord(summary))
    folder.write_summary(summary)
    folder.write_summary(summary.in_phase(Cancelled()))
    assert list(flushed.values()) == [(folder.path / name).read_bytes() for name in ("job.json", "summary")]


def test_environment_is_flushed_before_it_counts_as_ready(flushed, tmp_path):
    def build(directory):
        (directory / "lib").mkdir(parents=True)
        (directory / "lib/a.py").write_text("code")

    with use_environment(tmp_path, "key", build):
        code, ready = flushed.values()
    assert (code, ready[:4]) == (b"code", b"env-")


def test_only_a_tracked_search_keeps_its_note(flushed, tmp_path, caplog):
    notes = SearchNotes(tmp_path)
    tracked = SearchNote("tracked", "", "sleep", 1, 0, ("tcp://127.0.0.1:1",))
    notes.write(tracked)
    notes.write(SearchNote("local", "", "sleep", 1, 0))
    for path in tmp_path.glob("searches/*"):
        if path.read_bytes() not in flushed.values():
            path.write_bytes(b"")
    assert notes.list_open() == [tracked]
    assert os.listdir(tmp_path / "searches") == ["tracked.json"]
    assert "cannot read" not in caplog.text


def test_empty_files_of_numba_are_removed(monkeypatch):
    for variable in process_setup.KERNEL_DIR_VARIABLES:
        monkeypatch.setenv(variable, os.getcwd())
    for name, text in {"a.nbi": "", "a.1.nbc": "", "b.nbi": "index", "other": ""}.items():
        Path("empty", name).write_text(text)
    process_setup.keep_kernels_in(Path("unused"))
    assert sorted(os.listdir("empty")) == ["b.nbi", "other"]


def test_directory_that_cannot_be_flushed_is_no_error_unless_the_disk_fails(monkeypatch):
    monkeypatch.setattr(os, "fsync", refuse(errno.EINVAL))
    durable_files.sync_folder(Path())
    monkeypatch.setattr(os, "fsync", refuse(errno.EIO))
    with pytest.raises(OSError, match="Input/output"):
        durable_files.sync_folder(Path())
