"""The GPU loops keep their instruction counts. These depend on the compilers, and not on the machine's load."""

import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

WHEELS = Path(sysconfig.get_path("purelib"))
PTXAS = next(WHEELS.glob("nvidia/*/bin/ptxas"), None) or shutil.which("ptxas")
LIMITS = {"md5": 95, "sha1": 260, "sha256": 710}
KERNEL_LIMITS = {"md5_zeros": 135, "magic_hash": 135, "sha256_zeros": 780}
"""Slots on the busier pipe."""

needs_ptxas = pytest.mark.skipif(PTXAS is None, reason="needs NVIDIA's ptxas")
pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not list(WHEELS.glob("nvidia/*/bin/nvdisasm")), reason="needs NVIDIA's nvdisasm"),
]


def count(root, *options, script="gpu_model.py"):
    table = subprocess.check_output([sys.executable, root / "bench" / script, *options], text=True)
    lines = (line for line in table.splitlines() if line.startswith("|"))
    head, _, *rows = ([cell.strip() for cell in line.strip("|").split("|")] for line in lines)
    return {row[0]: dict(zip(head, row, strict=True)) for row in rows}


def read(cell):
    return float(cell.replace(",", ""))


def test_the_main_loops_keep_their_counts(root):
    loops = count(root, "--only", "|".join(LIMITS))
    for name, limit in LIMITS.items():
        assert 0.8 * limit < read(loops[name]["busier"]) <= limit


@needs_ptxas
def test_users_kernels_keep_their_counts(root):
    kernels = count(root, *KERNEL_LIMITS, script="gpu_kernels_model.py")
    for name, limit in KERNEL_LIMITS.items():
        assert 0.8 * limit < read(kernels[name]["busier"]) <= limit


@needs_ptxas
@pytest.mark.nightly
def test_no_kernel_spills(root):
    assert {row["spills"] for row in count(root, script="gpu_kernels_model.py").values()} == {"no", ""}


@pytest.mark.nightly
@pytest.mark.timeout(900)
def test_every_loop_uses_both_pipes_and_does_not_spill(root):
    for loop in count(root).values():
        assert loop["spills"] == "no"
        assert min(read(loop["integer"]), read(loop["multiply"])) > 0.8 * read(loop["busier"]), loop
