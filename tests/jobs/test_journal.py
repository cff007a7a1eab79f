"""The record that attached maps and `zlb run` leave, and the commands that read and control them."""

import dataclasses
import errno
import os
import signal
import sqlite3
import stat
import time
from contextlib import closing
from pathlib import Path

import pytest

import zlb
from tests.support.processes import Process
from tests.support.waiting import wait_until
from zlb.calls.client.call_queue import CallQueue
from zlb.core.job_summary import Attempt
from zlb.jobs import folder, recorder
from zlb.jobs.control import control_job
from zlb.jobs.folder import JobControl, JobFolder, JobRecord, list_folders
from zlb.jobs.views.local_run import CheckpointRunView
from zlb.maps.checkpoint import store
from zlb.maps.checkpoint.journal_tables import (
    JournalWriter,
    NewAttempt,
    open_journal_file,
    read_attempts,
)

pytestmark = pytest.mark.slow
FAILS_ON_B = "echo out {}; test {} != b || { printf 'bad \\033[31m{}\\n' >&2; exit 3; }"


def start_run(desk, spawn, *words):
    process = spawn(Process, "zlb.cli.main", "run", "--quiet", *words, more=desk.environment)
    wait_until(lambda: any(one.exists() for one in list_folders(desk.state_dir)))
    return process, list_folders(desk.state_dir)[0]


def test_run_records_each_item_privately(desk):
    job = desk("run", "--json", FAILS_ON_B, ":::", "a", "b", code=6).done["job"]
    status = desk.status(job)
    assert (status["status"], status["kind"], status["done"]) == ("failed", "commands", "2")
    assert status["failures"] == [{"cause": "exit code 3", "count": 1, "item": "b", "message": "exit code 3"}]
    items = {item["item"]: item for item in desk("logs", "--json").events}
    assert [items["b"][name] for name in ("number", "status", "exit_code", "stdout")] == [
        2,
        "failed",
        3,
        "out b\n",
    ]
    assert items["a"]["status"] == "succeeded" and items["a"]["duration_s"] > 0
    shown = desk("logs", job, "--failed").out
    assert "out b" in shown and "out a" not in shown and "\033" not in shown
    assert job in desk("jobs").out
    assert stat.S_IMODE((desk.state_dir / "jobs").stat().st_mode) == 0o700
    assert "not detached" in desk("retry", job, code=6).err
    assert "no priority" in desk("priority", job, "7", code=2).err


def test_killed_run_keeps_its_journal_and_a_later_run_supersedes_failures(desk, spawn):
    command = "test -e ../fixed || case {} in 1) echo corrupt >&2; exit 3;; 2) sleep 600;; esac"
    words = "-j1", "--checkpoint", "night.db", command, ":::", "1", "2"
    process, record = start_run(desk, spawn, *words)
    wait_until(lambda: [item.item for item in record.read_summary().running] == ["2"])
    wait_until(lambda: CheckpointRunView(Path("night.db"), desk.state_dir).read_attempts(0, "failed"))
    assert "in use by another program" in desk("run", *words, code=2).err
    assert desk.status("night.db")["status"] == "running"
    process.end(signal.SIGKILL)
    assert desk.status(record.job)["detail"] == "its program ended early"
    assert CheckpointRunView(Path("night.db"), Path("elsewhere")).read_summary().state == "failed"
    Path("../fixed").touch()
    desk("run", *words)
    assert desk("logs", "night.db", "--failed").out == ""
    assert "corrupt" in desk("logs", record.job, "--failed").out
    assert (
        f"other jobs have failed items. To see those, name one of: {record.job}"
        in desk("logs", "--failed").err
    )
    items = desk("logs", "night.db", "--json").events
    assert [(item["item"], item["status"], len(item["earlier"])) for item in items] == [
        ("1", "succeeded", 1),
        ("2", "succeeded", 0),
    ]


def test_attached_run_is_paused_resumed_and_cancelled(desk, spawn):
    process, record = start_run(desk, spawn, "-j1", "sleep 0.1; echo {}", ":::", *map(str, range(5000)))
    desk("pause")
    wait_until(lambda: (now := record.read_summary()).state == "paused" and not now.running)
    done = record.read_summary().progress.done
    assert desk.status(record.job)["status"] == "paused"
    time.sleep(2 * recorder.TICK_S)
    assert record.read_summary().progress.done <= done + 2  # a short command may have been sent ahead
    assert "end it first" in desk("forget", record.job, code=6).err
    desk("resume", record.job)
    wait_until(lambda: record.read_summary().progress.done > done + 2)
    desk("cancel", record.job)
    assert process.popen.wait() == 6
    assert desk.status(record.job)["status"] == "cancelled"
    desk("forget", record.job)
    assert not record.path.exists()


def test_unwritable_state_directory_costs_only_the_record(desk):
    desk.state_dir.mkdir()
    (desk.state_dir / "jobs").touch()
    answer = desk("run", "echo", ":::", "a")
    assert answer.out == "a\n" and answer.err.count("may not know this run") == 1


def test_record_recovers_from_a_full_disk_and_says_what_calls_wait_for(desk, monkeypatch, caplog):
    def fail(*arguments):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(CallQueue, "explain_wait", lambda self: "a peer")
    with zlb.Grid(1) as grid:
        with monkeypatch.context() as full:
            full.setattr(JobFolder, "write_summary", fail)
            results = grid.map(time.sleep, [600], checkpoint="k.db")
            wait_until(lambda: "No space left" in caplog.text)
        [record] = list_folders(desk.state_dir)
        wait_until(lambda: record.read_summary().detail == "calls are waiting for a peer")
        control_job(record, "cancel")
        with pytest.raises(zlb.JobFailed, match="cancelled"):
            list(results)
    assert record.read_summary().state == "cancelled"
    assert caplog.text.count("No space left") == 1


