"""Compiles and launches loops with pyopencl, without ever waiting in the driver.

A blocking call of NVIDIA's driver spins, and so does a read into pageable memory. So each launch reads its records into
pinned memory, and the caller polls `OpenclLaunch.is_done`.
"""

import ctypes
import glob
import inspect
import os
import sys
import threading
import uuid
import warnings
from collections.abc import Callable
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

import numpy as np
import numpy.typing as npt
import pyopencl as cl

from zlb.kernels.devices.description import DeviceError, DeviceInfo, clean
from zlb.kernels.devices.interface import (
    GROUP_ITEMS,
    KERNEL_NAME,
    RECORD_BYTES,
    RECORDS_MAX,
    LaunchArguments,
    Loop,
    Program,
    count_items_wanted,
    read_offsets,
)

DEVICE_UUID = 0x106A
"""`CL_DEVICE_UUID_KHR`."""
UUID_BYTES = 16
PROFILED_NS_MIN = 1000
"""No launch is shorter. Drivers without a timer report constants."""


def list_devices(on_broken: Callable[[str], None] = lambda line: None) -> list[tuple[DeviceInfo, Any]]:
    """Return all devices, each with pyopencl's handle.

    A driver that answers with an error is skipped, and `on_broken` gets a line about it.
    """
    devices: list[tuple[DeviceInfo, Any]] = []
    for platform in _list_platforms():
        try:
            handles = enumerate(platform.get_devices(), len(devices))
            devices += [(_describe(number, handle), handle) for number, handle in handles]
        except cl.Error as error:
            on_broken(f"skipped the OpenCL driver {_name_driver(platform)}: {clean(str(error))}")
    return devices


def explain_absence() -> str:
    """Say why there is no device, if no driver is broken."""
    if names := ", ".join(map(_name_driver, _list_platforms())):
        return f"the installed OpenCL drivers ({names}) have found no device"
    return "CUDA has found no GPU, and no OpenCL driver is installed; both come with the driver of a GPU"


def _list_platforms() -> list[Any]:
    _add_nvidia_driver()
    try:
        return cl.get_platforms()
    except cl.Error as error:
        if error.code != cl.status_code.PLATFORM_NOT_FOUND_KHR:
            raise
        return []


def _add_nvidia_driver() -> None:
    """Container runtimes mount NVIDIA's library, but often not the file that names it to the loader."""
    if sys.platform != "linux" or any(name.startswith("OCL_ICD_") for name in os.environ):
        return
    if not glob.glob("/etc/OpenCL/vendors/*nvidia*.icd"):
        os.environ["OCL_ICD_FILENAMES"] = "libnvidia-opencl.so.1"


def _name_driver(platform: Any) -> str:
    try:
        return clean(platform.name)
    except cl.Error:
        return "without a name"


def _describe(number: int, handle: Any) -> DeviceInfo:
    extensions = handle.extensions.split()
    capability = 0
    if "cl_nv_device_attribute_query" in extensions:
        capability = 10 * handle.compute_capability_major_nv + handle.compute_capability_minor_nv
    identity = ""
    if "cl_khr_device_uuid" in extensions:
        identity = str(uuid.UUID(bytes=read_property(handle, DEVICE_UUID, UUID_BYTES)))
    return DeviceInfo(
        name=f"opencl:{number}",
        model=clean(handle.name),
        is_gpu=bool(handle.type & cl.device_type.GPU),
        units=handle.max_compute_units,
        driver=clean(f"{handle.platform.name} {handle.driver_version}"),
        uuid=identity,
        capability=capability,
    )


def read_property(handle: Any, name: int, size: int) -> bytes:
    """Return a property of a device that pyopencl does not know, through the loader that pyopencl is linked to."""
    loader = ctypes.CDLL("OpenCL.dll" if sys.platform == "win32" else inspect.getfile(cl.Device))
    value = ctypes.create_string_buffer(size)
    status = loader.clGetDeviceInfo(ctypes.c_void_p(handle.int_ptr), name, ctypes.c_size_t(size), value, None)
    if status != cl.status_code.SUCCESS:
        raise cl.LogicError(f"clGetDeviceInfo failed with {status}")
    return value.raw


