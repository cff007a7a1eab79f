"""Reads the limits that containers, systemd and Slurm set through Linux control groups, version 1 or 2."""

import os
from collections.abc import Iterator, Sequence
from pathlib import Path, PurePosixPath


def read_cgroups(
    root: Path, controller: str, files_v1: Sequence[str], files_v2: Sequence[str]
) -> Iterator[list[str]]:
    """Yield the words in these files of our cgroup and of each ancestor. A container may see its own as the top one."""
    for line in _read(root / "proc/self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        if controllers and controller not in controllers.split(","):  # only version 1 names controllers
            continue
        mount = root / "sys/fs/cgroup" / (controller if controllers else "")
        files = files_v1 if controllers else files_v2
        group = PurePosixPath(path.lstrip("/"))
        for level in (group, *group.parents):
            yield " ".join(_read(mount / level / name) for name in files).split()


def _read(file: Path) -> str:
    try:
        return os.fsdecode(file.read_bytes())
    except OSError:  # not Linux, or the controller is not enabled at this level
        return ""
