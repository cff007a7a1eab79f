"""Calls and maps that meet awkward objects, vanishing files or an early end still finish, and say what happened."""

import errno
import importlib
import io
import logging
import os
import resource
import shutil
import sys
import time
import zipfile
from contextlib import closing
from fractions import Fraction
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest

import zlb
from tests.support.processes import ENOUGH_S
from tests.support.waiting import wait_until
from zlb.calls.client.printed_output import show_output
from zlb.calls.exchange.command_errors import CommandFailed
from zlb.calls.exchange.plain_data import encode_error
from zlb.calls.packing import package_files
from zlb.calls.packing.requirements import read_requirements
from zlb.calls.program.common.numeric_settings import capture_settings
from zlb.core import limits
from zlb.core.errors import ZlbError
from zlb.core.grid_errors import Unreachable
from zlb.core.text_input import InputError
from zlb.jobs import runner
from zlb.jobs.control import control_job
from zlb.jobs.folder import list_folders
from zlb.jobs.stored.job_machines import JobMachines
from zlb.maps.checkpoint.store import CheckpointDatabase
from zlb.maps.journal import Journal
from zlb.workspace.directory.running_call import check_data_size
from zlb.workspace.notices import result_format
from zlb.workspace.outputs import expected_outputs

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("zlb.workspace.warned._warned", set())
    monkeypatch.setattr(expected_outputs, "_matched", set())
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "account"))
    monkeypatch.setenv("ZLB_STATE_DIR", str(tmp_path / "state"))


@pytest.fixture(scope="module")
def grid(tmp_path_factory):
    with zlb.Grid(1, state_dir=tmp_path_factory.mktemp("state")) as grid:
        yield grid


# -- maps that end early


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_only_a_map_that_was_not_cancelled_warns_of_missing_outputs(caplog, is_cancelled):
    with zlb.Grid(1) as grid:
        results = grid.options(outputs="*.png").map(time.sleep, [0, 600 * is_cancelled], chunksize=1)
        next(results)
        if is_cancelled:
            results.close()
    assert ("no file that matches the output pattern" in caplog.text) != is_cancelled


def test_map_that_a_shutdown_cuts_off_does_not_look_complete():
    with zlb.Grid(1) as grid:
        results = grid.map(abs, range(1 << 70), buffersize=2)
        assert next(results) == 0
    with pytest.raises(RuntimeError, match="shut down before this map had read its input"):
        list(results)


def test_map_times_out():
    with zlb.Grid(1) as grid, pytest.raises(TimeoutError, match="the result of call 0"):
        next(grid.map(time.sleep, [600], timeout=0.05))


def test_exit_in_the_input_reaches_the_program(grid):
    with pytest.raises(SystemExit):
        list(grid.map(abs, map(sys.exit, [3])))
    assert grid.submit(abs, -1).result() == 1


def test_map_whose_input_raises_is_recorded_as_failed():
    with zlb.Grid(1) as grid, pytest.raises(ValueError, match="'x'"):
        list(grid.map(abs, map(int, "1x"), checkpoint="run.db"))
    (folder,) = list_folders(Path("state"))
    summary = folder.read_summary()
    assert summary.state == "failed" and "'x'" in summary.detail


# -- awkward objects


@pytest.mark.parametrize("shown", ["<Awkward>", "..."])
def test_crash_is_reported_although_its_argument_cannot_be_shown(grid, shown):
    program = os.getpid()

    class Awkward:
        def __repr__(self):
            raise KeyError

        def __getstate__(self):
            return shown

        def __setstate__(self, state):
            if state == "..." and os.getpid() == program:
                raise KeyError

    error = grid.options(retries=0).submit(lambda _: os._exit(1), Awkward()).exception()
    assert isinstance(error, zlb.WorkerLost) and f"({shown})" in str(error)


