"""Compiles and launches loops with pyopencl, without ever waiting in the driver.

A blocking call of NVIDIA's driver spins, and so does a read into pageable memory. So each launch reads its records into
pinned memory, and the caller polls `KernelLaunch.is_done`.
"""

from __future__ import annotations

import logging
import time
import warnings
from collections.abc import Callable
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import numpy as np
import numpy.typing as npt
import pyopencl as cl

from zlb.kernels.opencl.description import DeviceError, DeviceInfo
from zlb.kernels.opencl.loop import DeviceLoop, LaunchArguments
from zlb.kernels.opencl.source import RECORDS_MAX, Shape

log = logging.getLogger(__name__)

GROUP_ITEMS = 64
"""Work items in a work group: a multiple of every vendor's SIMD width."""
GPU_ITEMS_PER_UNIT = 1 << 13
CPU_ITEMS_PER_UNIT = 1 << 9
"""Work items that a launch should have for each compute unit: several times as many as it runs at once."""
NVIDIA = 0x10DE
"""Its PCI vendor id."""
PROGRAMS_MAX = 128
RECORD_BYTES = 4 * (1 + RECORDS_MAX)
PROFILED_NS_MIN = 1000
"""No launch is shorter. Drivers without a timer report constants."""


def list_devices(on_broken: Callable[[str], None] = lambda line: None) -> list[tuple[DeviceInfo, Any]]:
    """Return all devices, each with pyopencl's handle. Raise `DeviceError` if there is none.

    A driver that answers with an error is skipped, and `on_broken` gets a line about it.
    """
    try:
        platforms = cl.get_platforms()
    except cl.Error as error:
        if error.code != cl.status_code.PLATFORM_NOT_FOUND_KHR:
            raise
        platforms = []
    if not platforms:
        raise DeviceError("no OpenCL driver is installed; it comes with the driver of your GPU")
    devices: list[tuple[DeviceInfo, Any]] = []
    for platform in platforms:
        try:
            handles = enumerate(platform.get_devices(), len(devices))
            devices += [(_describe(number, handle), handle) for number, handle in handles]
        except cl.Error as error:
            on_broken(f"skipped the OpenCL driver {_name_driver(platform)}: {_clean(str(error))}")
    if not devices:
        names = ", ".join(map(_name_driver, platforms))
        raise DeviceError(f"the installed OpenCL drivers ({names}) have found no device")
    return devices


def _name_driver(platform: Any) -> str:
    try:
        return _clean(platform.name)
    except cl.Error:
        return "without a name"


def _clean(text: str) -> str:
    return " ".join("".join(filter(str.isprintable, text)).split())


def _describe(number: int, handle: Any) -> DeviceInfo:
    driver = _clean(f"{handle.platform.name} {handle.driver_version}")
    is_gpu = bool(handle.type & cl.device_type.GPU)
    is_nvidia = handle.vendor_id == NVIDIA
    return DeviceInfo(
        f"opencl:{number}", _clean(handle.name), is_gpu, is_nvidia, handle.max_compute_units, driver
    )


class _Records(NamedTuple):
    """The argument `found` of one launch, and the pinned memory that it is read into."""

    on_device: Any
    pinned: Any
    on_host: npt.NDArray[np.uint32]


class KernelLaunch:
    """A kernel that was enqueued, followed by the read of its records."""

    def __init__(self, events: list[Any], records: _Records, free: list[_Records]) -> None:
        self._events = events
        self._records = records
        self._free = free

    @property
    def is_done(self) -> bool:
        for event in self._events:
            status = event.command_execution_status
            if status < 0:
                raise DeviceError(f"a launch failed with OpenCL error {status}")
            if status != cl.command_execution_status.COMPLETE:
                return False
        return True

    @property
    def duration_s(self) -> float | None:
        """How long the kernel has run, once it `is_done`. None if the driver cannot tell."""
        profile = self._events[0].profile
        try:
            duration_ns: int = profile.end - profile.start
        except cl.Error as error:
            if error.code != cl.status_code.PROFILING_INFO_NOT_AVAILABLE:
                raise
            return None
        return duration_ns / 1e9 if duration_ns >= PROFILED_NS_MIN else None

    def take_offsets(self) -> list[int] | None:
        """Return what the launch has found, ascending, or None if that did not fit. Call it once, when `is_done`."""
        # This returns at once. Unlike polling, it guarantees that the host sees what was read.
        cl.wait_for_events(self._events)
        found = self._records.on_host
        self._free.append(self._records)
        count = int(found[0])
        return sorted(found[1 : 1 + count].tolist()) if count <= RECORDS_MAX else None


