"""A CUDA driver without a GPU. `shim.c` runs this file in the process that loads it; the package says how to use it.

One thread is the default stream, so work ends later than the call that enqueues it, as on a GPU. It runs each kernel's
threads one after the other, in a shuffled order. New memory is not zero, and an error of a kernel is sticky.
"""

import ctypes
import hashlib
import json
import math
import os
import queue
import random
import runpy
import struct
import subprocess
import sys
import threading
import time
import traceback
from ctypes import POINTER, c_char_p, c_float, c_int, c_size_t, c_uint, c_uint64, c_void_p
from pathlib import Path

translator = runpy.run_path(str(Path(__file__).with_name("ptx_to_c.py")))
FOLDER = Path(os.environ["STAND_IN_CUDA"])
SETTINGS = json.loads((FOLDER / "settings.json").read_text())
INVALID_VALUE, OUT_OF_MEMORY, NO_DEVICE, INVALID_CONTEXT, NO_BINARY, INVALID_PTX = 1, 2, 100, 201, 209, 218
NOT_READY, LAUNCH_FAILED, UNKNOWN = 600, 719, 999
MULTIPROCESSOR_COUNT, CAPABILITY_MAJOR, CAPABILITY_MINOR = 16, 75, 76
BLOCKING_SYNC = 4
WHOLE_LAUNCH_MAX = 4096
FUNCTIONS = {}


class Failure(Exception):
    """Ends a call of the driver with an error code."""


class State:
    """All that the driver knows in this process."""

    def __init__(self):
        self.sticky_error = 0
        self.context = threading.local()
        self.flags = 0
        self.objects = {}
        """Kernels and events, by their handles. An event is a list, which gets the time at which it is reached."""
        self.memory = {}
        self.allocations = (c_uint64 * 2 * translator["ALLOCATIONS_MAX"])()
        self.allocated = 0
        self.pinned = {}
        self.launches = 0
        self.stream = queue.Queue()
        threading.Thread(target=self._work, daemon=True).start()

    def add(self, thing):
        handle = max(self.objects, default=0) + 1
        self.objects[handle] = thing
        return handle

    def locate(self, address, size):
        start, length = self.allocations[address >> 32]
        if address % 2**32 + size > length:
            raise Failure(INVALID_VALUE)
        return start + address % 2**32

    def _work(self):
        while True:
            task = self.stream.get()
            try:
                if not self.sticky_error:
                    task()
            except Exception:  # noqa: BLE001 - the stream would otherwise seem to hang
                traceback.print_exc()
                self.sticky_error = UNKNOWN
            self.stream.task_done()


state = State()


def exported(*types, needs_context=True):
    def export(function):
        def call(*arguments):
            if needs_context and not hasattr(state.context, "gpu"):
                return INVALID_CONTEXT
            try:
                return (
                    state.sticky_error
                    or SETTINGS["errors"].get(function.__name__)
                    or function(*arguments)
                    or 0
                )
            except Failure as failure:
                return failure.args[0]
            except Exception:  # noqa: BLE001 - ctypes would print it, and report success
                traceback.print_exc()
                return UNKNOWN

        FUNCTIONS[function.__name__] = ctypes.CFUNCTYPE(c_int, *types)(call)

    return export


@exported(c_uint, needs_context=False)
def cuInit(flags):
    return 0 if SETTINGS["capabilities"] else NO_DEVICE


@exported(POINTER(c_int), needs_context=False)
def cuDriverGetVersion(version):
    version[0] = SETTINGS["version"]


@exported(POINTER(c_int), needs_context=False)
def cuDeviceGetCount(count):
    count[0] = len(SETTINGS["capabilities"])


@exported(POINTER(c_int), c_int, needs_context=False)
def cuDeviceGet(device, number):
    device[0] = number


@exported(c_void_p, c_int, c_int, needs_context=False)
def cuDeviceGetName(name, size, device):
    ctypes.memmove(name, b"Stand-in\0", 9)


@exported(c_void_p, c_int, needs_context=False)
def cuDeviceGetUuid(uuid, device):
    ctypes.memmove(uuid, bytes([device]) + bytes(range(0xF1, 0x100)), 16)