class _Records(NamedTuple):
    """The argument `found` of one launch, and the pinned memory that it is read into."""

    on_device: Any
    pinned: Any
    on_host: npt.NDArray[np.uint64]


class OpenclLaunch:
    """Implements `Launch`."""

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
        profile = self._events[0].profile
        try:
            duration_ns: int = profile.end - profile.start
        except cl.Error as error:
            if error.code != cl.status_code.PROFILING_INFO_NOT_AVAILABLE:
                raise
            return None
        return duration_ns / 1e9 if duration_ns >= PROFILED_NS_MIN else None

    def take_offsets(self) -> list[int] | None:
        # This returns at once. Unlike polling, it guarantees that the host sees what was read.
        cl.wait_for_events(self._events)
        self._free.append(self._records)
        return read_offsets(self._records.on_host)


class _Kernel(NamedTuple):
    """A compiled program."""

    function: Any
    group_items: int


class OpenclDevice:
    """Implements `Device`. Methods may also raise any error of pyopencl."""

    def __init__(self, wanted: DeviceInfo) -> None:
        handle = next((handle for info, handle in list_devices() if info == wanted), None)
        if handle is None:
            raise DeviceError("the driver no longer lists it")
        warnings.simplefilter("ignore", cl.CompilerWarning)  # remarks about unused variables
        self.items_wanted = count_items_wanted(wanted)
        self._handle = handle
        self._context = cl.Context([handle])
        self._queue = cl.CommandQueue(self._context, properties=cl.command_queue_properties.PROFILING_ENABLE)
        self._tables: WeakKeyDictionary[Loop, list[Any]] = WeakKeyDictionary()
        self._free: list[_Records] = []
        self._wrapping = threading.Lock()
        """pyopencl generates Python code for each kernel, and keeps that in a cache that is not thread-safe."""

    def compile(self, program: Program) -> _Kernel:
        built = cl.Program(self._context, program.text).build()
        with self._wrapping:
            kernel = cl.Kernel(built, KERNEL_NAME)
            kernel.set_scalar_arg_dtypes([*[None] * (1 + program.table_count), *program.scalar_types])
        group_max = kernel.get_work_group_info(cl.kernel_work_group_info.WORK_GROUP_SIZE, self._handle)
        return _Kernel(kernel, min(GROUP_ITEMS, group_max))

    def launch(self, code: _Kernel, loop: Loop, arguments: LaunchArguments) -> OpenclLaunch:
        kernel, group = code
        tables = self._tables.get(loop) or self._upload(loop)
        records = self._free.pop() if self._free else self._allocate_records()
        queue = self._queue
        sizes = -(-arguments.items // group) * group, arguments.runs
        cl.enqueue_fill_buffer(queue, records.on_device, np.uint64(0), 0, 8)
        searched = kernel(queue, sizes, (group, 1), records.on_device, *tables, *arguments.scalars)
        read = cl.enqueue_copy(queue, records.on_host, records.on_device, is_blocking=False)
        queue.flush()
        return OpenclLaunch([searched, read], records, self._free)

    def _upload(self, loop: Loop) -> list[Any]:
        flags = cl.mem_flags.READ_ONLY | cl.mem_flags.COPY_HOST_PTR
        self._tables[loop] = [cl.Buffer(self._context, flags, hostbuf=table) for table in loop.tables]
        return self._tables[loop]

    def _allocate_records(self) -> _Records:
        flags = cl.mem_flags
        on_device = cl.Buffer(self._context, flags.READ_WRITE, RECORD_BYTES)
        pinned = cl.Buffer(self._context, flags.READ_WRITE | flags.ALLOC_HOST_PTR, RECORD_BYTES)
        access = cl.map_flags.READ | cl.map_flags.WRITE
        on_host, _ = cl.enqueue_map_buffer(self._queue, pinned, access, 0, (1 + RECORDS_MAX,), np.uint64)
        return _Records(on_device, pinned, on_host)