def test_exception_that_cannot_be_pickled_keeps_its_message(grid):
    def train():
        class Diverged(Exception):
            steps = (step for step in [7])

        raise Diverged("at step 7")

    with pytest.raises(RuntimeError, match="Diverged: at step 7"):
        grid.submit(train).result()


@pytest.mark.parametrize("name", ["decimal", "sklearn", "torch", "mpmath"])
def test_half_imported_library_has_no_settings(monkeypatch, name):
    monkeypatch.setitem(sys.modules, name, type(sys)(name))
    assert name.encode() not in capture_settings()


def test_exception_that_cannot_be_printed_keeps_its_type_and_traceback(grid):
    class Unprintable(Exception):
        def __str__(self):
            return self.missing

    def train():
        raise Unprintable

    error = grid.submit(train).exception()
    assert isinstance(error, Unprintable)
    assert "in train" in str(error.__cause__)


def test_exception_whose_class_only_the_worker_has_keeps_its_message(grid):
    def train():
        module = sys.modules["only_there"] = type(sys)("only_there")
        module.Diverged = type("Diverged", (Exception,), {"__module__": "only_there"})
        raise module.Diverged("at step 7\nlower the rate")

    with pytest.raises(RuntimeError, match=r"^only_there\.Diverged: at step 7\nlower the rate$"):
        grid.submit(train).result()


def test_result_that_cannot_be_loaded_fails_its_call(grid):
    class Unloadable:
        def __reduce__(self):
            return sys.exit, ("it needs a GPU",)

    (error,) = grid.map(lambda _: Unloadable(), [0], return_exceptions=True)
    assert "it needs a GPU" in str(error)


def test_function_may_refer_to_a_variable_that_is_not_assigned_yet(grid):
    def pick(number):
        return number or later

    assert grid.submit(pick, 1).result() == 1
    assert list(grid.map(pick, [1], checkpoint="run.db")) == [1]
    later = 7
    assert grid.submit(pick, 0).result() == 7


def test_function_cannot_hold_a_future(grid):
    future = grid.submit(abs, 1)
    with pytest.raises(TypeError, match="pass its futures as arguments"):
        grid.submit(lambda: future).result()


def test_initializer_cannot_take_a_file():
    Path("data").touch()
    with (
        pytest.raises(TypeError, match=r"list the file in Grid\(files="),
        zlb.Grid(1, initializer=print, initargs=[zlb.File("data")]) as grid,
    ):
        grid.submit(abs, 1).result()


def test_worker_survives_a_malformed_log_record_and_a_closed_stdout(capsys):
    with zlb.Grid(1) as grid:
        pid = grid.submit(os.getpid).result()
        grid.submit(logging.getLogger("training").error, "%d", "text").result()
        grid.submit(exec, "import sys; sys.stdout.close()", {}).result()
        assert grid.submit(os.getpid).result() == pid
    assert "Logging error" in capsys.readouterr().err


def test_log_filter_that_raises_loses_only_the_record(capsys, monkeypatch):
    monkeypatch.setattr(logging.getLogger("training"), "filters", [lambda _: 1 / 0])
    with zlb.Grid(1) as grid:
        grid.submit(lambda: logging.getLogger("training").error("text")).result()
    assert "a log record of a call was lost: ZeroDivisionError" in capsys.readouterr().err


def test_output_that_the_console_cannot_encode_is_escaped(monkeypatch):
    monkeypatch.setattr(sys, "stdout", io.TextIOWrapper(io.BytesIO(), "ascii"))
    show_output(1, "café\n".encode())
    assert sys.stdout.buffer.getvalue() == b"caf\\xe9\n"


def test_volunteer_reports_errors_that_are_not_plain_data():
    class Unprintable(ValueError):
        def __str__(self):
            return self.missing

    assert b"Unprintable" in encode_error(Unprintable(), "")
    assert b"cannot be returned" in encode_error(CommandFailed("exit code 1", 1, object(), b""), "")


