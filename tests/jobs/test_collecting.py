"""Collecting a detached job after an interruption, or after the user has changed things."""

import os
import re
import shutil
import signal
import time
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

import zlb
from tests.support.processes import BEGUN_S, start_peer
from tests.support.waiting import wait_until
from zlb.drivers.system.directories import default_state_dir
from zlb.jobs.control import start_child_runner
from zlb.jobs.folder import JobFolder
from zlb.jobs.submitter import user_files
from zlb.jobs.submitter.collected import Collected, find_uncollected
from zlb.jobs.submitter.collection import Collection
from zlb.maps.checkpoint.journal_tables import open_to_read, read_summary

pytestmark = pytest.mark.slow


def test_collecting_that_is_interrupted_after_each_item_writes_everything_once(desk, monkeypatch):
    def write(number):
        Path(f"{number}.txt").write_text("result")
        for name in ("old.txt", "new.txt", "cut.txt"):
            with open(name, "a") as file:
                file.write("same\n")

    add_delivery, seen = Collected.add_delivery, set()

    def interrupt_once(self, kept, *arguments):
        if kept.numbers[0] not in seen:
            seen.add(kept.numbers[0])
            Path("cut.txt").write_bytes(Path("cut.txt").read_bytes()[:-2])
            raise KeyboardInterrupt
        add_delivery(self, kept, *arguments)

    Path("old.txt").write_text("start\n")
    monkeypatch.setattr(Collected, "add_delivery", interrupt_once)
    with zlb.Grid(1) as grid:
        job = grid.options(outputs="*.txt").map(write, range(2), detach=True)
    for _ in range(2):
        with pytest.raises(KeyboardInterrupt):
            job.result()
    assert job.result() == [None, None]
    assert {path.name: path.read_text() for path in Path().iterdir()} == {
        "0.txt": "result",
        "1.txt": "result",
        "old.txt": "start\nsame\nsame\n",
        "new.txt": "same\nsame\n",
        "cut.txt": "same\nsame\n",
    }


def test_repeated_deliveries_do_not_take_each_others_files_for_the_users(desk, monkeypatch):
    def write(name, text):
        Path(name).write_text(text)

    add_delivery, flushed = Collected.add_delivery, []

    def interrupt_at_last(self, kept, *arguments):
        if kept.numbers == [3]:
            monkeypatch.setattr(Collected, "add_delivery", add_delivery)
            raise KeyboardInterrupt
        add_delivery(self, kept, *arguments)

    monkeypatch.setattr(Collected, "add_delivery", interrupt_at_last)
    monkeypatch.setattr(user_files, "COMMIT_S", 1e9)
    monkeypatch.setattr(user_files, "sync_outputs", lambda _, names: flushed.append(set(names)))
    with zlb.Grid(1) as grid:
        job = grid.options(outputs="*").map(write, "abac", "1234", detach=True)
    wait_until(lambda: not JobFolder.locate(default_state_dir(), job.id).read_summary().is_open)
    with pytest.raises(KeyboardInterrupt):
        job.result()
    job.result()
    assert {path.name: path.read_text() for path in Path().iterdir()} == {"a": "3", "b": "2", "c": "4"}
    assert flushed[0] == {"a", "b"}


def test_collecting_a_project_keeps_only_what_the_user_has_changed_since(desk, caplog):
    os.system("mkdir d out; echo out > .zlbignore; echo old | tee d/a edited out/old > out/edited")
    time.sleep(0.02)  # a tick of the file system's clock
    line = "mv d e; ln -s e d; echo item | tee edited out/old > out/edited"
    with zlb.Grid(1, project=True, requirements=[]) as grid:
        job = grid.map(os.system, [line], detach=True)
    os.system("echo mine | tee edited > out/edited")
    (error,) = job.result(return_exceptions=True)
    assert "edited has changed since the job was submitted" in str(error)
    names = "d/a", "out/old", "edited", "out/edited", f"edited.{job.id}"
    assert [Path(name).read_text().strip() for name in names] == ["old", "item", "mine", "mine", "item"]
    assert "edited as submitted" in caplog.text


