"""`--hash-on`: what each command does with it, and real searches on PoCL."""

import hashlib
import signal
import subprocess
import sys

import pytest
from msgspec.structs import replace

from tests.support.opencl import find_drivers
from tests.support.processes import run_zlb
from tests.support.waiting import wait_until
from zlb.cli.commands import submit
from zlb.core.config import WorkerConfig
from zlb.drivers import extras
from zlb.drivers.account_locks import DeviceLocks
from zlb.drivers.devices import choice
from zlb.drivers.state_dir import State
from zlb.drivers.system import gpus
from zlb.drivers.system.gpus import find_gpus
from zlb.kernels.devices.description import DeviceInfo
from zlb.membership.grid_target import GridTarget
from zlb.search.local_worker import make_local_worker

GPU = DeviceInfo("opencl:0", "Fast 9000", True, 80, "Vendor 1")
NUMBERS = range(10**9, 10**9 + 300_000)
SEARCH = "--algo", "md5", "--range", f"{NUMBERS.start}:{NUMBERS.stop}", "--difficulty", "12", "--all"


def list_hits():
    return [n for n in NUMBERS if hashlib.md5(b"%d" % n).hexdigest().endswith("000")]


@pytest.fixture
def zlb(environment):
    """Wait longer than other tests do: a command may compile several OpenCL programs."""
    return lambda *arguments: run_zlb(arguments, environment)


@pytest.fixture
def gpu(monkeypatch):
    monkeypatch.setattr(choice, "list_devices", lambda: (GPU,))
    monkeypatch.setattr(choice, "lacks_extra", lambda: False)


@pytest.mark.parametrize("command", ["submit -d 4", "peer", "bench", "mine --pool stratum+tcp://127.0.0.1:1"])
def test_an_unknown_device_is_a_usage_error(call, command):
    typed = call(*command.split(), "--hash-on", "cuda")
    inherited = call(*command.split(), env={"ZLB_HASH_ON": "gpu,"})
    assert (typed.exit_code, inherited.exit_code) == (2, 2)
    assert "unknown device 'cuda'" in typed.stderr and "ZLB_HASH_ON" in inherited.stderr


def test_the_plan_names_the_devices(call, gpu):
    planned = call("submit", "-d", "40", "--dry-run", env={"ZLB_HASH_ON": "all"})
    assert "this process, on opencl:0 (Fast 9000) and the CPU" in planned.stdout


@pytest.mark.parametrize("devices", ["cpu", "gpu"])
def test_a_local_search_for_a_digest_takes_no_samples(call, gpu, monkeypatch, devices):
    """They would keep the loop from rejecting early. Each launch of a device has its canary."""
    requests = []
    monkeypatch.setattr(submit, "_search", lambda request, flags: requests.append(request) or 0)
    call("submit", "--digest", "ab" * 32, "-r", ":9", "--local", "1", env={"ZLB_HASH_ON": devices})
    assert requests[0].options.verify == "none"


@pytest.mark.parametrize(
    ("options", "hint"), [([], "--hash-on all"), (["--hash-on", "cpu"], ""), (["--quiet"], "")]
)
def test_only_the_default_asks_for_the_hint_about_gpus(call, monkeypatch, options, hint):
    requests = []
    monkeypatch.setattr(submit, "_search", lambda request, flags: requests.append(request) or 0)
    call("submit", "-d", "9", "--local", "1", *options)
    assert requests[0].target.gpu_option == hint


def test_the_typed_option_keeps_a_search_off_the_peers_that_zlb_finds(call, gpu, monkeypatch):
    peers = ("tcp://127.0.0.1:7001",)
    monkeypatch.setattr(submit, "find_local_peers", lambda target: peers)
    monkeypatch.setattr(
        submit, "find_default_target", lambda target, bypass: (target._replace(peers=peers), "")
    )
    assert "this process, on opencl:0" in call("submit", "-d", "9", "--dry-run", "--hash-on", "gpu").stdout
    inherited = call("submit", "-d", "9", "--dry-run", env={"ZLB_HASH_ON": "gpu"})
    assert "ZLB_HASH_ON has no effect on the peers" in inherited.stderr


def test_work_that_no_device_gets_is_announced(call, gpu):
    for arguments, notice in (
        (("-d", "9", "--dry-run", "--peer", "127.0.0.1:7001"), "--hash-on has no effect on the peers"),
        (("--algo", "sleep", "-r", ":1", "--dry-run"), "kernel sleep runs on the CPU"),
        (("-d", "9", "--engine", "dask:tcp://127.0.0.1:1"), "an engine hashes on its CPUs"),
    ):
        assert notice in call("submit", *arguments, "--hash-on", "gpu").stderr


def test_kernels_lists_the_devices_apart_from_the_names(call, gpu):
    listed = call("kernels")
    assert listed.stderr == "opencl:0  Fast 9000 (GPU, 80 compute units, Vendor 1)\n"
    assert "opencl" not in listed.stdout


def test_kernels_lists_a_gpu_with_two_drivers_once(call, monkeypatch):
    first = DeviceInfo("cuda:0", "Fast 9000", True, 80, "CUDA 13.0", "aa")
    monkeypatch.setattr(choice, "list_devices", lambda: (first, replace(GPU, uuid="aa")))
    assert call("kernels").stderr == "cuda:0  Fast 9000 (GPU, 80 compute units, CUDA 13.0), also opencl:0\n"


