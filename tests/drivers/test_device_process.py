"""A device's process answers each run once, whatever happens to its driver."""

import hashlib
import os
import signal
import subprocess
import sys
from contextlib import closing
from queue import SimpleQueue

import psutil
import pytest
from msgspec.structs import replace

from tests.support.opencl import find_drivers
from tests.support.waiting import ENOUGH_S, wait_until
from zlb.core.errors import ZlbError
from zlb.core.limits import MS
from zlb.core.work import (
    DeviceLost,
    DeviceReleased,
    Measure,
    ReleaseDevice,
    Searched,
    SearchRange,
    WorkFailed,
)
from zlb.drivers.devices import choice, lengths, messages, process
from zlb.drivers.kernel_threads import Workers
from zlb.drivers.lending import LendingPolicy
from zlb.kernels.devices.description import DeviceInfo
from zlb.wire import values

START = 10**9
SHORT = SearchRange("md5", values.pack({"difficulty": 8}), START, START + 5000, 4096)
ENDLESS = SearchRange("md5", values.pack({"difficulty": 100}), START, 9 * START, 1)
GPU = DeviceInfo("opencl:1", "Fast 9000", True, 80, "Vendor 1")
CPU = DeviceInfo("opencl:0", "Slow", False, 2, "PoCL")
WITH_CUDA = DeviceInfo("cuda:0", "Fast 9000", True, 80, "CUDA 13.0", "aa")
TWIN = replace(GPU, uuid="aa")


class Driven(process.DeviceProcess):
    def __init__(self, device):
        self.outcomes = SimpleQueue()
        self.warnings = []
        super().__init__(device, lambda *done: self.outcomes.put(done), self.warnings.append, nice=0)

    def take(self):
        return self.outcomes.get(timeout=ENOUGH_S)

    def ask(self, work):
        self.run(0, work)
        return self.take()[1]


@pytest.fixture
def driven(pocl):
    with closing(Driven(pocl)) as device:
        yield device


@pytest.mark.slow
def test_runs_are_searched_measured_stopped_or_refused(driven):
    digests = {n: hashlib.md5(b"%d" % n).digest() for n in range(SHORT.start, SHORT.stop)}
    assert dict(driven.ask(SHORT).hits) == {n: digest for n, digest in digests.items() if not digest[-1]}
    assert driven.ask(Measure("md5", ENDLESS.params, 1, 10 * MS)).per_s > 1000
    assert driven.ask(SHORT._replace(params=values.pack({}))) == WorkFailed(
        "give exactly one of difficulty, target, at_least, digest and digests"
    )
    driven.run(1, ENDLESS)
    driven.run(2, ENDLESS)
    driven.stop(2)
    assert driven.take()[0] == 2
    driven.stop(1)
    run, outcome = driven.take()
    assert run == 1 and outcome.stopped_at < ENDLESS.stop
    pid = driven.pid
    driven.close()
    assert not psutil.pid_exists(pid) and driven.warnings == []


@pytest.mark.slow
@pytest.mark.parametrize(
    ("number", "why"), [(signal.SIGKILL, "ended by signal 9"), (signal.SIGSTOP, "stopped responding")]
)
def test_a_driver_that_dies_or_hangs_loses_its_runs_and_all_later_ones(driven, monkeypatch, number, why):
    assert isinstance(driven.ask(SHORT), Searched)
    pid = driven.pid
    os.kill(pid, number)
    monkeypatch.setattr(process, "TICK_S", 0.01)
    for run in range(1, 4):  # more than a pipe holds
        driven.run(run, ENDLESS._replace(params=values.pack({"difficulty": 9, "prefix": bytes(60_000)})))
    outcomes = dict(driven.take() for _ in range(3))
    assert set(outcomes) == {1, 2, 3}
    assert all(isinstance(outcome, DeviceLost) and why in outcome.detail for outcome in outcomes.values())
    assert driven.ask(SHORT) == outcomes[1]
    wait_until(lambda: not psutil.pid_exists(pid))
    assert len(driven.warnings) == 1 and why in driven.warnings[0].detail


@pytest.mark.slow
def test_a_driver_may_be_silent_without_runs_and_a_long_run_is_no_hang(driven, monkeypatch):
    assert isinstance(driven.ask(SHORT), Searched)
    ticks = []
    wait = driven._ended.wait
    monkeypatch.setattr(driven._ended, "wait", lambda seconds: ticks.append(0) or wait(0.001))
    wait_until(lambda: len(ticks) > 2 * process.HANG_TICKS)
    monkeypatch.undo()
    replies = []
    on_reply = driven._on_reply
    monkeypatch.setattr(driven, "_on_reply", lambda reply: replies.append(reply) or on_reply(reply))
    driven.run(1, ENDLESS)
    wait_until(lambda: replies.count(messages.Alive()) >= 2)
    assert driven.warnings == []