@exported(POINTER(c_int), c_int, c_int, needs_context=False)
def cuDeviceGetAttribute(value, attribute, device):
    major, minor = divmod(SETTINGS["capabilities"][device], 10)
    value[0] = {MULTIPROCESSOR_COUNT: 1, CAPABILITY_MAJOR: major, CAPABILITY_MINOR: minor}[attribute]


@exported(c_int, c_uint, needs_context=False)
def cuDevicePrimaryCtxSetFlags(device, flags):
    state.flags = flags


@exported(POINTER(c_void_p), c_int, needs_context=False)
def cuDevicePrimaryCtxRetain(context, device):
    context[0] = 1 + device


@exported(c_void_p, needs_context=False)
def cuCtxSetCurrent(context):
    state.context.gpu = context - 1


@exported(POINTER(c_uint64), c_size_t)
def cuMemAlloc(address, size):
    if not size:
        return INVALID_VALUE
    state.allocated += 1
    number = state.allocated
    state.memory[number] = ctypes.create_string_buffer(b"\xa5" * size, size)
    state.allocations[number][:] = ctypes.addressof(state.memory[number]), size
    address[0] = number << 32
    return 0


@exported(c_uint64)
def cuMemFree(address):
    wait_for_stream()
    state.allocations[address >> 32][:] = 0, 0
    del state.memory[address >> 32]


@exported(POINTER(c_void_p), c_size_t)
def cuMemAllocHost(address, size):
    memory = ctypes.create_string_buffer(b"\xa5" * size, size)
    address[0] = ctypes.addressof(memory)
    state.pinned[address[0]] = memory


@exported(c_uint64, c_void_p, c_size_t)
def cuMemcpyHtoD(address, source, size):
    wait_for_stream()
    ctypes.memmove(state.locate(address, size), source, size)


@exported(c_void_p, c_uint64, c_size_t, c_void_p)
def cuMemcpyDtoHAsync(target, address, size, stream):
    assert target in state.pinned, "a real driver would block"
    source = state.locate(address, size)
    state.stream.put(lambda: ctypes.memmove(target, source, size))


@exported(c_uint64, c_uint, c_size_t, c_void_p)
def cuMemsetD32Async(address, value, count, stream):
    target = state.locate(address, 4 * count)
    state.stream.put(lambda: ctypes.memmove(target, struct.pack("I", value) * count, 4 * count))


def wait_for_stream():
    assert state.flags == BLOCKING_SYNC, "a real driver would spin"
    state.stream.join()


@exported(POINTER(c_void_p), c_uint)
def cuEventCreate(event, flags):
    event[0] = state.add([])


@exported(c_void_p, c_void_p)
def cuEventRecord(event, stream):
    reached = state.objects[event] = []
    state.stream.put(lambda: reached.append(time.perf_counter()))


@exported(c_void_p)
def cuEventQuery(event):
    return 0 if state.objects[event] else NOT_READY


@exported(POINTER(c_float), c_void_p, c_void_p)
def cuEventElapsedTime(milliseconds, first, second):
    if not (state.objects[first] and state.objects[second]):
        return NOT_READY
    milliseconds[0] = 1000 * (state.objects[second][0] - state.objects[first][0])
    return 0