def test_requirements_beyond_the_limit_are_refused():
    with pytest.raises(InputError, match="longer than the limit"):
        read_requirements(["a" * (limits.REQUIREMENTS_BYTES_MAX + 1)])


# -- files


def test_volunteer_does_not_send_more_files_than_the_submitter_takes(monkeypatch):
    monkeypatch.setattr(result_format, "is_data", True)
    with pytest.raises(OSError, match="output files may have"):
        check_data_size(limits.DATA_RESULT_BYTES_MAX + 1)


def test_result_that_does_not_fit_the_disk_fails_with_advice():
    def fill():
        resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 21, 1 << 21))  # enough for any .pyc file
        return bytes(1 << 22)

    with zlb.Grid(1) as grid, pytest.raises(OSError, match="set ZLB_STORE_DIR"):
        grid.submit(fill).result()


def test_failed_append_leaves_no_partial_line(grid, monkeypatch):
    def append():
        with open("log", "a") as file:
            file.write("new\n")

    def copy_partly(source, start, size, target):
        target.write(b"ne")
        if str(target.name).endswith(f"{os.sep}log"):
            raise OSError(errno.ENOSPC, "No space left")

    Path("log").write_text("old\n")
    monkeypatch.setattr("zlb.workspace.undo.changes.copy_range", copy_partly)
    assert "No space left" in str(grid.options(outputs="log").submit(append).exception())
    assert Path("log").read_text() == "old\n"


def test_former_version_that_is_not_kept_is_named(grid, monkeypatch, caplog):
    monkeypatch.setenv("ZLB_UNDO", "0")
    Path("out").write_text("old")
    grid.options(outputs="out").submit(os.system, "printf new > out").result()
    assert Path("out").read_text() == "new"
    assert "such as out. Its former version is not kept" in caplog.text


def test_output_to_a_read_only_directory_is_refused(grid, monkeypatch):
    monkeypatch.setattr(os, "access", lambda *_: False)  # file modes do not stop root
    with pytest.raises(ValueError, match="is not writable"):
        grid.options(outputs="out").submit(abs, 1).result()


def test_call_with_too_many_large_files_is_refused(grid, monkeypatch):
    monkeypatch.setattr("zlb.workspace.inputs.input_files.CALL_FILE_BLOBS_MAX", 0)
    Path("data").write_text("1")
    with pytest.raises(ValueError, match="large files with one call"):
        grid.submit(str, zlb.File("data")).result()


def test_input_that_changes_before_its_call_starts_fails_the_call(grid, tmp_path):
    def rewrite():
        while not (tmp_path / "submitted").exists():
            time.sleep(0.01)
        (tmp_path / "data").write_text("new")

    Path("data").write_bytes(bytes(1 << 22))
    os.utime("data", (1e9, 1e9))
    grid.submit(rewrite)
    future = grid.submit(os.path.getsize, zlb.File("data"))
    Path("submitted").touch()
    assert "has changed" in str(future.exception())


def test_package_data_beyond_the_limit_is_named(monkeypatch, caplog):
    monkeypatch.setattr(package_files, "PACKAGE_DATA_BYTES_MAX", 1)
    Path("weights").write_text("123")
    archive, _ = package_files.pack_files((package_files.PackageFile("model/weights", Path("weights")),))
    assert b"weights" not in archive
    assert "such as model/weights are not sent" in caplog.text


# -- checkpoints


def test_key_stands_for_an_argument_that_is_too_deep_to_compare(grid):
    table = []
    for _ in range(350):
        table = [table]
    first, second = (
        list(grid.map(lambda _: os.urandom(8), [table], checkpoint="run.db", key=len)) for _ in "12"
    )
    assert first == second


def test_results_can_be_listed_without_the_module_of_their_arguments(grid, monkeypatch):
    list(grid.map(bool, [Fraction(1, 2)], checkpoint="run.db"))
    monkeypatch.setitem(sys.modules, "fractions", None)
    assert [record["result"] for record in zlb.read_checkpoint("run.db")] == [True]