@pytest.mark.slow
def test_a_driver_may_be_silent_for_longer_while_it_compiles(monkeypatch, caplog):
    caplog.set_level("INFO")
    compiles = (
        'import time; print(\'{"type":"Alive","is_compiling":true}\', flush=True); time.sleep(0.5); exit(3)'
    )
    monkeypatch.setattr(messages, "CHILD_COMMAND", [sys.executable, "-c", compiles])
    monkeypatch.setattr(process, "TICK_S", 0.005)
    monkeypatch.setattr(process, "COMPILE_TICKS", 10**6)
    with closing(Driven(GPU)) as driven:
        assert driven.ask(SHORT) == DeviceLost("the driver's process exited with code 3")
    assert caplog.text.count("compiling for opencl:1") == 1


@pytest.mark.slow
def test_a_device_that_miscomputes_is_lost_before_its_first_result(miscomputing_pocl):
    with closing(Driven(miscomputing_pocl)) as driven:
        assert driven.ask(SHORT) == DeviceLost("its md5 loop missed a planted digest", has_miscomputed=True)


@pytest.mark.slow
def test_another_device_of_the_same_name_is_not_used(pocl):
    with closing(Driven(replace(pocl, model="unplugged"))) as driven:
        assert driven.ask(SHORT) == DeviceLost("the driver no longer lists it")


@pytest.mark.slow
def test_a_peer_that_is_told_to_cheat_does_so_on_its_device_too(pocl, monkeypatch):
    monkeypatch.setenv("ZLB_CHEAT", "skip=0.5")
    with closing(Workers(1, LendingPolicy(nice=0), devices=[pocl])) as workers:
        workers.run(1, SHORT._replace(device=pocl.name))
        taken = []
        wait_until(lambda: taken.append(workers.take()) or taken[-1])
    _, outcome = taken[-1]
    assert outcome.stopped_at == SHORT.stop
    assert SHORT.start < outcome.hits[-1].n < SHORT.start + 2500


@pytest.mark.parametrize(
    ("words", "devices", "uses_cpu"),
    [
        (["gpu"], (GPU,), False),
        (["all"], (GPU,), True),
        (["opencl:0"], (CPU,), False),
        (["gpu", "opencl:1", "opencl:0", "cpu"], (CPU, GPU), True),
    ],
)
def test_words_choose_devices(monkeypatch, words, devices, uses_cpu):
    monkeypatch.setattr(choice, "list_devices", lambda: (CPU, GPU))
    assert choice.choose_devices(words) == (devices, uses_cpu)


@pytest.mark.parametrize(
    ("words", "chosen"),
    [
        (["gpu"], WITH_CUDA),
        (["opencl:1"], TWIN),
        (["gpu", "opencl:1"], TWIN),
        (["opencl:1", "cuda:0"], WITH_CUDA),
    ],
)
def test_a_gpu_with_two_drivers_is_used_once(monkeypatch, words, chosen):
    monkeypatch.setattr(choice, "list_devices", lambda: (WITH_CUDA, CPU, TWIN))
    assert choice.choose_devices(words).devices == (chosen,)


@pytest.mark.parametrize(
    "other", [replace(TWIN, name="opencl:2"), replace(WITH_CUDA, uuid="bb"), replace(WITH_CUDA, uuid="")]
)
def test_gpus_are_different_unless_two_drivers_give_the_same_uuid(monkeypatch, other):
    first = TWIN if other.uuid else GPU
    monkeypatch.setattr(choice, "list_devices", lambda: (first, other))
    assert choice.choose_devices(["gpu"]).devices == (first, other)


READ_NAME = """
from zlb.kernels.devices import opencl
_, handle = opencl.list_devices()[0]
print(opencl.read_property(handle, 0x102B, 1000).rstrip(bytes(1)).decode() == handle.name)
"""


@pytest.mark.slow
def test_a_property_is_read_without_pyopencl(pocl):
    assert subprocess.check_output([sys.executable, "-c", READ_NAME], text=True) == "True\n"


