"""What processes that load no driver know of a device."""

from collections.abc import Iterable
from importlib.util import find_spec

from msgspec import Struct

from zlb.kernels.targets.gpus import OPENCL, make_nvidia_target
from zlb.kernels.targets.target import Target

HANG_S = 20
"""A device that makes no progress for so long has failed."""
HUNG = "its driver stopped responding"


class DeviceError(Exception):
    """Raised if a device cannot be used, or not any more. The text is one line for the user."""


class WrongResult(DeviceError):
    """Raised if a device has miscomputed."""


class DeviceInfo(Struct, frozen=True):
    """A device as one driver offers it."""

    name: str
    """`cuda:N`, or `opencl:N`, where N counts the devices of all platforms."""
    model: str
    is_gpu: bool
    units: int
    """Its compute units."""
    driver: str
    """The platform's name and the driver's version."""
    uuid: str = ""
    """The identity of a GPU, whichever driver or tool names it; empty if this driver cannot tell."""
    capability: int = 0
    """NVIDIA's compute capability, such as 86 for 8.6; 0 for other vendors."""

    @property
    def runtime(self) -> str:
        return self.name.partition(":")[0]

    @property
    def target(self) -> Target:
        return make_nvidia_target(self.capability) if self.capability else OPENCL

    def describe(self) -> str:
        kind = "GPU" if self.is_gpu else "not a GPU"
        return f"{self.model} ({kind}, {self.units} compute units, {self.driver})"


def group_by_identity(devices: Iterable[DeviceInfo]) -> list[list[DeviceInfo]]:
    """Return a list for each piece of hardware, with the devices by which different drivers offer it, in order."""
    groups: list[list[DeviceInfo]] = []
    for device in devices:
        for group in groups:
            is_new_driver = all(other.driver != device.driver for other in group)
            if device.uuid and device.uuid == group[0].uuid and is_new_driver:
                group.append(device)
                break
        else:
            groups.append([device])
    return groups


def has_cuda_bindings() -> bool:
    """The extra `gpu` installs them only on the platforms for which NVIDIA has a driver."""
    return find_spec("cuda") is not None and find_spec("cuda.bindings") is not None


def clean(text: str) -> str:
    """Return what a driver says as one printable line."""
    return "".join(filter(str.isprintable, " ".join(text.split())))
