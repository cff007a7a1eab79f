"""Calls with GPUs in real processes. A lock on a file stands for the memory of a device."""

import json
import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor, wait

import psutil
import pytest

import zlb
from tests.support.commands import zlb_run
from tests.support.waiting import wait_until
from zlb.calls.client.attempt_log import AttemptLog
from zlb.calls.client.options import DEFAULT_OPTIONS
from zlb.calls.pool.memory_samples import MemorySamples
from zlb.core.devices import GPUS_TAKEN
from zlb.drivers.account_locks import DeviceLocks
from zlb.drivers.system.gpus import CUDA, find_gpus

pytestmark = [pytest.mark.slow, pytest.mark.skipif(sys.platform != "linux", reason="uses flock and /proc")]
MB = 1 << 20


@pytest.fixture
def attempts(monkeypatch):
    """Successes are recorded only with the options of a map that has a journal."""
    monkeypatch.setattr("zlb.api.grid.DEFAULT_OPTIONS", DEFAULT_OPTIONS._replace(measures_memory=True))
    records = []
    monkeypatch.setattr(AttemptLog, "add", lambda _, batch, attempt, is_repeated: records.append(attempt))
    return records


@pytest.fixture
def grid(monkeypatch, tmp_path):
    monkeypatch.setenv(CUDA, "4,5")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "account"))
    monkeypatch.chdir(tmp_path)
    with zlb.Grid(3) as grid:
        yield grid


def occupy(leaves_child=False):
    """Take the devices for the life of this process, or of a child. Raise if another process has one."""
    import fcntl

    held = vars(sys).setdefault("held_devices", {})
    for device in set(os.environ[CUDA].split(",")) - set(held):
        held[device] = os.open(device, os.O_CREAT)
        fcntl.flock(held[device], fcntl.LOCK_EX | fcntl.LOCK_NB)
        if leaves_child:
            subprocess.run(["sh", "-c", "sleep 60 &"], pass_fds=[held[device]], check=True)
            os.close(held.pop(device))
    return os.environ[CUDA]


def wait_for_file(name):
    while not os.path.exists(name):
        time.sleep(0.01)
    return os.environ.get(CUDA)


def test_a_device_passes_on_only_when_its_processes_are_gone(attempts, grid):
    calls = [(1, False), (2, False), (1, True), (1, True), (1, False), (2, False)]
    seen = [grid.options(gpus=gpus).submit(occupy, leaves_child).result() for gpus, leaves_child in calls]
    assert seen == [attempt.devices for attempt in attempts] == ["4", "4,5", "4", "4", "4", "4,5"]
    assert all(attempt.started_at for attempt in attempts)


def test_calls_with_and_without_gpus_do_not_hold_each_other_up(grid):
    waiting = [grid.options(gpus=1).submit(wait_for_file, "go") for _ in range(20)]
    assert grid.submit(os.getenv, CUDA).result(60) == "4,5"
    assert waiting[2].cancel()
    later = [grid.options(gpus=1).submit(time.monotonic) for _ in range(8)]
    assert grid.submit(abs, -1).result(60) == 1
    urgent = grid.options(gpus=1, priority=9).submit(time.monotonic)
    open("go", "w").close()
    assert {future.result() for future in waiting[:2]} == {"4", "5"}
    assert urgent.result() < later[4].result()
    wait(waiting[3:] + later)
    unprefetched = grid.options(retries=0)
    plain = [unprefetched.submit(wait_for_file, "first" if number < 3 else "last") for number in range(9)]
    try:
        late = grid.options(gpus=0.5).submit(os.getenv, CUDA)
        open("first", "w").close()
        assert late.result(60) in "45" and not plain[-1].done()
    finally:
        open("last", "w").close()


def hold(name):
    """Write the devices to a file, and keep them until that is removed."""
    with open(f"{name}.new", "w") as file:
        file.write(os.environ[CUDA])
    os.rename(f"{name}.new", name)
    while os.path.exists(name):
        time.sleep(0.01)