def test_function_from_a_zip_file_resumes(tmp_path, monkeypatch):
    with zipfile.ZipFile("code.zip", "w") as archive:
        archive.writestr("zipped_model.py", "import os\ndef draw(size): return os.urandom(size)")
    monkeypatch.syspath_prepend(tmp_path / "code.zip")
    draw = importlib.import_module("zipped_model").draw
    try:
        with zlb.Grid(1) as grid:
            first, second = (list(grid.map(draw, [8], checkpoint="run.db")) for _ in "12")
    finally:
        del sys.modules["zipped_model"]
    assert first == second


def test_code_that_is_too_deep_to_compare_needs_a_version(grid):
    table = []
    for _ in range(350):
        table = [table]

    def count(_):
        return len(table)

    with pytest.raises(ZlbError, match="nested too deeply to be compared"):
        grid.map(count, [0], checkpoint="run.db")
    assert list(grid.map(count, [0], checkpoint="run.db", version="1")) == [1]


def test_error_of_a_checkpoint_is_logged_if_nobody_reads_the_map(monkeypatch, caplog):
    monkeypatch.setattr("zlb.maps.result_writer.ResultWriter._write_arrivals", Mock(side_effect=MemoryError))
    with zlb.Grid(1) as grid:
        grid.map(abs, [1], checkpoint="run.db")
    wait_until(lambda: "cannot be written: MemoryError" in caplog.text)


@pytest.mark.parametrize("options", [{}, {"key": str}])
def test_missing_file_fails_only_its_own_item_of_a_checkpoint(grid, options):
    Path("data").touch()
    items = [zlb.File("data"), 7]
    Path("data").unlink()
    error, text = grid.map(str, items, checkpoint="run.db", return_exceptions=True, **options)
    assert isinstance(error, FileNotFoundError) and text == "7"


@pytest.mark.parametrize(
    ("disturb", "warning"),
    [
        (lambda path: shutil.rmtree(path.parent), "was moved or removed"),
        (lambda path: os.utime(path, (1e9, 1e9)), "was modified by another program"),
    ],
)
def test_checkpoint_that_is_disturbed_between_commits_goes_on_with_a_warning(
    tmp_path, caplog, disturb, warning
):
    path = tmp_path / "runs/run.db"
    path.parent.mkdir()
    with closing(CheckpointDatabase(path)) as store:
        store.commit()
        disturb(path)
        with store.writing() as db:
            db.execute("CREATE TABLE later (value)")
        store.commit()
    assert warning in caplog.text


def test_checkpoint_of_another_user_is_not_unpickled(monkeypatch):
    Path("run.db").touch()
    monkeypatch.setattr("zlb.maps.checkpoint.reader.is_own_temporary", lambda _: False)
    with pytest.raises(ZlbError, match="belongs to another user"):
        list(zlb.read_checkpoint("run.db"))


def test_unexpected_error_of_a_checkpoint_ends_the_map(grid, monkeypatch):
    monkeypatch.setattr("zlb.maps.result_writer.ResultWriter._write_arrivals", Mock(side_effect=MemoryError))
    with pytest.raises(ZlbError, match="cannot be written: MemoryError"):
        list(grid.map(abs, [1], checkpoint="run.db"))


# -- detached maps


def test_map_that_cannot_be_detached_leaves_no_job(monkeypatch):
    with zlb.Grid(1) as grid:
        with pytest.raises(TypeError, match="generator"):
            grid.map(str, [(letter for letter in "ab")], detach=True)
        with pytest.raises(ZlbError, match="needs peers on 2 machines"):
            grid.options(verify="quorum:2").map(abs, [1], detach=True)
        monkeypatch.setenv("ZLB_KEEPER_BYTES", "5G")
        with pytest.raises(ZlbError, match="ZLB_KEEPER_BYTES must be a number of bytes"):
            grid.map(abs, [1], detach=True)
    assert not os.listdir("state/jobs")


