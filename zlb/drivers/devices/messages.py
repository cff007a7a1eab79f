"""The messages between a `DeviceProcess` and its child."""

import sys

from msgspec import Struct

from zlb.core.work import Measure, Measured, Searched, SearchRange
from zlb.kernels.devices.description import DeviceInfo
from zlb.kernels.functions.gpu.orders import RangeAnswer, RangeOrder

CHILD_MODULE = "zlb.drivers.devices.child"
CHILD_COMMAND = [sys.executable, "-P", "-m", CHILD_MODULE]
"""Without arguments it answers with `DeviceListing` or `Fault`. With a device and a nice value it follows orders."""


class SearchOrder(Struct, tag=True):
    run: int
    search: SearchRange


class MeasureOrder(Struct, tag=True):
    run: int
    measure: Measure


class KernelOrder(Struct, tag=True):
    run: int
    order: RangeOrder


class StopOrder(Struct, tag=True):
    run: int


class DeviceListing(Struct, tag=True):
    devices: tuple[DeviceInfo, ...]


class DriverSkipped(Struct, tag=True):
    """Precedes the listing, once for each driver that answers with an error."""

    why: str


class Alive(Struct, tag=True):
    """The child has made progress, or it begins to compile."""

    is_compiling: bool = False


class SearchEnded(Struct, tag=True):
    run: int
    outcome: Searched


class MeasureEnded(Struct, tag=True):
    run: int
    outcome: Measured


class KernelAnswered(Struct, tag=True):
    run: int
    outcome: RangeAnswer


class OrderRefused(Struct, tag=True):
    """The puzzle or the range of a run is wrong. That is not the device's fault."""

    run: int
    why: str


class Fault(Struct, tag=True):
    """The last message of a child that cannot go on."""

    why: str
    has_miscomputed: bool = False


Order = SearchOrder | MeasureOrder | KernelOrder | StopOrder
Reply = (
    DriverSkipped | DeviceListing | Alive | SearchEnded | MeasureEnded | KernelAnswered | OrderRefused | Fault
)
