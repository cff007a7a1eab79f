"""Lists the devices of both runtimes, and opens one. A runtime is imported only when it is needed."""

from collections.abc import Callable
from typing import Any

from zlb.kernels.devices.description import DeviceError, DeviceInfo, has_cuda_bindings
from zlb.kernels.devices.interface import Device


def list_devices(on_skipped: Callable[[str], None]) -> list[DeviceInfo]:
    """Return the usable devices, those of CUDA first. Raise `DeviceError` with the causes if there is none.

    `on_skipped` gets a line about each broken driver, and about each GPU that neither runtime can use.
    """
    from zlb.kernels.devices import opencl

    causes: list[str] = []
    with_cuda, obstacles = _list_cuda(causes.append)
    with_opencl = [info for info, _ in opencl.list_devices(causes.append)]
    for device, obstacle in obstacles.items():
        if all(other.uuid != device.uuid for other in with_opencl):
            causes.append(f"cannot use {device.model}: {obstacle}, and no OpenCL driver offers it")
    if not (with_cuda or with_opencl):
        raise DeviceError("; ".join(causes) or opencl.explain_absence())
    for cause in causes:
        on_skipped(cause)
    return with_cuda + with_opencl


def open_device(info: DeviceInfo) -> Device[Any]:
    if info.runtime == "cuda":
        from zlb.kernels.devices.cuda import CudaDevice

        return CudaDevice(info)
    from zlb.kernels.devices.opencl import OpenclDevice

    return OpenclDevice(info)


def _list_cuda(on_broken: Callable[[str], None]) -> tuple[list[DeviceInfo], dict[DeviceInfo, str]]:
    """Return the GPUs that CUDA can use, and why it cannot use the others."""
    if not has_cuda_bindings():
        return [], {}
    from zlb.kernels.devices import cuda

    try:
        obstacles = {device: cuda.find_obstacle(device) for device in cuda.list_devices()}
    except DeviceError as error:
        on_broken(f"skipped the CUDA driver: {error}")
        return [], {}
    usable = [device for device, obstacle in obstacles.items() if not obstacle]
    return usable, {device: obstacle for device, obstacle in obstacles.items() if obstacle}
