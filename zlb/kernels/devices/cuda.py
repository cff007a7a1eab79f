"""Launches loops through NVIDIA's CUDA driver, with cuda-bindings.

The driver spins in a blocking call by default, and a read into pageable memory is such a call. So each launch reads its
records into pinned memory, and the caller polls `CudaLaunch.is_done`. All work goes to the default stream, in order.
"""

import ctypes
import uuid
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
from cuda import bindings
from cuda.bindings import driver

from zlb.kernels.devices.description import DeviceError, DeviceInfo, clean
from zlb.kernels.devices.interface import (
    GROUP_ITEMS,
    KERNEL_NAME,
    RECORD_BYTES,
    LaunchArguments,
    Loop,
    Program,
    count_items_wanted,
    read_offsets,
)
from zlb.kernels.targets import ptx

DEFAULT_STREAM = 0
NAME_BYTES = 256
RESIDENT_MAX = 64
"""Modules, and sets of tables, that stay on the device. Far fewer are in flight, so the oldest can be freed."""


def list_devices() -> list[DeviceInfo]:
    """Return all GPUs, even those that `find_obstacle` rules out. Raise `DeviceError` if the driver fails."""
    try:
        (status,) = driver.cuInit(0)
    except RuntimeError:  # the first call loads the library, and this machine has none
        return []
    if status == driver.CUresult.CUDA_ERROR_NO_DEVICE:
        return []
    _check(status, "cuInit")
    return [_describe(number) for number in range(_call(driver.cuDeviceGetCount))]


def find_obstacle(device: DeviceInfo) -> str:
    """Return why this runtime cannot use a GPU; "" if it can."""
    try:
        compiler_major, _ = ptx.find_version()
    except ptx.CompilerError as error:
        return str(error)
    if device.capability < ptx.list_capabilities()[0]:
        return f"it is too old for CUDA {compiler_major}"
    needed = max(compiler_major, int(bindings.__version__.partition(".")[0]))
    if _find_driver_version()[0] < needed:
        return f"it needs a driver for CUDA {needed}, but has one for {device.driver}"
    return ""


def _find_driver_version() -> tuple[int, int]:
    major, rest = divmod(_call(driver.cuDriverGetVersion), 1000)
    return major, rest // 10


def _describe(number: int) -> DeviceInfo:
    handle = _call(driver.cuDeviceGet, number)

    def read(attribute: str) -> int:
        code = getattr(driver.CUdevice_attribute, f"CU_DEVICE_ATTRIBUTE_{attribute}")
        return _call(driver.cuDeviceGetAttribute, code, handle)

    model = _call(driver.cuDeviceGetName, NAME_BYTES, handle).partition(b"\0")[0]
    major, minor = _find_driver_version()
    return DeviceInfo(
        name=f"cuda:{number}",
        model=clean(model.decode(errors="replace")),
        is_gpu=True,
        units=read("MULTIPROCESSOR_COUNT"),
        driver=f"CUDA {major}.{minor}",
        uuid=str(uuid.UUID(bytes=bytes(_call(driver.cuDeviceGetUuid, handle).bytes))),
        capability=10 * read("COMPUTE_CAPABILITY_MAJOR") + read("COMPUTE_CAPABILITY_MINOR"),
    )


class _Records(NamedTuple):
    """The argument `found` of one launch, the pinned memory that it is read into, and the launch's events."""

    on_device: Any
    on_host: npt.NDArray[np.uint64]
    began: Any
    ended: Any
    was_read: Any


class CudaLaunch:
    """Implements `Launch`."""

    def __init__(self, records: _Records, free: list[_Records]) -> None:
        self._records = records
        self._free = free

    @property
    def is_done(self) -> bool:
        (status,) = driver.cuEventQuery(self._records.was_read)
        if status == driver.CUresult.CUDA_ERROR_NOT_READY:
            return False
        _check(status, "a launch")
        return True

    @property
    def duration_s(self) -> float | None:
        duration_ms: float = _call(driver.cuEventElapsedTime, self._records.began, self._records.ended)
        return duration_ms / 1000

    def take_offsets(self) -> list[int] | None:
        self._free.append(self._records)
        return read_offsets(self._records.on_host)


