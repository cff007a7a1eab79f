"""The stand-in for the CUDA driver notices what a GPU would punish. Otherwise the tests on it would prove little."""

import subprocess
import sys

import pytest

from tests.support.cuda.ptx_to_c import UnknownPtx, translate

LAUNCH = """
import sys, time
import numpy as np
from zlb.kernels.devices.interface import LaunchArguments, Program
from zlb.kernels.devices.runtimes import list_devices, open_device

class Loop:
    text = "__kernel void search(__global ulong *found, __global uint *table) { %s }" % sys.argv[1]
    program = Program("test", text, 1, ())
    tables = [np.arange(4, dtype=np.uint32)]

device = open_device(list_devices(sys.exit)[0])
launch = device.launch(device.compile(Loop.program), Loop(), LaunchArguments(640, 3, []))
while not launch.is_done:
    time.sleep(0.001)
print(*launch._records.on_host[1 : 1 + len(launch.take_offsets())])
"""


def launch(body):
    return subprocess.run([sys.executable, "-c", LAUNCH, body], capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_each_thread_runs_once_in_a_shuffled_order(stand_in):
    record = "found[1 + atomic_inc((uint *)found)] = get_global_id(1) * 640 + get_global_id(0);"
    first, second = (list(map(int, launch(record).stdout.split())) for _ in range(2))
    assert sorted(first) == sorted(second) == list(range(3 * 640))
    assert first != second


@pytest.mark.slow
@pytest.mark.parametrize(
    ("body", "error"),
    [
        ("found[1] = table[4];", "CUDA_ERROR_ILLEGAL_ADDRESS"),
        ("found[1] = *(uint *)((uchar *)table + (table[1] & 3));", "CUDA_ERROR_MISALIGNED_ADDRESS"),
        ("found[1] = __brev(table[1]);", "the stand-in does not know brev.b32"),
    ],
)
def test_a_bad_kernel_fails(stand_in, body, error):
    assert error in launch(body).stderr


@pytest.mark.parametrize(
    "instruction",
    ["add.sat.s32 %r1, %r1, 1", "add.f32 %r1, %r1, %r1", "ld.shared.u32 %r1, [%r1]", "bar.sync 0"],
)
def test_an_unknown_modifier_is_not_ignored(instruction):
    with pytest.raises(UnknownPtx):
        translate(f".entry search()\n{{\n.reg .b32 %r<2>;\n{instruction};\n}}")
