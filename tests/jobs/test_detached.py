"""Detached jobs on one machine, where the keeper is a background process."""

import asyncio
import collections
import dataclasses
import os
import pickle
import socket
import subprocess
import sys
from concurrent.futures import CancelledError
from pathlib import Path

import cloudpickle
import numpy as np
import pytest

import zlb
from tests.support.waiting import wait_until
from zlb.calls.packing.inert_pickles import peek_results
from zlb.core.job_phase import Waiting
from zlb.jobs.folder import JobFolder, list_folders

pytestmark = pytest.mark.slow
SUBMITS = """
import os, zlb, tuning
def read(x):
    if not os.path.exists("ready"):
        raise OSError("not yet")
    return os.environ["CALLED"], tuning.SCALE, os.umask(0)
print(zlb.Grid(1).map(read, [1], detach=True).id)
"""


def detach(desk, *words):
    job = desk("run", "--detach", *words).out.strip()
    return job, JobFolder.locate(desk.state_dir, job)


def test_a_checkpoint_stands_for_the_job_that_is_to_fill_it(desk):
    job, _ = detach(desk, "--checkpoint", "k.db", "sleep", ":::", "600")
    assert job in desk("cancel", "k.db", "--json").out
    assert "was cancelled" in desk("wait", job, code=6).err
    assert desk.status(job)["status"] == "cancelled"
    assert "name the job instead" in desk("forget", "k.db", code=2).err


def test_retry_runs_only_the_failed_items_and_the_checkpoint_gets_all(desk, tmp_path):
    for name in "abc":
        Path(name).write_text(name)
    command = f"echo {{}} >>{tmp_path}/ran; test {{}} != b -o -e {tmp_path}/fixed && cp {{}} {{}}.out && echo did {{}}"
    words = "-k", "--checkpoint", "k.db", "--send", "{}", "--return", "{}.out", command, ":::", "a", "b", "c"
    job, folder = detach(desk, *words)
    first = desk("wait", "k.db", code=6)
    assert first.out == "did a\ndid c\n" and f"zlb retry {job}" in first.err
    assert [item["item"] for item in desk("logs", job, "--failed", "--json").events] == ["b"]
    (tmp_path / "fixed").touch()
    assert f"instead of its checkpoint: {job}" in desk("retry", "k.db", code=2).err
    desk("retry", job)
    assert desk("wait", job).out == "did a\ndid b\ndid c\n"
    assert [Path(f"{name}.out").read_text() for name in "abc"] == ["a", "b", "c"]
    assert desk("run", *words).out == desk("result", job).out == "did a\ndid b\ndid c\n"
    assert sorted((tmp_path / "ran").read_text().split()) == ["a", "b", "b", "c"]
    assert not (folder.path / "rows-2").exists()
    assert "no item" in desk("retry", job, code=6).err


def test_killed_runner_goes_on_without_repeating_stored_items(desk, tmp_path):
    command = f"echo {{}} >>{tmp_path}/ran; test {{}} -lt 3 -o -e {tmp_path}/go || sleep 600; echo {{}}"
    job, folder = detach(desk, "-j1", "-k", command, ":::", *"01234")
    wait_until(lambda: folder.read_summary().attempts == 3)
    wait_until(lambda: len(desk("logs", job, "--json").events) == 3)
    assert desk("result", job, code=4).out == "0\n1\n2\n"
    assert "goes on" in desk("wait", job, "--timeout", "100ms", code=4).err
    for runner in desk.list_runners():
        runner.kill()
    wait_until(lambda: "nothing runs it" in folder.read_summary().detail)
    assert f"{job}: nothing runs it" in desk("jobs").err
    (tmp_path / "go").touch()
    assert desk("wait", job).out == "0\n1\n2\n3\n4\n"
    assert [(tmp_path / "ran").read_text().split().count(item) for item in "012"] == [1, 1, 1]


def test_a_job_without_a_runner_is_stopped_until_a_retry(desk, tmp_path):
    job, folder = detach(desk, f"test -e {tmp_path}/go || sleep 600; echo {{}}", ":::", "a")
    wait_until(lambda: folder.read_summary().running)
    for runner in desk.list_runners():
        runner.kill()
    wait_until(lambda: desk.status(job)["state"] == "stopped")
    assert f"{job}  stopped" in desk("jobs").out and f"zlb retry {job}" in desk("status", job).out

    folder.mark_starting()
    assert (desk.status(job)["status"], desk.status(job)["state"]) == ("running", "waiting")
    (folder.path / "log").write_text("Traceback\nImportError: no zlb\n")
    os.utime(folder.path / "starting", (0, 0))
    assert desk.status(job)["detail"].endswith("its last output: ImportError: no zlb")

    (tmp_path / "go").touch()
    assert desk("retry", job, "--json").events[0]["status"] != "stopped"
    assert desk("wait", job).out == "a\n"
    assert not (folder.path / "starting").exists()