def test_checkpoint_is_read_during_the_run_and_without_its_classes(desk):
    @dataclasses.dataclass
    class Score:
        value: int

    def score(x, setting):
        if x == 2:
            raise KeyError("two")
        while x == 3 and not os.path.exists("go"):
            time.sleep(0.01)
        return Score(x * setting["rate"])

    with zlb.Grid(2) as grid:
        results = grid.map(score, range(4), [{"rate": 10}] * 4, checkpoint="s.db", return_exceptions=True)
        try:
            wait_until(lambda: len(list(zlb.read_checkpoint("s.db"))) == 3)
        finally:
            Path("go").touch()
        list(results)
    records = sorted(zlb.read_checkpoint("s.db"), key=lambda record: record["number"])
    assert [record["args"] for record in records] == [(x, {"rate": 10}) for x in range(4)]
    assert [record["result"] and record["result"].value for record in records] == [0, 10, None, 30]
    assert (records[2]["outcome"], records[2]["error"]) == ("raised", "KeyError: 'two'")
    assert "raise KeyError" in desk("logs", "s.db", "--failed").out


def test_crash_that_was_repeated_is_recorded(desk):
    def crash_once(x):
        if not os.path.exists("crashed"):
            Path("crashed").touch()
            os._exit(9)
        return x

    with zlb.Grid(1) as grid:
        assert list(grid.map(crash_once, [7], checkpoint="c.db")) == [7]
    (item,) = desk("logs", "c.db", "--json").events
    assert (item["outcome"], [one["outcome"] for one in item["earlier"]]) == ("returned", ["crashed"])
    assert desk.status("c.db")["repeated"] == 1


def test_reader_that_holds_the_checkpoint_only_postpones_commits(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(store, "BUSY_S", 0.01)
    with closing(store.CheckpointDatabase(tmp_path / "c.db")) as results:
        results.commit()
        with closing(sqlite3.connect(tmp_path / "c.db")) as reader:
            reader.execute("BEGIN")
            reader.execute("SELECT * FROM results").fetchall()
            results.add([store.NewRow(0, bytes(24), b"x", ())], ())
            results.commit(is_last=False)
            assert "keeps the checkpoint" in caplog.text and results.has_changes
        results.commit()
    with closing(sqlite3.connect(tmp_path / "c.db")) as reader:
        assert reader.execute("SELECT pickle FROM results").fetchall() == [(b"x",)]


def test_full_journal_drops_its_oldest_successes_first(tmp_path, monkeypatch):
    monkeypatch.setattr(recorder, "JOURNAL_BYTES_MAX", 200_000)
    with closing(open_journal_file(tmp_path / "journal.db")) as db:
        writer = JournalWriter("r-222222")
        for number in range(400):
            attempt = Attempt(number, str(number), "raised", True, "bad" * (number == 0), output="x" * 2000)
            writer.add(db, [NewAttempt(attempt, b"", None)])
            recorder._drop_oldest(db)
        numbers = [attempt.number for attempt in read_attempts(db, "", 0, "all")]
    assert numbers[0] == 0 and numbers[1] > 250 and numbers[-1] == 399


def test_oldest_records_go_but_never_uncollected_results(tmp_path, monkeypatch):
    monkeypatch.setattr(folder, "JOB_RECORDS_MAX", 2)
    jobs = []
    for age, kind in enumerate(["attached", "attached", "attached", "uncollected", "released", "running"]):
        summary = recorder.describe_new_job("map", kind, keeper="lab" * (kind in ("uncollected", "released")))
        jobs.append(job := JobFolder.locate(tmp_path, summary.job))
        job.make()
        job.write_record(JobRecord(summary))
        job.change_control(lambda _, kind=kind: JobControl(is_released=kind == "released"))
        job.has_runner()
        os.utime(job.path, (1e9 - age, 1e9 - age))
    with jobs[-1].claim():
        folder.prune_records(tmp_path)
    assert [job.exists() for job in jobs] == [True, True, False, True, False, True]


@pytest.mark.parametrize("content", [b"text", b"SQLite format 3\0" + bytes(200)])
def test_other_file_is_not_read_as_a_checkpoint(desk, content):
    Path("x.db").write_bytes(content)
    assert "cannot be read" in desk("logs", "x.db", code=2).err
    assert Path("x.db").read_bytes() == content


def test_end_is_not_published_before_the_results_are_committed(desk, monkeypatch):
    commit, states = store.CheckpointDatabase.commit, []

    def commit_slowly(self, is_last=False):
        if is_last:
            saves.clear()
            wait_until(lambda: len(saves) > 2)
            states.append(list_folders(desk.state_dir)[0].read_summary().state)
        commit(self, is_last)

    save, saves = recorder.JobRecorder._save, []
    monkeypatch.setattr(
        recorder.JobRecorder, "_save", lambda self, **how: (save(self, **how), saves.append(1))
    )
    monkeypatch.setattr(recorder, "TICK_S", 0.01)
    monkeypatch.setattr(store.CheckpointDatabase, "commit", commit_slowly)
    with zlb.Grid(1) as grid:
        assert list(grid.map(abs, [-1], checkpoint="c.db")) == [1]
    assert states == ["running"] and list_folders(desk.state_dir)[0].read_summary().state == "complete"