class Device:
    """An open device. Launches run in order. Methods may raise `DeviceError` or any error of pyopencl."""

    def __init__(self, wanted: DeviceInfo, on_compile: Callable[[], None] | None = None) -> None:
        handle = next((handle for info, handle in list_devices() if info == wanted), None)
        if handle is None:
            raise DeviceError("the driver no longer lists it")
        self.info = wanted
        self.items_wanted = wanted.units * (GPU_ITEMS_PER_UNIT if wanted.is_gpu else CPU_ITEMS_PER_UNIT)
        self._on_compile = on_compile
        """Called before the driver compiles, which may take seconds."""
        self._handle = handle
        self._context = cl.Context([handle])
        self._queue = cl.CommandQueue(self._context, properties=cl.command_queue_properties.PROFILING_ENABLE)
        self._kernels: dict[Shape, tuple[Any, int]] = {}
        """Each with the size of its work groups."""
        self._tables: WeakKeyDictionary[DeviceLoop, list[Any]] = WeakKeyDictionary()
        self._free: list[_Records] = []

    def launch(self, loop: DeviceLoop, arguments: LaunchArguments) -> KernelLaunch:
        kernel, group = self._kernels.get(loop.shape) or self._compile(loop)
        tables = self._tables.get(loop) or self._upload(loop)
        records = self._free.pop() if self._free else self._allocate_records()
        queue = self._queue
        sizes = -(-arguments.items // group) * group, arguments.runs
        cl.enqueue_fill_buffer(queue, records.on_device, np.uint32(0), 0, 4)
        searched = kernel(queue, sizes, (group, 1), records.on_device, *tables, *arguments.scalars)
        read = cl.enqueue_copy(queue, records.on_host, records.on_device, is_blocking=False)
        queue.flush()
        return KernelLaunch([searched, read], records, self._free)

    def _compile(self, loop: DeviceLoop) -> tuple[Any, int]:
        if self._on_compile is not None:
            self._on_compile()
        started = time.monotonic()
        with warnings.catch_warnings():
            warnings.simplefilter("ignore", cl.CompilerWarning)  # remarks about unused variables
            kernel = cl.Kernel(cl.Program(self._context, loop.source.text).build(), "search")
        kernel.set_scalar_arg_dtypes([None] * (1 + len(loop.tables)) + loop.scalar_types)
        group_max = kernel.get_work_group_info(cl.kernel_work_group_info.WORK_GROUP_SIZE, self._handle)
        log.debug("compiled a loop for %s in %.1f s", loop.shape.function.name, time.monotonic() - started)
        if len(self._kernels) >= PROGRAMS_MAX:
            del self._kernels[next(iter(self._kernels))]
        self._kernels[loop.shape] = kernel, min(GROUP_ITEMS, group_max)
        return self._kernels[loop.shape]

    def _upload(self, loop: DeviceLoop) -> list[Any]:
        flags = cl.mem_flags.READ_ONLY | cl.mem_flags.COPY_HOST_PTR
        self._tables[loop] = [cl.Buffer(self._context, flags, hostbuf=table) for table in loop.tables]
        return self._tables[loop]

    def _allocate_records(self) -> _Records:
        flags = cl.mem_flags
        on_device = cl.Buffer(self._context, flags.READ_WRITE, RECORD_BYTES)
        pinned = cl.Buffer(self._context, flags.READ_WRITE | flags.ALLOC_HOST_PTR, RECORD_BYTES)
        access = cl.map_flags.READ | cl.map_flags.WRITE
        on_host, _ = cl.enqueue_map_buffer(self._queue, pinned, access, 0, (1 + RECORDS_MAX,), np.uint32)
        return _Records(on_device, pinned, on_host)
