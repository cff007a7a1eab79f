"""CUDA devices for tests: a real GPU if the machine has one, and a stand-in for the driver that runs PTX on the CPU.

    shim.c        becomes the libcuda.so.1 that cuda-bindings loads
    driver.py     the driver's functions, and its faults
    ptx_to_c.py   the meaning of each instruction

With the stand-in, everything up to the driver is real: NVRTC, cuda-bindings and zlb. Only the assembler's machine code
is not run. Like every driver, it is never loaded into pytest's own process.
"""

import json
import os
import shutil
import subprocess
from functools import cache
from pathlib import Path

import pytest

from zlb.core.errors import ZlbError

HERE = Path(__file__).parent


class StandIn:
    """A driver in `folder`, which processes with `variables` load. They read its settings when they start."""

    def __init__(self, folder, cache_folder):
        self._folder = folder
        folder.mkdir(exist_ok=True)
        cache_folder.mkdir(exist_ok=True)
        driver = "-DDRIVER=" + json.dumps(ascii(str(HERE / "driver.py")))
        subprocess.run(
            ["gcc", "-shared", "-fPIC", driver, HERE / "shim.c", "-o", folder / "libcuda.so.1"], check=True
        )
        self.variables = {"LD_LIBRARY_PATH": str(folder), "STAND_IN_CUDA": str(folder)}
        self._cache = cache_folder
        self.configure()

    def configure(
        self, capabilities=(86,), version=13000, fault="", good_launches=0, errors=None, kernel_per_s=0
    ):
        """After `good_launches`, each has the `fault` (see `run_kernel`). `errors` has codes by function.

        With `kernel_per_s`, a user's kernel seems to run at that rate: a long launch runs only its sampled thread, and
        sleeps for the others. That is right only for a kernel without hits.
        """
        settings = {
            "capabilities": capabilities,
            "version": version,
            "fault": fault,
            "good_launches": good_launches,
            "kernel_per_s": kernel_per_s,
            "errors": errors or {},
            "cache": str(self._cache),
        }
        (self._folder / "settings.json").write_text(json.dumps(settings))

    def list_launches(self):
        """Return the number of the GPU of each launch so far."""
        log = self._folder / "launches"
        return list(map(int, log.read_text().split())) if log.exists() else []


def find_lack():
    """Return what the stand-in lacks here; "" if nothing."""
    from zlb.drivers.devices.choice import lacks_extra

    if lacks_extra():
        return "the extra gpu"
    return "" if shutil.which("gcc") else "gcc"


@cache
def find_real_gpu():
    from zlb.drivers.devices.choice import list_devices

    try:
        devices = list_devices()
    except ZlbError:
        return None
    return next((device for device in devices if device.runtime == "cuda"), None)


@pytest.fixture
def stand_in(kernel_dir, environment, monkeypatch, tmp_path_factory):
    """The stand-in driver, for this process's children. OpenCL has no device meanwhile."""
    if lack := find_lack():
        pytest.skip(f"needs {lack}")
    folder = tmp_path_factory.mktemp("cuda")
    driver = StandIn(folder, kernel_dir / "stand-in")
    for variables in (os.environ, environment):
        for name, value in (
            driver.variables | {"OCL_ICD_VENDORS": str(folder), "OCL_ICD_FILENAMES": ""}
        ).items():
            monkeypatch.setitem(variables, name, value)
    return driver


@pytest.fixture
def cuda(request):
    """The name of a CUDA device that works: a real GPU, or else the stand-in."""
    if gpu := find_real_gpu():
        return gpu.name
    request.getfixturevalue("stand_in")
    return "cuda:0"
