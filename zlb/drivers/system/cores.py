"""Counts the CPU cores available to this process, within the limits of its container."""

import os
from collections.abc import Iterator
from pathlib import Path

from zlb.drivers.system.cgroups import read_cgroups


def count_cores(root: Path = Path("/")) -> int:
    """Return the smaller of the CPU affinity and the cgroup quota (`docker run --cpus`), rounded up."""
    affinity = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return min([affinity, *_read_quotas(root)])


def _read_quotas(root: Path) -> Iterator[int]:
    for words in read_cgroups(root, "cpu", ("cpu.cfs_quota_us", "cpu.cfs_period_us"), ("cpu.max",)):
        match words:
            case [quota, period] if quota.isdigit():  # unlimited is "max" or -1
                yield -(-int(quota) // int(period))