def test_collecting_keeps_a_file_that_has_changed_since_the_submission(desk):
    for name in ("old", "edited"):
        Path(name).write_text("before")
    job, _ = detach(desk, "--return", "{}", "echo result >{}", ":::", "old", "edited", "created")
    Path("edited").write_text("mine")
    Path("created").write_text("mine too")
    assert desk("wait", job, code=6).err.count("has changed since") == 2
    assert {path.name: path.read_text() for path in Path().iterdir()} == {
        "old": "result\n",
        "edited": "mine",
        f"edited.{job}": "result\n",
        "created": "mine too",
        f"created.{job}": "result\n",
    }
    for name in ("edited", "created"):
        Path(name).rename(f"my-{name}")
    desk("wait", job)
    assert Path("edited").read_text() == Path("created").read_text() == "result\n"


def test_large_output_and_halt_are_as_in_an_attached_run(desk):
    command = "seq 300000; test {} != 2"
    job, _ = detach(desk, "-j1", "--halt", "soon,fail=1", command, ":::", "1", "2", "3")
    answer = desk("wait", job, code=6)
    assert answer.out.count("\n") == 600_000 and "stopped by --halt" in answer.err
    assert desk("logs", job, "--failed").out.endswith("300000\n")


def test_commands_get_their_gpus_and_the_journal_names_them(desk):
    desk.environment["CUDA_VISIBLE_DEVICES"] = "5,6"
    options = "--gpus", "1", "--label", socket.gethostname()
    job, _ = detach(desk, "-j1", *options, "echo $CUDA_VISIBLE_DEVICES {}", ":::", "a")
    assert desk("wait", job).out == "5 a\n"
    (attempt,) = desk("logs", job, "--json").events
    assert attempt["devices"] == "5" and attempt["peak_bytes"]


def test_job_that_does_not_fit_is_refused_and_leaves_nothing(desk):
    Path("large").write_bytes(bytes(3 << 20))
    desk.environment["ZLB_KEEPER_BYTES"] = "1000000"
    answer = desk("run", "--detach", "--send", "{}", "wc -c {}", ":::", "large", code=6)
    assert "raise ZLB_KEEPER_BYTES" in answer.err and not answer.out and not list_folders(desk.state_dir)


def test_keeper_without_room_waits_until_results_are_collected(desk):
    desk.environment["ZLB_KEEPER_BYTES"] = "7000000"
    words = "-j1", "-k", "--return", "{}", "head -c 8000000 /dev/zero >{}; echo {}", ":::", *"abcd"
    job, folder = detach(desk, *words)
    wait_until(lambda: folder.read_summary().phase == Waiting("room"))
    assert folder.read_summary().progress.done < 4
    assert desk("wait", job).out == "a\nb\nc\nd\n" and Path("d").stat().st_size == 8_000_000


def test_map_takes_a_snapshot_of_its_arguments_and_files(desk):
    @dataclasses.dataclass
    class Sum:
        value: int

    def add(number, table, path, array):
        if number == 1:
            raise KeyError("one")
        Path(f"{number}.txt").write_text(path.read_text())
        return Sum(int(table[number] + array.sum())), np.full(100_000, number)

    Path("input").write_text("then")
    array = np.ones(300_000)
    with zlb.Grid(2) as grid:
        rows = range(3), [grid.put(np.arange(500_000))] * 3, [zlb.File("input")] * 3, [array] * 3
        job = grid.options(outputs="*.txt").map(add, *rows, costs=[1, 2, 3], detach=True)
    array[:] = 0
    Path("input").write_text("later")
    again = zlb.Grid().job(job.id)
    first, error, third = again.result(return_exceptions=True)
    assert (first[0].value, third[0].value, third[1].sum()) == (300_000, 300_002, 200_000)
    assert isinstance(error, KeyError) and "raise KeyError" in str(error.__cause__)
    assert Path("2.txt").read_text() == "then" and again.done()
    again.cancel()
    assert again.outcome == "failed"
    with pytest.raises(KeyError):
        again.result()
    assert desk.status(job.id)["failures"][0]["cause"] == "KeyError"