def test_job_stands_for_its_checkpoint_until_collected_and_names_its_missing_directory(
    desk, tmp_path, monkeypatch
):
    checkpoint, work = tmp_path / "k.db", Path.cwd()
    words = "run", "--detach", "--checkpoint", str(checkpoint), "--return", "{}", "echo >{}", ":::", "a"
    folder = JobFolder.locate(desk.state_dir, desk(*words).out.strip())
    wait_until(lambda: not folder.read_summary().is_open)
    assert desk.status(str(checkpoint))["job"] == folder.job
    assert find_uncollected(desk.state_dir, tmp_path / "other.db") is None
    monkeypatch.chdir(tmp_path)
    shutil.rmtree(work)
    with closing(Collection(folder)) as collection:
        with pytest.raises(zlb.JobFailed, match="create that directory"):
            collection.collect(True, None)
        work.mkdir()
        collection.collect(True, None)
    assert (work / "a").exists() and find_uncollected(desk.state_dir, checkpoint) is None


def test_keeper_retains_a_complete_job_of_which_not_every_item_has_succeeded(desk):
    job = desk("run", "--detach", "-j1", "--halt", "soon,success=1", "test {} = b", ":::", *"abc").out.strip()
    desk("wait", job)
    assert "the successes that --halt asks for" in desk("retry", job, code=6).err
    assert not JobFolder.locate(desk.state_dir, job).read_control().is_released


def test_runner_stores_what_has_arrived_before_it_exits_with_its_peer(desk, monkeypatch):
    def work(number):
        if number:
            Path("second").touch()
            time.sleep(600)

    @contextmanager
    def run_as_child(folder):
        yield
        runners.append(start_child_runner(folder))

    runners = []
    monkeypatch.setattr("zlb.jobs.submitter.submission.prepare_runner", lambda folder: folder)
    monkeypatch.setattr("zlb.jobs.submitter.submission.holding", run_as_child)
    with zlb.Grid(1) as grid:
        job = grid.map(work, range(2), detach=True)
    wait_until(Path("second").exists)
    runners[0].communicate()
    assert [item["number"] for item in desk("logs", job.id, "--json").events] == [0]


def test_submission_that_fails_leaves_no_runner(desk):
    with zlb.Grid(1) as grid, pytest.raises(ZeroDivisionError):
        grid.map(abs, (1 / number for number in (1, 0)), detach=True)
    assert not desk.list_runners()


def test_wait_and_retry_name_an_input_that_the_user_has_changed_since(desk):
    for name in ("own", "deleted", "failing", "common"):
        Path(name).write_text("before")
    options = "--detach", "--send", "{}", "--send", "common", "--return", "{}"
    command = "touch stray; [ {} != failing ] && echo after >{}"
    job = desk("run", *options, command, ":::", "own", "deleted", "failing").out.strip()
    errors = desk("wait", code=6).err
    assert errors.count("such as stray, are discarded") == 1 and "as submitted" not in errors
    Path("deleted").unlink()
    Path("common").write_text("corrected")
    assert f"{job} uses {Path('common').resolve()} as submitted" in desk("retry").err
    Path("failing").write_text("corrected")
    assert "and 1 other file as submitted" in desk("wait", code=6).err


def test_wait_delivers_the_files_of_every_attempt_even_after_a_timeout(desk):
    options = "--detach", "--retries=2", f"--timeout={BEGUN_S}", "--checkpoint=c.db", "--return", "log"
    command = f"echo {{}} >>log; mkdir {Path.cwd()}/tried || sleep 600; false"
    desk("run", *options, command, ":::", "a")
    desk("wait", code=6)
    assert Path("log").read_text() == "a\na\n"