def test_copy_of_a_checkpoint_names_the_job_whose_results_it_lacks(caplog):
    with zlb.Grid(1) as grid:
        job = grid.map(abs, [-1], checkpoint="run.db", detach=True)
        shutil.copy("run.db", "copy.db")
        assert job.result(ENOUGH_S) == [1]
    assert not list(zlb.read_checkpoint("copy.db"))
    assert "may lack results of the detached job" in caplog.text


def test_detached_results_arrive_although_their_checkpoint_is_damaged(caplog):
    with zlb.Grid(1) as grid:
        job = grid.map(abs, [-1], checkpoint="run.db", detach=True)
        Path("run.db").write_text("This is not a database.")
        assert job.result(ENOUGH_S) == [1]
    assert "is collected again" in caplog.text


def test_detached_item_fails_if_its_output_may_not_be_stored(monkeypatch):
    monkeypatch.setattr(
        "zlb.workspace.outputs.file_delivery.prepare_target", Mock(side_effect=ValueError("a link"))
    )
    with zlb.Grid(1) as grid:
        job = grid.options(outputs="out").map(os.system, ["touch out"], detach=True)
        with pytest.raises(zlb.JobFailed, match="cannot be stored"):
            job.result(ENOUGH_S)
    assert not Path("out").exists()


def store_job(monkeypatch, peers, items):
    """Return the folder of a detached map whose runner has not started."""
    monkeypatch.setattr("zlb.jobs.submitter.submission.prepare_runner", MagicMock())
    monkeypatch.setattr("zlb.jobs.submitter.start_report.FOLLOW_S", 0)
    with zlb.Grid(peers) as grid:
        grid.map(len, items, detach=True)
    (folder,) = list_folders(Path("state"))
    return folder


def test_job_says_that_it_waits_for_peers_and_can_be_cancelled_meanwhile(monkeypatch):
    folder = store_job(monkeypatch, "inproc://lab", ["a"])
    details = []

    def connect(*_):
        details.append(folder.read_summary().detail)
        if len(details) == 2:
            control_job(folder, "cancel")
        raise Unreachable("none answers")

    monkeypatch.setattr(JobMachines, "_connect", connect)
    monkeypatch.setattr("zlb.jobs.stored.job_machines.RECONNECT_S_MIN", 0.001)
    runner.run_job(folder)
    assert "waiting for peers: none answers" in details[1]
    assert folder.read_summary().state == "cancelled"


def test_only_the_item_whose_stored_input_was_truncated_fails(monkeypatch):
    folder = store_job(monkeypatch, 1, [bytes(1 << 22), b"abc"])
    os.truncate(max(folder.path.iterdir(), key=os.path.getsize), 1 << 21)
    runner.run_job(folder)
    progress = folder.read_summary().progress
    assert (progress.done, progress.failed) == (2, 1)
    with pytest.raises(OSError, match="is damaged"):
        zlb.DetachedJob(folder).result()


def test_job_fails_and_keeps_no_partial_result_if_its_disk_breaks(monkeypatch):
    def create_partly(path, mode):
        path.touch()
        raise OSError(errno.EIO, "Input/output error")

    def fail_late(journal, error, fail=Journal.fail):
        time.sleep(0.3)  # the runner must not publish the job's end meanwhile
        fail(journal, error)

    folder = store_job(monkeypatch, 1, ["a"])
    monkeypatch.setattr(Journal, "fail", fail_late)
    monkeypatch.setattr("zlb.jobs.stored.pinned_results.create_file", create_partly)
    runner.run_job(folder)
    summary = folder.read_summary()
    assert summary.state == "failed" and "Input/output error" in summary.detail
    assert not list(folder.path.glob("result-*"))