@pytest.mark.nightly
def test_runs_and_peers_of_one_account_get_different_devices_or_wait(
    grid, peer, environment, tmp_path, caplog
):
    endpoint = peer(
        "--slots", "2", more={name: os.environ[name] for name in (CUDA, "XDG_STATE_HOME")}
    ).endpoint
    files = first, second, third, fourth = [tmp_path / name for name in "1234"]
    with zlb.Grid(endpoint, state_dir=environment["ZLB_STATE_DIR"]) as remote, zlb.Grid(1) as other:
        try:
            grid.options(gpus=0.5).submit(hold, str(first))
            wait_until(first.exists)
            remote.options(gpus=1).submit(hold, str(second))
            wait_until(second.exists)
            assert (first.read_text(), second.read_text()) == ("4", "5")
            assert grid.options(gpus=0.5).submit(os.getenv, CUDA).result(60) == "4"
            other.options(gpus=1).submit(hold, str(third))
            wait_until(lambda: f"this machine: {GPUS_TAKEN}" in caplog.text)
            assert not third.exists()
            second.unlink()
            wait_until(third.exists)
            assert third.read_text() == "5"
            remote.options(gpus=1).submit(hold, str(fourth))
            wait_until(lambda: caplog.text.count(GPUS_TAKEN) == 2)
            first.unlink()
            wait_until(fourth.exists)
            assert fourth.read_text() == "4"
        finally:
            for file in files:
                file.unlink(missing_ok=True)
            for one in remote, other, grid:
                one.shutdown(cancel_futures=True)


def test_a_run_that_loses_the_race_for_a_device_takes_another(grid, monkeypatch):
    rival, is_available = DeviceLocks(find_gpus()), DeviceLocks.is_available

    def lose_race(locks, device):
        answer = is_available(locks, device)
        rival.claim(["4"])
        return answer

    monkeypatch.setattr(DeviceLocks, "is_available", lose_race)
    assert grid.options(gpus=1).submit(os.getenv, CUDA).result(60) == "5"
    rival.keep_only(())


def test_a_call_can_pass_its_device_to_a_grid_of_its_own(grid):
    def nest():
        with zlb.Grid(1) as inner:
            return inner.options(gpus=1).submit(os.getenv, CUDA).result(60)

    assert grid.options(gpus=1).submit(nest).result() == "4"


def test_a_fork_does_not_keep_a_released_device(grid):
    mine, theirs = DeviceLocks(find_gpus()), DeviceLocks(find_gpus())
    assert mine.claim(["4"]) and not theirs.is_available("4")
    inherited = [file.fd for file in psutil.Process().open_files() if file.path.endswith("gpu-4")]
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, pass_fds=inherited):
        mine.keep_only(())
        assert inherited and theirs.is_available("4")


def test_gpu_calls_run_with_a_warning_where_nothing_can_be_locked(grid, tmp_path, caplog):
    (tmp_path / "account").touch()
    assert grid.options(gpus=1).submit(os.getenv, CUDA).result(60) == "4"
    assert caplog.text.count("other runs may use the same GPUs") == 1


def test_what_cannot_be_given_is_refused(grid):
    assert grid.options(labels=socket.gethostname().upper()).submit(abs, -1).result() == 1
    for options, why in ({"gpus": 3}, r"offers \(2\)"), ({"labels": ["big"]}, "lacks the label big"):
        with pytest.raises(zlb.JobFailed, match=why):
            grid.options(**options).submit(abs, 1).result()
    for options in (
        {"gpus": 1.5},
        {"gpus": -1},
        {"gpus": "1"},
        {"labels": "a,b"},
        {"labels": [1]},
        {"labels": 1},
    ):
        with pytest.raises(ValueError, match="must"):
            grid.options(**options)
    with pytest.raises(ValueError, match="because zlb sets it"):
        zlb.Grid(1, env=[CUDA]).options(gpus=1)
    assert zlb_run("--gpus", "1", "--env", f"{CUDA}=0", "echo", ":::", "1").code == 2
    with ThreadPoolExecutor() as engine, pytest.raises(zlb.JobFailed, match="only to Dask and Ray"):
        zlb.Grid(engine=engine).options(gpus=1).submit(abs, 1).result()