def test_wait_names_an_edited_file_that_the_script_loads(desk):
    Path("main.sh").write_text(". ./lib.sh")
    Path("lib.sh").touch()
    desk("run", "--detach", "bash main.sh", ":::", "a")
    Path("lib.sh").write_text("true")
    assert "lib.sh has changed since" in desk("wait").err


def test_the_checkpoint_of_a_detached_map_has_what_its_calls_printed(desk):
    with zlb.Grid(1) as grid:
        grid.map(lambda text: print(text.upper()), ["loss"], detach=True, checkpoint="k.db").result()
    assert "LOSS" in desk("logs", "k.db").out


def test_program_finds_and_retries_a_job_as_the_commands_do(desk, caplog):
    Path("input").write_text("before")
    with zlb.Grid(1) as grid:
        job = grid.map(int, [zlb.File("input")], detach=True, checkpoint="k.db")
        job.wait()
        assert grid.job("k.db").id == job.id
        Path("input").write_text("corrected")
        job.retry()
        assert "as submitted" in caplog.text
        desk("run", "--detach", "--name", "night", "--send", "{}", "cat", ":::", "missing")
        for text, why in ("night", "runs commands"), ("day", "no such job"):
            with pytest.raises(zlb.JobFailed, match=why):
                grid.job(text)
    assert "zlb retry does not help" in desk("wait", "night", code=6).err


def test_input_that_its_command_has_replaced_is_resumed_without_a_warning(desk):
    Path("own").write_text("before")
    words = "--checkpoint", "k.db", "--send", "{}", "--return", "{}", "echo after >{}", ":::", "own"
    folder = JobFolder.locate(desk.state_dir, desk("run", "--detach", *words).out.strip())
    wait_until(lambda: not folder.read_summary().is_open)
    assert "1/1" in desk("wait").err
    errors = desk("run", *words).err
    assert "1 item came from" in errors and "has changed" not in errors


def test_resumed_job_waits_for_a_peer_as_large_as_the_one_before_the_reboot(desk, spawn):
    def has_begun():
        with open_to_read(folder.path / "journal.db") as db:
            return db and read_summary(db)

    more = {"ZLB_STATE_DIR": str(desk.state_dir)}
    peer = start_peer(spawn, "--slots", "2", more=more)
    words = "--detach", "--peer", peer.endpoint, "--cores", "2", "--workdir", "..."
    job = desk("run", *words, "sleep 600; echo", ":::", "a").out.strip()
    folder = JobFolder.locate(desk.state_dir, job)
    wait_until(lambda: folder.read_summary().running and has_begun())
    assert folder.read_summary().running[0].peer
    peer.end(signal.SIGTERM)
    for runner in desk.list_runners():
        runner.kill()
    start_peer(spawn, listen=peer.endpoint, more=more)
    wait_until(lambda: "another peer" in (now := folder.read_summary()).detail or not now.is_open)
    assert folder.read_summary().is_open
    wait_until(lambda: any("another peer" in text for text in folder.read_summary().warnings))
    assert re.search(r"\d\d:\d\d: calls are waiting for another peer", desk("status", job).out)
    assert "waiting for another peer" in desk("result", job, code=4).err
    desk("pause", job)
    assert "zlb resume" in desk("result", job, code=4).err
    desk("cancel", job)
    assert not re.search("waiting for|paused", desk("wait", job, code=6).err)


def test_collected_items_are_all_shown_after_the_keeper_was_removed(desk, monkeypatch):
    def fail(self):
        raise zlb.Unreachable("no peer answers")

    job = desk("run", "--detach", "exit {}", ":::", "1", "0").out.strip()
    desk("wait", job, code=6)
    monkeypatch.setattr(Collection, "_connect", fail)
    monkeypatch.setattr("zlb.jobs.submitter.collection.explain_revocation", lambda _: "it was removed")
    with closing(Collection(JobFolder.locate(desk.state_dir, job))) as collection:
        items = collection.follow(is_ordered=True)
        assert [next(items)[1].number for _ in range(2)] == [0, 1]
        with pytest.raises(zlb.Unreachable):
            next(items)
