"""`Grid(requirements=…)` with uv for Windows."""

import pytest

from tests.support.wheels import make_wheel

pytestmark = pytest.mark.nightly

SCRIPT = """
import os, pathlib, zlb
from tests.support.wheels import configure_uv

os.environ |= configure_uv(pathlib.Path.cwd(), pathlib.Path.cwd())
with zlb.Grid(1, requirements=["apple"]) as grid:
    print(grid.submit(lambda: __import__("apple").VERSION).result())
"""


def test_a_worker_imports_a_required_package(windows):
    make_wheel(windows.home, "apple", "7")
    answer = windows.python("-c", SCRIPT)
    assert answer.out == "7\n", answer.err
