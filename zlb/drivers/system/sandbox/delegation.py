"""Has the kernel enforce the sandbox's limits, if systemd has delegated a cgroup (version 2) to the peer.

```
 the delegated cgroup ─┬─ peer                                   this process, and its unconfined workers
                       └─ sandbox ─┬─ worker-1   pids.max        sandbox: memory.max, cpu.weight.nice
                                   └─ worker-2
```

The peer moves itself, because only a cgroup without processes can pass controllers on. A cgroup that is merely
writable, as all are for root, belongs to somebody else and is left alone.
"""

import itertools
import os
import sys
from contextlib import suppress
from pathlib import Path

CONTROLLERS = "memory", "pids", "cpu"
REQUIRED = "memory", "pids"
PEER, SANDBOX = "peer", "sandbox"


class SandboxCgroup:
    """Takes over the delegated cgroup `top`. Raise `OSError` with the reason if that is not possible."""

    def __init__(self, top: Path, memory: int) -> None:
        offered = (top / "cgroup.controllers").read_text().split()
        if missing := [name for name in REQUIRED if name not in offered]:
            raise OSError(f"it lacks the controller {missing[0]}")
        if set((top / "cgroup.procs").read_text().split()) - {str(os.getpid())}:
            raise OSError("it has other processes")
        self.controllers = [name for name in CONTROLLERS if name in offered]
        self._path = top / SANDBOX
        self._numbers = itertools.count(1)
        self._unused: list[Path] = []
        """Cgroups of ended workers. One can be removed only when the kernel has ended all of its processes."""
        (top / PEER).mkdir(exist_ok=True)
        (top / PEER / "cgroup.procs").write_text(str(os.getpid()))
        self._path.mkdir(exist_ok=True)
        for path in (top, self._path):
            (path / "cgroup.subtree_control").write_text(" ".join(f"+{name}" for name in self.controllers))
        (self._path / "memory.max").write_text(str(memory))
        if (swap := self._path / "memory.swap.max").exists():  # unless the kernel does not account for swap
            swap.write_text("0")

    def add_worker(self, processes: int, nice: int) -> Path:
        """Return a new cgroup, whose processes all end together when memory runs out."""
        self._remove_unused()
        names = (self._path / f"worker-{number}" for number in self._numbers)
        path = next(name for name in names if not name.exists())
        path.mkdir()
        (path / "pids.max").write_text(str(processes))
        (path / "memory.oom.group").write_text("1")
        if "cpu" in self.controllers:
            (self._path / "cpu.weight.nice").write_text(str(nice))
        return path

    def remove_worker(self, path: Path) -> bool:
        """Return whether the kernel has killed it for lack of memory."""
        was_killed = False
        with suppress(OSError):
            events = dict(line.split() for line in (path / "memory.events").read_text().splitlines())
            was_killed = events.get("oom_kill", "0") != "0"
        self._unused.append(path)
        self._remove_unused()
        return was_killed

    def _remove_unused(self) -> None:
        for path in self._unused:
            with suppress(OSError):
                path.rmdir()
        self._unused = [path for path in self._unused if path.exists()]


def find_delegated(root: Path = Path("/")) -> Path | None:
    """Return the cgroup that has been delegated to this process, if any. systemd marks those since version 251."""
    if sys.platform == "linux":
        with suppress(OSError):  # no cgroups, or no mark
            for line in os.fsdecode((root / "proc/self/cgroup").read_bytes()).splitlines():
                if line.startswith("0::/"):
                    own = root / "sys/fs/cgroup" / line.removeprefix("0::/")
                    # A peer that has restarted has moved already.
                    top = own.parent if own.name == PEER else own
                    return top if os.getxattr(top, "user.delegate") == b"1" else None
    return None
