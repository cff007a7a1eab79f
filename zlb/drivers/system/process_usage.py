"""Lists a tree of processes and measures its memory, for `memory=` and for the sandbox's limits.

Memory here is what the system cannot drop: anonymous and shared pages, resident or swapped out. Mapped files and
address space that was never touched do not count. Workers use this too, and their environment may lack psutil.
"""

import os
import sys
import time
from collections.abc import Sequence
from contextlib import suppress

ESTIMATE_FIELDS = b"RssAnon:", b"RssShmem:", b"VmSwap:"
EXACT_FIELDS = b"Pss_Anon:", b"Pss_Shmem:", b"SwapPss:"
START_TIME_FIELD = 19
"""In `/proc/PID/stat`, counted from the field after the name."""


def list_processes(pid: int) -> tuple[list[int], int]:
    """Return a process and its descendants, parents first, and on Linux the number of their threads."""
    if not os.path.exists("/proc/thread-self/children"):
        return [pid, *_list_with_psutil(pid)], 0
    processes, threads = [pid], 0
    for process in processes:
        for thread in _list_threads(process):
            threads += 1
            with suppress(OSError), open(f"{thread}/children", "rb") as file:  # unless it has exited
                processes += map(int, file.read().split())
    return processes, threads


def list_group(member: int, age_ns: int) -> list[int]:
    """Return the processes in the group of `member` that are at most that old. Only Linux is searched.

    They include the background jobs of a shell that has exited, which are nobody's descendants any more.
    """
    found: list[int] = []
    if sys.platform == "linux":
        since = (time.clock_gettime_ns(time.CLOCK_BOOTTIME) - age_ns) * os.sysconf("SC_CLK_TCK") // 10**9
        with suppress(OSError):  # `member` has exited
            group = os.getpgid(member)
            for pid in map(int, filter(str.isdigit, os.listdir("/proc"))):
                with suppress(OSError):  # this one has
                    if os.getpgid(pid) == group and _read_start_ticks(pid) >= since:
                        found.append(pid)
    return found


def measure_processes(processes: Sequence[int], is_exact: bool) -> int:
    """Return their bytes of memory. The fast estimate counts pages that they share several times."""
    if sys.platform == "linux":
        return sum(_measure_on_linux(pid, is_exact) for pid in processes)
    return sum(map(measure_with_psutil, processes))


def measure_writable(pid: int) -> int | None:
    """Return the bytes of address space that a process may write; None if that is unknown."""
    total = 0
    with suppress(OSError), open(f"/proc/{pid}/maps", "rb") as file:
        for line in file:
            addresses, permissions, _ = line.split(maxsplit=2)
            if b"w" in permissions:
                start, end = addresses.split(b"-")
                total += int(end, 16) - int(start, 16)
    return total or None


def read_stat_fields(pid: int | str, proc: str | os.PathLike[str] = "/proc") -> list[bytes]:
    """Return Linux's fields after the process's name: state, parent, group, session, terminal and so on."""
    with open(f"{proc}/{pid}/stat", "rb", buffering=0) as file:
        return file.read().rpartition(b")")[2].split()


def _read_start_ticks(pid: int) -> int:
    return int(read_stat_fields(pid)[START_TIME_FIELD])


def _list_threads(pid: int) -> list[str]:
    try:
        return [f"/proc/{pid}/task/{thread}" for thread in os.listdir(f"/proc/{pid}/task")]
    except OSError:  # it has exited
        return []


def _measure_on_linux(pid: int, is_exact: bool) -> int:
    """Any live thread shows the memory of its process. The main thread shows none once it has exited."""
    for thread in _list_threads(pid):
        exact = is_exact and _add_fields(f"{thread}/smaps_rollup", EXACT_FIELDS)
        if used := exact or _add_fields(f"{thread}/status", ESTIMATE_FIELDS):
            return used
    return 0


def _add_fields(path: str, fields: tuple[bytes, ...]) -> int:
    """Return 0 unless the file has the first field, which older kernels lack."""
    with suppress(OSError), open(path, "rb") as file:
        lines = [line for line in file if line.startswith(fields)]
        if any(line.startswith(fields[0]) for line in lines):
            return 1024 * sum(int(line.split()[1]) for line in lines)
    return 0


def _list_with_psutil(pid: int) -> list[int]:
    with suppress(ImportError):
        import psutil

        with suppress(psutil.Error):  # it has exited
            return [child.pid for child in psutil.Process(pid).children(recursive=True)]
    return []


def measure_with_psutil(pid: int) -> int:
    """Return the private bytes on Windows, and the resident size on macOS."""
    with suppress(ImportError):
        import psutil

        with suppress(psutil.Error):  # it has exited
            used = psutil.Process(pid).memory_info()
            return int(getattr(used, "private", used.rss))
    return 0
