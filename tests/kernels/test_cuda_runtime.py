"""What the CUDA runtime keeps on its device, and how it times a launch."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow
PROGRAM = """
import sys, time
import numpy as np
from zlb.kernels.devices import cuda
from zlb.kernels.devices.interface import LaunchArguments, Program

class Loop:
    def __init__(self, number):
        body = f"if (!get_global_id(0)) {{ found[0] = 1; found[1] = table[0] + {number}; }}"
        self.program = Program("test", "__kernel void search(ulong *found, uint *table) { %s }" % body, 1, ())
        self.tables = [np.array([10 * number], np.uint32)]

cuda.RESIDENT_MAX = 2
freed = []
for name in ("_free_tables", "_unload_module"):
    setattr(cuda, name, lambda thing, free=getattr(cuda, name): freed.append(free(thing)))
device = cuda.CudaDevice(next(info for info in cuda.list_devices() if info.name == sys.argv[1]))
loops = list(map(Loop, range(3)))
for number in (0, 1, 0, 2, 0, 1):
    code = device.compile(loops[number].program)
    began = time.perf_counter()
    launch = device.launch(code, loops[number], LaunchArguments(1 << 16, 1, []))
    while not launch.is_done:
        time.sleep(0.001)
    assert 0 < launch.duration_s < time.perf_counter() - began
    print(*launch.take_offsets(), len(freed))
"""


def test_the_loop_that_was_used_least_recently_is_freed_and_comes_back(cuda):
    lines = subprocess.check_output([sys.executable, "-c", PROGRAM, cuda], text=True).splitlines()
    assert lines == ["0 0", "11 0", "0 0", "22 2", "0 2", "11 4"]
