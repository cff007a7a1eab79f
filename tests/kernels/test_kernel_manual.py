"""The examples of docs/guides/kernel-packages.md do what the page says."""

import os
import re
import runpy
import shutil
import subprocess
import sys
import tomllib
from hashlib import sha256
from pathlib import Path
from typing import Any
from zlib import crc32

import numpy as np
import pytest

from zlb.kernels import KernelError


def block(root: Path, language: str, containing: str) -> str:
    """The one example in a language with this text in it."""
    page = (root / "docs/guides/kernel-packages.md").read_text()
    (code,) = (
        code for code in re.findall(rf"```{language}\n(.*?)```", page, re.DOTALL) if containing in code
    )
    return code


def example(root: Path, containing: str) -> dict[str, Any]:
    """The names after running the one Python example with this text in it."""
    names: dict[str, Any] = {}
    exec(compile(block(root, "python", containing), "docs/guides/kernel-packages.md", "exec"), names)
    return names


@pytest.mark.slow
@pytest.mark.nightly
def test_hashes_in_a_function_of_ones_own(root: Path, capsys: pytest.CaptureFixture[str]) -> None:
    example(root, "def first_square_hit(")
    found = int(capsys.readouterr().out)

    def is_hit(n: int) -> bool:
        return sha256((n * n).to_bytes(8, "little")).digest().endswith(bytes(2))

    assert [n for n in range(found + 1) if is_hit(n)] == [found]


def test_kernel_of_ones_own(root: Path) -> None:
    kernel = runpy.run_path(str(root / "examples/crc32/crc_kernel.py"))["CRC32"]
    params, flag = {"difficulty": 6}, np.zeros(1, np.uint8)
    found = kernel.prepare(params).search(0, 5000, flag, 10**6)
    assert found.stopped_at == 5000
    assert [hit.n for hit in found.hits] == [n for n in range(5000) if kernel.checker(params)(n)]
    assert len(found.hits) == pytest.approx(5000 / kernel.tests_per_hit(params), rel=0.5)
    assert kernel.prepare(params).search(0, 5000, flag, 3).stopped_at == found.hits[2].n + 1
    assert kernel.prepare(params).search(7, 5000, np.ones(1, np.uint8), 3).stopped_at == 7
    for bad in ({}, {"difficulty": True}, {"difficulty": 33}, {"difficulty": 1, "more": 2}):
        with pytest.raises(KernelError):
            kernel.validate(bad, [])


@pytest.mark.slow
def test_a_kernel_of_ones_own_is_submitted_to(root: Path, tmp_path: Path) -> None:
    shutil.copy(root / "examples/crc32/crc_kernel.py", tmp_path)
    declaration = block(root, "toml", "crc32 = ")
    assert declaration in (root / "examples/crc32/pyproject.toml").read_text()
    info = tmp_path / "crc-1.0.dist-info"
    info.mkdir()
    target = tomllib.loads(declaration)["project"]["entry-points"]["zlb.kernels"]["crc32"]
    (info / "entry_points.txt").write_text(f"[zlb.kernels]\ncrc32 = {target}\n")
    (info / "METADATA").write_text("Metadata-Version: 2.1\nName: crc\nVersion: 1.0\n")

    job = ("--algo", "crc32", "--difficulty", "12", "--range", ":100k", "--lowest")
    kept = {name: value for name, value in os.environ.items() if not name.startswith("ZLB_")}
    environment = kept | {"PYTHONPATH": str(tmp_path), "ZLB_STATE_DIR": str(tmp_path / "state")}
    command = [sys.executable, "-P", "-m", "zlb.cli.commands.submit", *job]
    said = subprocess.run(command, capture_output=True, text=True, env=environment, timeout=60, check=False)
    lowest = next(n for n in range(100_000) if crc32(b"%d" % n) % 2**12 == 0)
    assert said.stdout == f"{lowest}\t{crc32(b'%d' % lowest):08x}\n", said.stderr
