"""Counts the CPU cores available to this process, within the limits of its container."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path, PurePosixPath


def count_cores(root: Path = Path("/")) -> int:
    """Return the smaller of the CPU affinity and the cgroup quota (`docker run --cpus`), rounded up."""
    affinity = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return min([affinity, *_read_quotas(root)])


def _read_quotas(root: Path) -> Iterator[int]:
    """Yield the quotas of our cgroup and its ancestors. A container may see its own cgroup as the top one."""
    for line in _read(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers and "cpu" not in controllers.split(","):
            continue
        # Only cgroup v1 names controllers.
        files = ("cpu.cfs_quota_us", "cpu.cfs_period_us") if controllers else ("cpu.max",)
        mount = root / "sys/fs/cgroup" / ("cpu" if controllers else "")
        group = PurePosixPath(path.lstrip("/"))
        for level in (group, *group.parents):
            match " ".join(_read(mount / level / name) for name in files).split():
                case [quota, period] if quota.isdigit():  # unlimited is "max" or -1
                    yield -(-int(quota) // int(period))


def _read(file: Path) -> str:
    try:
        return os.fsdecode(file.read_bytes())
    except OSError:  # not Linux, or no CPU controller at this level
        return ""