def test_map_resumes_from_a_checkpoint_and_can_be_cancelled(desk):
    def work(x):
        import time

        time.sleep(600 * (x == 3))
        return x * x

    with zlb.Grid(2) as grid:
        assert list(grid.map(work, range(2), checkpoint="w.db")) == [0, 1]
        job = grid.map(work, range(4), checkpoint="w.db", detach=True)
        results = iter(job)
        assert [next(results) for _ in range(3)] == [0, 1, 4]
        with pytest.raises(TimeoutError):
            job.result(timeout=0.1)
        job.cancel()
        with pytest.raises(CancelledError):
            next(results)
    assert sorted(record["result"] for record in zlb.read_checkpoint("w.db")) == [0, 1, 4]
    assert desk.status(job.id)["calls"]["resumed"] == 2


def test_map_that_cannot_be_detached_leaves_nothing(desk):
    with zlb.Grid(1) as grid:
        with pytest.raises(TypeError, match="futures"):
            grid.map(abs, [grid.submit(abs, 1)], detach=True)
        with pytest.raises(zlb.ZlbError, match="no grid"):
            grid.map(abs, [1], detach=True, keeper="lab")
        with pytest.raises(ValueError, match="timeout"):
            grid.map(abs, [1], detach=True, timeout=1)
        assert not list_folders(desk.state_dir)
        assert grid.map(abs, [], detach=True).result() == []
    with pytest.raises(zlb.JobFailed):
        grid.job("r-222222")


def test_failures_are_found_without_loading_the_results(tmp_path):
    class Trap:
        def __reduce__(self):
            return os.mkdir, (str(tmp_path / "sprung"),)

    @dataclasses.dataclass
    class Local:
        items: object

    class Names(set):
        pass

    values = [Trap(), Local(collections.deque([1])), collections.OrderedDict(a=np.ones(3)), Names("ab"), None]
    packed = cloudpickle.dumps((values, {4: (pickle.dumps(KeyError()), "KeyError: 4\n")}, False), 5)
    assert {index: error.__cause__.args for index, error in peek_results(packed, True).errors.items()} == {
        4: ("KeyError: 4\n",)
    }
    assert not (tmp_path / "sprung").exists()


def test_retry_from_another_terminal_has_the_environment_of_the_submission(desk):
    Path("tuning.py").write_text("import os\nSCALE = os.environ['IMPORTED']\n")
    Path("submit.py").write_text(SUBMITS)

    def run(value, umask, *words):
        environment = desk.environment | {"CALLED": value, "IMPORTED": value}
        command = [sys.executable, *words]
        return subprocess.run(
            command, env=environment, umask=umask, capture_output=True, text=True, check=True
        )

    job = run("early", 0o27, "submit.py").stdout.strip()
    desk("wait", job, code=6)
    Path("ready").touch()
    later = run(
        "late", 0o22, "-c", f"import zlb; job = zlb.Grid().job({job!r}); job.retry(); print(job.result())"
    )
    assert later.stdout == f"[('early', 'early', {0o27})]\n" and "another value" not in later.stderr


def test_detached_map_has_the_members_of_every_job(desk):
    async def read(job):
        return await job, [value async for value in job]

    job, ended = zlb.Grid(1).map(abs, [-1, -2], detach=True), []
    job.on_end(lambda: ended.append(job.outcome))
    job.join()
    assert isinstance(job, zlb.Job) and ended == ["complete"] and job.wait(0)
    assert job.progress()[:3] == (2, 2, 2) and asyncio.run(read(job)) == ([1, 2], [1, 2])


def test_generator_may_reuse_a_large_file_and_only_failed_items_keep_theirs(desk):
    def write_files():
        for letter in b"a", b"b":
            Path("data").write_bytes(letter * (5 << 20))
            yield zlb.File("data")

    with zlb.Grid() as grid:
        job = grid.map(
            lambda path: {97: "ok"}[path.read_bytes()[0]], write_files(), detach=True, return_exceptions=True
        )
        assert list(map(str, job.result())) == ["ok", "98"]
    (folder,) = list_folders(desk.state_dir)
    assert [path.read_bytes()[:1] for path in folder.path.iterdir() if path.stat().st_size == 5 << 20] == [
        b"b"
    ]
