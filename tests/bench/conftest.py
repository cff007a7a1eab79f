import sys
from pathlib import Path

import pytest


@pytest.fixture(autouse=True)
def forget_benchmarks(root):
    """Grids send all imported modules of the program along, so later tests would count these among their bytes."""
    yield
    for name, module in list(sys.modules.items()):
        if Path(getattr(module, "__dict__", {}).get("__file__") or "").is_relative_to(root / "bench"):
            del sys.modules[name]
