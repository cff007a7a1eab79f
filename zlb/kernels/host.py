"""What kernels need from the operating system. As a leaf package, they cannot use `drivers/system/`."""

import sys
import time

cpu_clock = time.perf_counter if sys.platform == "win32" else time.thread_time
"""Times short computations. CPU time on Windows advances in steps of 16 ms, so wall time stands in there."""
