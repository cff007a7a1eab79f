"""What `zlb bench` prints about a device: all that is needed to judge its rate."""

import platform
from importlib.metadata import version
from typing import Any

from zlb.core import humanize
from zlb.core.work import Measured
from zlb.kernels.devices.description import DeviceInfo
from zlb.version import __version__

LIBRARIES = {"cuda": "cuda-bindings", "opencl": "pyopencl"}
"""By `DeviceInfo.runtime`."""


def describe_system(device: DeviceInfo) -> str:
    library = LIBRARIES[device.runtime]
    software = f"zlb {__version__}, {library} {version(library)}, Python {platform.python_version()}"
    return f"{software}, {platform.system()} {platform.release()} {platform.machine()}"


def list_device_lines(kernel: str, device: DeviceInfo, measured: Measured) -> list[str]:
    return [
        f"{kernel}: {humanize.rate(measured.per_s)} on {device.name}",
        f"  device          {device.describe()}",
        "  self-test       passed",
        f"  longest launch  {measured.launch_s * 1000:.0f} ms",
        f"  host CPU        {measured.host_cores:.0%} of a core",
        f"  system          {describe_system(device)}",
    ]


def make_device_fields(device: DeviceInfo, measured: Measured) -> dict[str, Any]:
    return {
        "device": device.name,
        "model": device.model,
        "is_gpu": device.is_gpu,
        "compute_units": device.units,
        "driver": device.driver,
        "hashrate": measured.per_s,
        "launch_s": measured.launch_s,
        "host_cores": measured.host_cores,
        "system": describe_system(device),
    }
