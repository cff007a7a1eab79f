"""Searches through the CUDA runtime, on a real GPU if there is one. Faults need the stand-in for the driver."""

import hashlib
import logging
import subprocess
import sys

import pytest

import zlb as api
from tests.support.processes import run_zlb
from zlb.core.errors import ZlbError
from zlb.drivers.devices import choice, process

pytestmark = pytest.mark.slow
NUMBERS = range(10**9, 10**9 + 300_000)
SEARCH = "--algo", "md5", "--range", f"{NUMBERS.start}:{NUMBERS.stop}", "--difficulty", "12", "--all"
HITS = [n for n in NUMBERS if hashlib.md5(b"%d" % n).hexdigest().endswith("000")]


@pytest.fixture
def zlb(environment):
    return lambda *arguments: run_zlb(arguments, environment)


def search_in_python(hash_on):
    with api.Grid() as grid:
        return sorted(
            hit.n for hit in grid.search("md5", NUMBERS, difficulty=12, until="all", hash_on=hash_on)
        )


def test_the_search_of_the_readme_runs_on_the_gpu(stand_in, zlb):
    answer = zlb("submit", "--range", "0:2**32", "--difficulty", "20", "--hash-on", "gpu")
    assert answer.integers == [828028] and "failed" not in answer.err
    assert len(stand_in.list_launches()) > 4, "more than the proof of a loop"


def test_python_searches_on_the_gpu(cuda, caplog):
    assert search_in_python(cuda) == HITS
    assert not [record for record in caplog.records if record.levelno >= logging.WARNING]


def test_one_digest_is_found_with_a_mask(cuda, zlb):
    digest = hashlib.md5(b"Zlb-42").hexdigest()
    answer = zlb("submit", "--algo", "md5", "--mask", "?u?l?l-?d?d", "--digest", digest, "--hash-on", cuda)
    assert "Zlb-42" in answer.out and "failed" not in answer.err


def test_a_peer_passes_its_checks_and_earns_a_certificate(cuda, peer, zlb, tmp_path):
    lender = peer("--hash-on", cuda)
    lender.wait_for(f"/s on {cuda}")
    certificate = str(tmp_path / "certificate")
    answer = zlb(
        "submit", *SEARCH, "--peer", lender.endpoint, "--verify", "spot", "--certificate", certificate
    )
    assert sorted(answer.integers) == HITS
    assert zlb("verify", certificate).code == 0
    (line,) = [
        line
        for line in zlb("top", "--peer", lender.endpoint, "--once", "--json").events
        if line["event"] == "peer"
    ]
    (device,) = line["hash_devices"]
    assert (device["kernel"], device["state"]) == ("md5", "idle")


def test_gpus_are_listed_with_their_uuids_and_chosen_by_name(stand_in):
    stand_in.configure(capabilities=[86, 89])
    assert [(device.name, device.uuid, device.capability) for device in choice.list_devices()] == [
        ("cuda:0", "00f1f2f3-f4f5-f6f7-f8f9-fafbfcfdfeff", 86),
        ("cuda:1", "01f1f2f3-f4f5-f6f7-f8f9-fafbfcfdfeff", 89),
    ]
    assert search_in_python("cuda:1") == HITS
    assert set(stand_in.list_launches()) == {1}


@pytest.mark.parametrize(
    ("settings", "why"),
    [
        ({"fault": "sticky", "good_launches": 6}, "CUDA_ERROR_LAUNCH_FAILED (719). It will be tried again"),
        ({"fault": "hang", "good_launches": 6}, "stopped responding"),
        ({"fault": "crash", "good_launches": 6}, "ended by signal 6"),
        ({"fault": "lost records", "good_launches": 6}, "missed a planted digest. It is no longer used"),
        ({"fault": "false record"}, "It is no longer used"),
        ({"errors": {"cuEventQuery": 702}}, "a launch failed with CUDA_ERROR_LAUNCH_TIMEOUT"),
        ({"errors": {"cuMemAlloc": 2}}, "cuMemAlloc failed with CUDA_ERROR_OUT_OF_MEMORY"),
        ({"errors": {"cuModuleLoadData": 221}}, "CUDA_ERROR_JIT_COMPILER_NOT_FOUND"),
        ({"errors": {"cuDevicePrimaryCtxRetain": 46}}, "CUDA_ERROR_DEVICE_UNAVAILABLE"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_the_cpu_finishes_for_a_failing_gpu(stand_in, monkeypatch, caplog, settings, why):
    if settings.get("fault") == "hang":
        monkeypatch.setattr(process, "HANG_TICKS", 3)
    stand_in.configure(**settings)
    assert search_in_python("gpu") == HITS
    assert "cuda:0 (Stand-in) failed" in caplog.text and why in caplog.text


@pytest.mark.parametrize(
    ("settings", "why"),
    [
        ({"version": 12040}, "needs a driver for CUDA 13, but has one for CUDA 12.4"),
        ({"capabilities": [61]}, "too old for CUDA 13"),
        (
            {"errors": {"cuInit": 803}},
            "skipped the CUDA driver: cuInit failed with CUDA_ERROR_SYSTEM_DRIVER_MISMATCH",
        ),
        ({"capabilities": []}, "CUDA has found no GPU, and no OpenCL driver is installed"),
    ],
)
def test_the_reason_for_an_unusable_gpu_is_given(stand_in, settings, why):
    stand_in.configure(**settings)
    with pytest.raises(ZlbError, match=why):
        choice.choose_devices(["gpu"])


READ_ORDER = """
import os
from zlb.drivers.devices import child
from zlb.kernels.devices import runtimes
def fail(on_skipped):
    raise child.DeviceError(str(os.environ.get("CUDA_DEVICE_ORDER")))
runtimes.list_devices = fail
child.main([])
"""


@pytest.mark.parametrize(
    ("variables", "order"), [({}, "PCI_BUS_ID"), ({"CUDA_VISIBLE_DEVICES": "1"}, "None")]
)
def test_gpus_are_numbered_as_by_nvidia_smi_unless_the_user_has_numbered_them(variables, order):
    assert order in subprocess.check_output([sys.executable, "-c", READ_ORDER], env=variables, text=True)


WITH_OPENCL = """
from zlb.kernels.devices import opencl, runtimes
from zlb.kernels.devices.description import DeviceInfo
twin = DeviceInfo("opencl:0", "Stand-in", True, 1, "NVIDIA CUDA", "00f1f2f3-f4f5-f6f7-f8f9-fafbfcfdfeff", 61)
opencl.list_devices = lambda on_broken: [(twin, None)]
print(*(device.name for device in runtimes.list_devices(print)))
"""


def test_a_gpu_that_cuda_cannot_use_gets_opencl_without_a_word(stand_in):
    stand_in.configure(capabilities=[61])
    assert subprocess.check_output([sys.executable, "-c", WITH_OPENCL], text=True) == "opencl:0\n"
