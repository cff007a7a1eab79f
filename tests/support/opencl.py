"""OpenCL devices for tests. No driver is ever loaded into pytest's own process, which other tests fork."""

import os
from functools import cache

import psutil
import pytest

from zlb.core.errors import ZlbError

POCL = "Portable Computing Language"
MISCOMPUTE = """
import sys
if "zlb.drivers.devices.child" in sys.orig_argv:
    from zlb.kernels.hashes.gpu import emitter
    emitter.EXPRESSIONS["rotr"] = "{0} >> {1}"
"""


@cache
def find_pocl():
    """Return its device, or why there is none."""
    from zlb.drivers.devices.choice import list_devices

    try:
        return next((device for device in list_devices() if POCL in device.driver), "PoCL is not installed")
    except ZlbError as error:
        return str(error)


@pytest.fixture
def pocl(kernel_dir, environment, monkeypatch):
    """PoCL's device. Its loops are compiled once for all tests of a run."""
    device = find_pocl()
    if isinstance(device, str):
        pytest.skip(f"needs OpenCL: {device}")
    for variables in (os.environ, environment):
        monkeypatch.setitem(variables, "POCL_CACHE_DIR", str(kernel_dir / "pocl"))
        monkeypatch.setitem(
            variables, "POCL_WORK_GROUP_SPECIALIZATION", "0"
        )  # or each launch size is compiled
    return device


@pytest.fixture
def miscomputing_pocl(pocl, environment, monkeypatch, tmp_path):
    """The same device, with a compiler that shifts instead of rotating."""
    (tmp_path / "sitecustomize.py").write_text(MISCOMPUTE)
    for variables in (os.environ, environment):
        monkeypatch.setitem(variables, "PYTHONPATH", str(tmp_path))
    return pocl


def find_drivers(pid):
    """Return the processes that drive the devices of a process."""
    drivers = []
    for child in psutil.Process(pid).children(recursive=True):
        try:
            if "zlb.drivers.devices.child" in child.cmdline():
                drivers.append(child)
        except psutil.Error:
            continue
    return drivers
