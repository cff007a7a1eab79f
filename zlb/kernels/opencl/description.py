"""What processes that do not load OpenCL know of a device."""

from msgspec import Struct


class DeviceError(Exception):
    """Raised if a device cannot be used, or not any more. The text is one line for the user."""


class WrongResult(DeviceError):
    """Raised if a device has miscomputed."""


class DeviceInfo(Struct, frozen=True):
    """An OpenCL device."""

    name: str
    """`opencl:N`, where N counts the devices of all platforms."""
    model: str
    is_gpu: bool
    is_nvidia: bool
    units: int
    """Its compute units."""
    driver: str
    """The platform's name and the driver's version."""

    def describe(self) -> str:
        kind = "GPU" if self.is_gpu else "not a GPU"
        return f"{self.model} ({kind}, {self.units} compute units, {self.driver})"
