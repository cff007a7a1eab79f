"""The loops of devices find what hashlib and the CPU's loops find, with CUDA and three implementations of OpenCL."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.kernels.device_sweep import GROUPS, NIGHTLY
from tests.support.opencl import POCL
from tests.support.skips import needs_programs

pytestmark = [pytest.mark.slow, pytest.mark.timeout(1200)]
CUDA_GROUPS = "layouts", "hashes"
RUSTICL = {"RUSTICL_ENABLE": "llvmpipe"}


def sweep(driver, group, prefix=(), variables=None):
    command = [*prefix, sys.executable, str(Path(__file__).with_name("device_sweep.py")), driver, group]
    environment = os.environ | {"PYOPENCL_NO_CACHE": "1"} | (variables or {})
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
    count = 2 if group == "far" else sum(1 + case.is_wide for case in GROUPS[group])
    assert ended.stdout.splitlines() == ["equal"] * count
    return ended.stderr


@pytest.mark.parametrize(
    "group",
    ["layouts", *(pytest.param(group, marks=pytest.mark.nightly) for group in ("puzzles", *NIGHTLY))],
)
def test_pocl_finds_the_same_hits_and_samples(pocl, group):
    sweep(POCL, group)


@pytest.mark.parametrize(
    "group",
    [pytest.param(group, marks=[pytest.mark.nightly] * (group not in CUDA_GROUPS)) for group in GROUPS],
)
def test_cuda_finds_the_same_hits_and_samples(cuda, group):
    sweep(cuda, group)


def test_a_launch_reports_offsets_beyond_32_bits(cuda):
    sweep(cuda, "far")


@pytest.mark.parametrize(
    "capability", [75, 121, pytest.param(999, id="newer than NVRTC, so that the driver gets PTX")]
)
def test_the_code_for_the_oldest_and_newest_gpus_is_right(stand_in, capability):
    """NVRTC has another front end since Blackwell. It runs ptxas for every GPU that it knows."""
    stand_in.configure(capabilities=[capability])
    sweep("cuda:0", "generations")


@pytest.mark.nightly
@pytest.mark.parametrize("group", GROUPS)
@pytest.mark.parametrize("capability", [75, 121])
def test_all_code_for_the_oldest_and_newest_gpus_is_right(stand_in, capability, group):
    stand_in.configure(capabilities=[capability])
    sweep("cuda:0", group)


@pytest.mark.nightly
@pytest.mark.skipif(not os.path.exists("/etc/OpenCL/vendors/rusticl.icd"), reason="needs Mesa's rusticl")
@pytest.mark.parametrize("group", ["layouts", "puzzles", *NIGHTLY])
def test_rusticl_finds_the_same_hits_and_samples(pocl, group, tmp_path):
    sweep("rusticl", group, variables=RUSTICL | {"MESA_SHADER_CACHE_DIR": str(tmp_path)})


@pytest.mark.nightly
@needs_programs("oclgrind")
def test_oclgrind_finds_no_race_or_invalid_access(pocl):
    assert sweep("Oclgrind", "small", ["oclgrind", "--data-races"]) == ""