@exported(POINTER(c_void_p), c_void_p)
def cuModuleLoadData(module, image):
    capability = SETTINGS["capabilities"][state.context.gpu]
    is_cubin = ctypes.string_at(image, 4) == b"\x7fELF"
    ptx = read_embedded_ptx(image) if is_cubin else ctypes.string_at(image).decode()
    compiled_for = int(ptx.partition(".target sm_")[2].split()[0].rstrip(","))
    if compiled_for > capability or (is_cubin and compiled_for // 10 != capability // 10):
        return NO_BINARY
    try:
        translation = translator["translate"](ptx)
    except translator["UnknownPtx"] as error:
        print(f"the stand-in does not know {error}", file=sys.stderr)
        return INVALID_PTX
    module[0] = state.add((build(translation.source), translation.parameter_bytes))
    return 0


def read_embedded_ptx(image):
    """A cubin with line information has its PTX in a section, with zero bytes between the lines."""

    def read(form, offset):
        return struct.unpack(form, ctypes.string_at(image + offset, struct.calcsize(form)))

    table, size, count, names = read("<Q10xHHH", 0x28)
    sections = [read("<I20xQQ", table + number * size) for number in range(count)]
    for name, offset, length in sections:
        if ctypes.string_at(image + sections[names][1] + name) == b".nv_debug_ptx_txt":
            return ctypes.string_at(image + offset, length).replace(b"\0", b"\n").decode()
    raise Failure(NO_BINARY)


def build(source):
    library = Path(SETTINGS["cache"], hashlib.sha256(source.encode()).hexdigest()[:20] + ".so")
    if not library.exists():
        draft = library.with_suffix(f".{os.getpid()}")
        command = ["gcc", "-Og", "-fwrapv", "-fno-strict-aliasing", "-w", "-shared", "-fPIC", "-xc", "-"]
        subprocess.run(
            [*command, "-ffp-contract=off", "-lm", "-o", draft], input=source, text=True, check=True
        )
        draft.replace(library)
    launch = ctypes.CDLL(library).launch
    launch.argtypes = c_void_p, c_void_p, c_uint, c_uint, c_uint, c_uint64, c_uint64, c_uint64
    return launch


@exported(c_void_p)
def cuModuleUnload(module):
    state.objects[module] = None


@exported(POINTER(c_void_p), c_void_p, c_char_p)
def cuModuleGetFunction(kernel, module, name):
    assert name == b"search"
    kernel[0] = module


@exported(c_void_p, *[c_uint] * 7, c_void_p, POINTER(c_void_p), c_void_p)
def cuLaunchKernel(
    kernel, groups, rows, layers, group_size, height, depth, shared, stream, parameters, extra
):
    if not (
        0 < groups < 2**31 and 0 < rows < 2**16 and 0 < group_size <= 1024 and layers == height == depth == 1
    ):
        return INVALID_VALUE
    launch, sizes = state.objects[kernel]
    values = [
        ctypes.create_string_buffer(ctypes.string_at(parameters[at], size), size)
        for at, size in enumerate(sizes)
    ]
    state.launches += 1
    fault = SETTINGS["fault"] if state.launches > SETTINGS["good_launches"] else ""
    with open(FOLDER / "launches", "a") as log:
        print(state.context.gpu, file=log)
    state.stream.put(lambda: run_kernel(launch, values, groups, rows, group_size, fault))
    return 0


def run_kernel(launch, values, groups, rows, group_size, fault):
    if fault == "hang":
        threading.Event().wait()
    if fault == "crash":
        os.abort()
    if fault == "sticky":
        state.sticky_error = LAUNCH_FAILED
        return
    total = groups * rows * group_size
    step = random.randrange(total) + 1
    while math.gcd(step, total) > 1:
        step += 1
    addresses = (c_void_p * len(values))(*map(ctypes.addressof, values))
    first, wanted = random.randrange(total), total
    if SETTINGS["kernel_per_s"]:
        start, stop, _, _, sampled, _ = (int.from_bytes(value, "little") for value in values[-6:])
        if stop - start > WHOLE_LAUNCH_MAX:
            first, wanted = sampled, 1
            time.sleep((stop - start) / SETTINGS["kernel_per_s"])
    state.sticky_error = launch(state.allocations, addresses, groups, rows, group_size, first, step, wanted)
    if fault and not state.sticky_error:
        found = (c_uint64 * 2).from_address(state.locate(*struct.unpack("Q", values[0]), 16))
        if fault == "lost records":
            found[0] = 0
        else:
            assert fault == "false record"
            found[1] ^= 1


@ctypes.CFUNCTYPE(c_void_p, c_char_p)
def find_function(name):
    return ctypes.cast(FUNCTIONS.get(name.decode()), c_void_p).value


c_void_p.in_dll(ctypes.CDLL("libcuda.so.1"), "find_function").value = ctypes.cast(
    find_function, c_void_p
).value
ctypes.pythonapi.Py_IncRef(
    ctypes.py_object(globals())
)  # `runpy` would drop them, and with them the callbacks
