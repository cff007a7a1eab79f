"""The helpers of the benchmarks.

Importing this package makes a script and its child processes use this checkout, even if another zlb is installed. It
also gives them a temporary state, so that they neither use nor change the user's.
"""

import atexit
import os
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

_BENCH = Path(__file__).resolve().parents[1]
RESULTS = _BENCH.parent / "build" / "bench"
_MEASURED_SETTINGS = "ZLB_SIMD", "ZLB_OVERLAY", "ZLB_KERNEL_DIR", "ZLB_TEST_"
_ISOLATED = "BENCH_IS_ISOLATED"
"""Set for child processes. They import this package too, and must keep the state that the script has given them."""


def _isolate_script() -> None:
    from zlb.drivers.temporary_state import temporary_state
    from zlb.store.place import LOCAL_DISK

    os.environ[_ISOLATED] = "1"
    os.environ.setdefault("ZLB_KERNEL_DIR", str(RESULTS / "kernels"))  # compiled once for all runs
    cleanup = ExitStack()
    cleanup.enter_context(temporary_state(keep=_MEASURED_SETTINGS))
    # A real store is on a disk, whereas the temporary directory may be in memory.
    store = TemporaryDirectory(prefix="zlb-bench-", dir=LOCAL_DISK)
    os.environ["ZLB_STORE_DIR"] = cleanup.enter_context(store)
    atexit.register(cleanup.close)


sys.path.insert(0, str(_BENCH.parent))
os.environ["PYTHONPATH"] = os.pathsep.join(
    (str(_BENCH.parent), str(_BENCH), os.environ.get("PYTHONPATH", ""))
)
if Path(sys.argv[0]).resolve().parent == _BENCH and _ISOLATED not in os.environ:
    _isolate_script()
