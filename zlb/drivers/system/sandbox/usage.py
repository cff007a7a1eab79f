"""Measures the scratch space of a sandbox from outside. `process_usage.py` measures its processes."""

import os
import sys
from contextlib import suppress

from zlb.drivers.system.sandbox.mounts import SCRATCH

INODE_BYTES = 1024
"""About the kernel memory that an empty file takes."""


def measure_scratch(init: int) -> int:
    """Return the bytes that files take in the sandbox of that init process. Its mounts must be complete."""
    total = 0
    if sys.platform == "linux":
        for directory in (SCRATCH, "/dev/shm"):
            with suppress(OSError):  # it has exited
                use = os.statvfs(f"/proc/{init}/root{directory}")
                total += (use.f_blocks - use.f_bfree) * use.f_frsize + (
                    use.f_files - use.f_ffree
                ) * INODE_BYTES
    return total