@pytest.mark.slow
def test_the_default_loads_nothing_of_gpus(environment):
    command = [sys.executable, "-X", "importtime", "-m", "zlb.cli.commands.submit", "-d", "4", "--local"]
    imported = subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stderr
    assert "zlb.drivers.benchmark" in imported
    for name in ("opencl", "cuda", "kernels.devices", "zlb.drivers.devices", "status_messages"):
        assert name not in imported


@pytest.mark.slow
def test_a_word_list_runs_on_the_cpu_with_a_notice(zlb, tmp_path):
    (tmp_path / "words").write_text("a\n")
    answer = zlb("submit", "--words", str(tmp_path / "words"), "-d", "0", "--local", "1", "--hash-on", "gpu")
    assert answer.code == 0 and "a word list runs on the CPU" in answer.err


@pytest.mark.slow
def test_bench_prints_what_a_first_user_should_report(zlb, pocl):
    lines = zlb("bench", "--algo", "md5", "--seconds", "50ms", "--hash-on", pocl.name).out
    for fact in (f"/s on {pocl.name}", pocl.model, pocl.driver, "longest launch", "host CPU", "pyopencl"):
        assert fact in lines


@pytest.mark.slow
def test_a_local_search_on_a_device_has_a_valid_certificate(zlb, pocl, tmp_path):
    certificate = str(tmp_path / "certificate")
    answer = zlb(
        "submit", *SEARCH, "--hash-on", pocl.name, "--certificate", certificate, "--state-dir", str(tmp_path)
    )
    assert sorted(answer.integers) == list_hits() and "failed" not in answer.err
    assert zlb("verify", certificate).code == 0
    with State(tmp_path) as state:
        assert state.rates() == {}, "the device's rate would be taken for that of a core"


@pytest.mark.slow
@pytest.mark.nightly
def test_a_local_search_survives_a_device_that_miscomputes(miscomputing_pocl, environment):
    command = [sys.executable, "-m", "zlb.cli.commands.submit", *SEARCH, "--quiet"]
    variables = environment | {"ZLB_HASH_ON": miscomputing_pocl.name}
    ended = subprocess.run([*command, "--local"], env=variables, capture_output=True, text=True, check=True)
    assert sorted(int(line.split()[0]) for line in ended.stdout.splitlines()) == list_hits()
    assert "missed a planted digest. It is no longer used" in ended.stderr


@pytest.mark.nightly
@pytest.mark.slow
def test_a_peer_shows_its_device_yields_it_to_a_command_and_outlives_its_driver(peer, zlb, client, pocl):
    lender = peer("--hash-on", pocl.name, "--nice", "0", more={"CUDA_VISIBLE_DEVICES": "0"})
    at = "--peer", lender.endpoint

    def read_device():
        (line,) = [line for line in zlb("top", *at, "--once", "--json").events if line["event"] == "peer"]
        return line["hash_devices"][0]

    endless = client("--algo", "md5", "--range", "100G:900G", "--difficulty", "99", *at)
    wait_until(lambda: (device := read_device())["state"] == "hashing" and device["kernel"] == "md5")
    assert f"{pocl.name} hashing, md5 at " in zlb("top", *at, "--once").out
    watch = f"{sys.executable} -m zlb.cli.main top --once --json --peer {lender.endpoint} # {{}}"
    assert '"reserved"' in zlb("run", *at, "--gpus", "1", watch, ":::", "x").out
    wait_until(lambda: read_device()["state"] == "hashing")

    (driver,) = find_drivers(lender.popen.pid)
    driver.kill()
    lender.wait_for("ended by signal 9.* will be tried again")
    lender.wait_for("works again")
    wait_until(lambda: read_device()["state"] == "hashing")
    endless.end(signal.SIGINT)
    assert sorted(zlb("submit", *SEARCH, *at).integers) == list_hits()


def test_a_local_worker_sees_the_gpus_that_other_runs_have_locked(gpu, monkeypatch, tmp_path):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0,1")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    target = GridTarget(tmp_path, 1, hash_on=choice.choose_devices(["gpu"]))
    worker = make_local_worker("w", 1, WorkerConfig(), target)
    other_run = DeviceLocks(find_gpus())
    assert other_run.claim(["1"])
    assert worker.describe_devices()[0].state == "reserved"
    other_run.keep_only([])
    assert worker.describe_devices()[0].state == "idle"


@pytest.mark.parametrize(("locked", "state"), [("0", "idle"), ("1", "reserved")])
def test_a_device_yields_only_the_gpu_with_its_uuid(monkeypatch, tmp_path, locked, state):
    machine = gpus.Gpus(("0", "1"), identities={"0": "GPU-aa", "1": "GPU-bb"})
    monkeypatch.setattr(gpus, "find_gpus", lambda: machine)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    target = GridTarget(tmp_path, 1, hash_on=choice.HashChoice((replace(GPU, uuid="bb"),), False))
    worker = make_local_worker("w", 1, WorkerConfig(), target)
    other_run = DeviceLocks(machine)
    assert other_run.claim([locked])
    assert worker.describe_devices()[0].state == state
    other_run.keep_only([])


@pytest.mark.parametrize("is_missing", [False, True])
def test_the_extra_is_installed_when_a_device_is_first_wanted(call, gpu, monkeypatch, is_missing):
    installed = []
    monkeypatch.setattr(choice, "lacks_extra", lambda: is_missing)
    monkeypatch.setattr(extras, "install_in_clone", installed.append)
    call("kernels")
    call("submit", "-d", "9", "--dry-run", "--local", "1")
    assert installed == []
    call("submit", "-d", "9", "--dry-run", "--hash-on", "gpu")
    assert installed == ["gpu"] * is_missing
