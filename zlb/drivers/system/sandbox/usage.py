"""Measures a sandbox from outside. Only root can create cgroups everywhere, so the peer polls `/proc` instead."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from contextlib import suppress

from zlb.drivers.system.sandbox.mounts import SCRATCH

INODE_BYTES = 1024
"""About the kernel memory that an empty file takes."""


def list_processes(pid: int) -> tuple[list[int], int]:
    """Return a process and its descendants, parents first, and the number of their threads."""
    processes, threads = [pid], 0
    for process in processes:
        with suppress(OSError):  # it has exited
            for thread in os.listdir(f"/proc/{process}/task"):
                threads += 1
                with suppress(OSError), open(f"/proc/{process}/task/{thread}/children", "rb") as file:
                    processes += map(int, file.read().split())
    return processes, threads


def measure_processes(processes: Sequence[int], is_exact: bool) -> int:
    """Return their bytes of memory. The fast estimate counts pages that they share several times."""
    total = 0
    for pid in processes:
        exact = is_exact and _add_fields(pid, "smaps_rollup", (b"Pss_Anon:", b"Pss_Shmem:", b"SwapPss:"))
        total += exact or _add_fields(pid, "status", (b"RssAnon:", b"RssShmem:", b"VmSwap:"))
    return total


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


def _add_fields(pid: int, name: str, fields: tuple[bytes, ...]) -> int:
    with suppress(OSError), open(f"/proc/{pid}/{name}", "rb") as file:
        return 1024 * sum(int(line.split()[1]) for line in file if line.startswith(fields))
    return 0
