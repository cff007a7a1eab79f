"""The OpenCL loops find what hashlib and the CPU's loops find, on three implementations."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.kernels.opencl_sweep import GROUPS, NIGHTLY
from tests.support.opencl import POCL
from tests.support.skips import needs_programs

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("pocl"), pytest.mark.timeout(1200)]
RUSTICL = {"RUSTICL_ENABLE": "llvmpipe"}


def sweep(driver, group, prefix=(), variables=None):
    command = [*prefix, sys.executable, str(Path(__file__).with_name("opencl_sweep.py")), driver, group]
    environment = os.environ | {"PYOPENCL_NO_CACHE": "1"} | (variables or {})
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr
    assert ended.stdout.splitlines() == ["equal"] * sum(1 + case.is_wide for case in GROUPS[group])
    return ended.stderr


@pytest.mark.parametrize(
    "group",
    ["layouts", *(pytest.param(group, marks=pytest.mark.nightly) for group in ("puzzles", *NIGHTLY))],
)
def test_pocl_finds_the_same_hits_and_samples(group):
    sweep(POCL, group)


@pytest.mark.nightly
@pytest.mark.skipif(not os.path.exists("/etc/OpenCL/vendors/rusticl.icd"), reason="needs Mesa's rusticl")
@pytest.mark.parametrize("group", ["layouts", "puzzles", *NIGHTLY])
def test_rusticl_finds_the_same_hits_and_samples(group, tmp_path):
    sweep("rusticl", group, variables=RUSTICL | {"MESA_SHADER_CACHE_DIR": str(tmp_path)})


@pytest.mark.nightly
@needs_programs("oclgrind")
def test_oclgrind_finds_no_race_or_invalid_access():
    assert sweep("Oclgrind", "small", ["oclgrind", "--data-races"]) == ""