class CudaDevice:
    """Implements `Device`. Only the thread that has opened it may launch, because the context is that thread's."""

    def __init__(self, wanted: DeviceInfo) -> None:
        devices = list_devices()
        if wanted not in devices:
            raise DeviceError("the driver no longer lists it")
        self.items_wanted = count_items_wanted(wanted)
        self._target = wanted.target
        handle = _call(driver.cuDeviceGet, devices.index(wanted))
        # Uploading a table, or freeing one, waits for the launches before it.
        _call(driver.cuDevicePrimaryCtxSetFlags, handle, driver.CUctx_flags.CU_CTX_SCHED_BLOCKING_SYNC.value)
        _call(driver.cuCtxSetCurrent, _call(driver.cuDevicePrimaryCtxRetain, handle))
        self._modules = _Resident(_load_module, _unload_module)
        self._tables = _Resident(_upload_tables, _free_tables)
        self._free: list[_Records] = []
        self._scratch: Any = 0
        self._scratch_bytes = 0

    def compile(self, program: Program) -> bytes:
        if program.is_ptx:  # the driver compiles it, and has a cache for that
            return program.text.encode() + b"\0"
        try:
            return ptx.load_image(program.name, program.text, self._target)
        except ptx.CompilerError as error:
            raise DeviceError(str(error)) from error

    def launch(self, code: bytes, loop: Loop, arguments: LaunchArguments) -> CudaLaunch:
        _, kernel = self._modules.get(code)
        records = self._free.pop() if self._free else _allocate_records()
        buffers = [records.on_device, *self._tables.get(loop)]
        if loop.program.is_ptx:
            buffers.append(self._find_scratch(loop.program.scratch_bytes))
        values = [np.array(int(address), np.uint64) for address in buffers]
        for scalar, kind in zip(arguments.scalars, loop.program.scalar_types, strict=True):
            values.append(np.array(scalar, kind))
        addresses = np.array([value.ctypes.data for value in values], np.uint64)
        grid = -(-arguments.items // GROUP_ITEMS), arguments.runs, 1
        block = GROUP_ITEMS, 1, 1
        _call(driver.cuMemsetD32Async, records.on_device, 0, 2, DEFAULT_STREAM)
        _call(driver.cuEventRecord, records.began, DEFAULT_STREAM)
        _call(driver.cuLaunchKernel, kernel, *grid, *block, 0, DEFAULT_STREAM, addresses.ctypes.data, 0)
        _call(driver.cuEventRecord, records.ended, DEFAULT_STREAM)
        on_host = records.on_host.ctypes.data
        _call(driver.cuMemcpyDtoHAsync, on_host, records.on_device, RECORD_BYTES, DEFAULT_STREAM)
        _call(driver.cuEventRecord, records.was_read, DEFAULT_STREAM)
        return CudaLaunch(records, self._free)

    def _find_scratch(self, size: int) -> Any:
        """All launches share one buffer, as they run in order."""
        if size > self._scratch_bytes:
            if self._scratch_bytes:
                _call(driver.cuMemFree, self._scratch)
            self._scratch, self._scratch_bytes = _call(driver.cuMemAlloc, size), size
        return self._scratch


class _Resident[Key, Value]:
    """What was last used of one kind of thing on the device."""

    def __init__(self, create: Callable[[Key], Value], destroy: Callable[[Value], None]) -> None:
        self._create = create
        self._destroy = destroy
        self._values: OrderedDict[Key, Value] = OrderedDict()

    def get(self, key: Key) -> Value:
        if key not in self._values:
            if len(self._values) >= RESIDENT_MAX:
                _, oldest = self._values.popitem(last=False)
                self._destroy(oldest)
            self._values[key] = self._create(key)
        self._values.move_to_end(key)
        return self._values[key]


def _load_module(image: bytes) -> tuple[Any, Any]:
    """Return the module and its kernel."""
    module = _call(driver.cuModuleLoadData, image)
    return module, _call(driver.cuModuleGetFunction, module, KERNEL_NAME.encode())


def _unload_module(loaded: tuple[Any, Any]) -> None:
    _call(driver.cuModuleUnload, loaded[0])


def _upload_tables(loop: Loop) -> list[Any]:
    addresses = []
    for table in loop.tables:
        address = _call(driver.cuMemAlloc, max(table.nbytes, 1))
        if table.nbytes:
            _call(driver.cuMemcpyHtoD, address, table.tobytes(), table.nbytes)
        addresses.append(address)
    return addresses


def _free_tables(addresses: list[Any]) -> None:
    for address in addresses:
        _call(driver.cuMemFree, address)


def _allocate_records() -> _Records:
    pinned = (ctypes.c_char * RECORD_BYTES).from_address(_call(driver.cuMemAllocHost, RECORD_BYTES))
    events = [_call(driver.cuEventCreate, 0) for _ in range(3)]
    return _Records(_call(driver.cuMemAlloc, RECORD_BYTES), np.frombuffer(pinned, np.uint64), *events)


def _call(function: Any, *arguments: Any) -> Any:
    """Return the result of a function of the driver, if it has one."""
    status, *results = function(*arguments)
    _check(status, function.__name__)
    return results[0] if results else None


def _check(status: Any, what: str) -> None:
    if status != driver.CUresult.CUDA_SUCCESS:
        raise DeviceError(f"{what} failed with {status.name} ({status.value})")