READ_LOADER_SETTING = """
import glob, os, sys
from zlb.kernels.devices import opencl
glob.glob = lambda pattern: sys.argv[1:]
assert opencl.list_devices(), "the other drivers are still found"
print(os.environ.get("OCL_ICD_FILENAMES"))
"""


@pytest.mark.slow
@pytest.mark.parametrize(("files", "named"), [([], "libnvidia-opencl.so.1"), (["nvidia.icd"], "None")])
def test_the_loader_is_told_of_nvidias_library_unless_a_file_names_it(pocl, files, named):
    assert (
        subprocess.check_output([sys.executable, "-c", READ_LOADER_SETTING, *files], text=True)
        == f"{named}\n"
    )


@pytest.mark.parametrize(("word", "why"), [("all", "no usable GPU"), ("opencl:1", "no device opencl:1")])
def test_a_missing_device_is_named_with_those_that_exist(monkeypatch, word, why):
    monkeypatch.setattr(choice, "list_devices", lambda: (CPU,))
    with pytest.raises(ZlbError, match=f"{why}; opencl:0 is Slow"):
        choice.choose_devices([word])


def test_a_missing_extra_is_named(monkeypatch):
    monkeypatch.setattr(choice, "find_spec", lambda name: None)
    with pytest.raises(ZlbError, match=r"extra 'gpu': pyopencl is not installed; run: .*pyopencl"):
        choice.list_devices()


@pytest.mark.slow
def test_a_missing_driver_is_named(pocl, monkeypatch, tmp_path):
    monkeypatch.setenv("OCL_ICD_VENDORS", str(tmp_path))
    with pytest.raises(ZlbError, match="no OpenCL driver is installed"):
        choice.list_devices()


def test_a_crash_while_listing_is_reported(monkeypatch):
    monkeypatch.setattr(choice, "find_spec", lambda name: True)
    monkeypatch.setattr(choice, "CHILD_COMMAND", [sys.executable, "-c", "exit('bad \\x1b[0m driver')"])
    with pytest.raises(ZlbError, match=r"exited with code 1: bad \[0m driver"):
        choice.list_devices()


def ask(workers, work):
    workers.run(1, work)
    taken = []
    wait_until(lambda: taken.append(workers.take()) or taken[-1])
    return taken[-1][1]


@pytest.mark.slow
def test_a_process_lasts_from_the_first_run_until_the_release(pocl, caplog):
    with closing(Workers(1, LendingPolicy(nice=0), devices=[pocl])) as workers:
        for _ in range(2):
            assert not find_drivers(os.getpid())
            assert ask(workers, SHORT._replace(device=pocl.name)).stopped_at == SHORT.stop
            (pid,) = (driver.pid for driver in find_drivers(os.getpid()))
            assert os.readlink(f"/proc/{pid}/fd/0") == os.devnull, "on Windows, NumPy would hang on a pipe"
            assert isinstance(ask(workers, ReleaseDevice(pocl.name)), DeviceReleased)
            wait_until(lambda pid=pid: not psutil.pid_exists(pid))
    assert "failed" not in caplog.text


def test_a_process_that_cannot_start_is_a_passing_failure(monkeypatch, tmp_path, caplog):
    monkeypatch.setattr(messages, "CHILD_COMMAND", [str(tmp_path / "absent")])
    with closing(Workers(1, devices=[GPU])) as workers:
        assert not ask(workers, SHORT._replace(device=GPU.name)).has_miscomputed
    assert "did not start" in caplog.text


BROKEN_DRIVER = """
import pyopencl as cl
from zlb.drivers.devices.child import main
class Broken:
    name = "Leftover"
    def get_devices(self):
        raise cl.RuntimeError("out of order")
platforms = [Broken(), *cl.get_platforms()]
cl.get_platforms = lambda: platforms
main([])
"""


@pytest.mark.slow
def test_a_broken_driver_is_skipped_and_named(pocl, monkeypatch, caplog):
    monkeypatch.setattr(choice, "CHILD_COMMAND", [sys.executable, "-c", BROKEN_DRIVER])
    assert pocl in choice.list_devices()
    assert "skipped the OpenCL driver Leftover: out of order" in caplog.text


@pytest.mark.parametrize(
    ("encoding", "n", "count"), [("dec", 999, 900), ("dec", 1000, 9000), ("dec:4", 5, None), ("?", 5, None)]
)
def test_candidates_of_the_same_length_are_counted(encoding, n, count):
    params = values.pack({"difficulty": 8, "encoding": encoding})
    assert lengths.count_same_length("md5", params, n) == count