@pytest.mark.nightly
def test_forty_commands_keep_four_devices_busy_and_never_share_one(
    peer, environment, tmp_path, monkeypatch, attempts
):
    monkeypatch.setenv("ZLB_STATE_DIR", environment["ZLB_STATE_DIR"])
    first = peer("--slots", "4", "--gpus", "0,1", "--label", "Big", more={CUDA: "0,1,9"})
    peer("--slots", "4", "--peer", first.endpoint, more={CUDA: "2,3"})
    # Nothing ends before all four devices are in use at once.
    script = tmp_path / "train"
    script.write_text(
        f"cd {tmp_path}; exec 9>$1.lock; flock -n 9 || exit; echo $1\n"
        "until [ $(ls *.lock | wc -l) = 4 ] && [ -e go ]; do sleep 0.1; done; sleep 0.05\n"
    )
    command = f"sh {script} ${CUDA}; : {{}}"
    with ThreadPoolExecutor() as thread:

        def look() -> str:
            try:
                wait_until(lambda: len(list(tmp_path.glob("*.lock"))) == 4)
                top = [sys.executable, "-m", "zlb", "top", "--once", "--json", "--peer", first.endpoint]
                return subprocess.check_output(top, text=True)
            finally:
                (tmp_path / "go").touch()

        shown = thread.submit(look)
        items = map(str, range(40))
        ended = zlb_run("--peer", first.endpoint, "--gpus", "1", "--workdir", "...", command, ":::", *items)
    assert ended.code == 0 and "another value" not in ended.err, ended.err
    assert sorted(ended.out.split()) == sorted(attempt.devices for attempt in attempts if attempt.devices)
    assert len(ended.out.split()) == 40 and set(ended.out.split()) == set("0123")
    (row,) = [row for row in map(json.loads, shown.result().splitlines()) if row.get("node") == first.node]
    assert (row["gpus"], row["labels"]) == ([{"name": "0", "used": 1}, {"name": "1", "used": 1}], ["big"])


def test_a_program_waits_for_its_first_peer_where_plain_calls_pass_gpu_calls(
    peer, environment, monkeypatch, caplog, tmp_path
):
    monkeypatch.setattr("zlb.calls.runners.peer_options.CONNECT_S", 0.1)
    with socket.create_server(("127.0.0.1", 0)) as probe:
        endpoint = f"tcp://127.0.0.1:{probe.getsockname()[1]}"
    with (
        zlb.Grid(endpoint, state_dir=environment["ZLB_STATE_DIR"], wait=120) as grid,
        ThreadPoolExecutor() as thread,
    ):
        result = thread.submit(lambda: grid.submit(abs, -1).result())
        wait_until(lambda: "waiting for a first peer" in caplog.text)
        peer("--slots", "2", listen=endpoint, more={CUDA: "7"})
        assert result.result() == 1
        waiting = [grid.options(gpus=1).submit(wait_for_file, str(tmp_path / "go")) for _ in range(30)]
        assert grid.submit(abs, -2).result(60) == 2
        (tmp_path / "go").touch()
        assert {future.result() for future in waiting} == {"7"}


def test_the_peak_memory_is_that_of_each_attempt(attempts, monkeypatch, tmp_path):
    fill = [sys.executable, "-c", f"kept = b'x' * {100 * MB}; print(flush=True); input()"]

    def hold_two_children():
        children = [subprocess.Popen(fill, stdin=subprocess.PIPE, stdout=subprocess.PIPE) for _ in range(2)]
        for child in children:
            child.stdout.readline()
        wait_for_file(sampled)
        for child in children:
            child.communicate(b"\n")

    def take_sample(samples, *arguments, take=MemorySamples._take):
        take(samples, *arguments)
        if samples.peak_bytes > 200 * MB:
            sampled.touch()

    sampled = tmp_path / "sampled"
    monkeypatch.setattr(MemorySamples, "_take", take_sample)
    with zlb.Grid(1) as grid:
        for size in 200 * MB, 0:
            grid.submit(lambda size: len(b"x" * size), size).result()
        grid.submit(hold_two_children).result(120)
    command = f"{sys.executable} -c 'import sys; b\"x\" * (int(sys.argv[1]) << 20)' {{}}"
    assert zlb_run("--local", "-j1", command, ":::", "150", "100").code == 0
    large, small, children, first, second = (attempt.peak_bytes / MB for attempt in attempts)
    assert 200 < large < 260 and 0 < small < 60 and 200 < children < 300
    assert 150 < first < 200 and 100 < second < 150


def test_a_call_gets_labels_as_their_owner_spells_them(start_peer, state_dir):
    peer = start_peer("--label", "Llama-3.1")
    with zlb.Grid(peer.endpoint, state_dir=state_dir) as grid:
        labels = grid.options(labels="LLAMA-3.1|Qwen").submit(os.getenv, "ZLB_PEER_LABELS").result(60)
    assert "Llama-3.1" in labels.split(",")
