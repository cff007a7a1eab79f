"""Finds all processes that workers have started, and stops those that a signal to their worker's group misses.

`timeout`, `setsid` and shells with job control start process groups of their own. Such a *stray* is found through its
ancestors or, if it is an orphan, by a variable that it has inherited from its worker. Windows has no groups to leave.

`--max-cpu` stops strays ten times a second, and examining every process of the machine that often would cost several
percent of a core. So each search examines only the new process ids. A descendant thus also stays known when its parent
ends. Making the worker a subreaper would be simpler, but then `os.wait` in a call would return foreign children.
"""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from zlb.drivers.system.process_trees import start_detached
from zlb.drivers.system.process_usage import read_stat_fields
from zlb.log_once import log_once

if TYPE_CHECKING:
    from psutil import Process

MARK_VARIABLE = "ZLB_WORKER_OF"
ROUNDS_MAX = 10
"""A process may fork before it is stopped, so the search is repeated until it finds nothing new."""
REUSE_S = 3.0
"""After a longer time without a search, a process id may have passed to a new process."""
PARENTS_WAIT_S = 0.25
"""How long parents get to stop. Only one that is starved of CPU time needs more than a few milliseconds."""
GUARD_SCRIPT = "while read -r line; do pids=$line; done; kill -s CONT $pids"
"""Its input ends when this process dies, however that happens. So no stray stays stopped for ever."""


class _Descendant(NamedTuple):
    """A worker, or a process that stems from one."""

    process: Process
    worker: int
    """0 if it was an orphan when it was found."""
    mark: str
    """Empty in a sandbox, which no process outlives."""


class StrayProcesses:
    """The descendants of this process's workers, whose marks begin with `own_mark`."""

    def __init__(self, own_mark: str) -> None:
        self._own_mark = own_mark
        self._known: dict[int, _Descendant] = {}
        """Parents first."""
        self._examined_once: set[int] = set()
        """These seemed foreign. They get a second look, because the variables are unreadable during an `exec`."""
        self._foreign: set[int] = set()
        self._searched_at = -REUSE_S
        self._last_pids: tuple[bytes, ...] = ()
        """Of the last two searches. If no process has started since, another search would find nothing."""
        self._stopped: dict[int, None] = {}
        self._guard: subprocess.Popen[bytes] | None = None
        self._guarded: set[int] = set()

    def list_pids(self, workers: Collection[int]) -> list[int]:
        """Return these workers, and the processes that stem from them or from former ones."""
        self._forget_reused()
        self._search(workers)
        return list(self._known)

    def update(self, workers: Mapping[int, bool], marks: tuple[str, ...], is_brief: bool = False) -> None:
        """Stop the strays of frozen workers, and orphans whose mark begins with one of `marks`. Continue all others.

        `workers` says for the id of each worker whether it is frozen. A brief stop, which is repeated often, leaves out
        processes with a terminal of their own. `script` can miss its child's exit among the signals of such stops, and
        the sessions in an item's tmux server may be the user's.
        """
        self._forget_reused()
        wanted: list[int] = []
        for _ in range(ROUNDS_MAX if marks or any(workers.values()) else 0):
            wanted = [
                pid
                for pid, known in self._known.items()
                if workers.get(known.worker, known.mark.startswith(marks)) and _find_group(pid) not in workers
            ]
            if is_brief:
                wanted = [pid for pid in wanted if not _has_other_terminal(pid)]
            self._stop(wanted)
            if not self._search(workers):
                break
        staying = dict.fromkeys(wanted)
        # Children first, so that a shell does not see its child stopped.
        for pid in reversed(self._stopped):
            if pid in self._known and pid not in staying:
                _signal(pid, is_frozen=False)
        self._stopped = staying
        if self._guarded.isdisjoint(self._known):
            self._end_guard()

    def close(self) -> None:
        """Continue all strays."""
        self.update({}, ())
        self._end_guard()

    def _stop(self, pids: list[int]) -> None:
        new = [pid for pid in pids if pid not in self._stopped]
        self._stopped |= dict.fromkeys(new)
        self._tell_guard()
        deadline = time.monotonic() + PARENTS_WAIT_S
        for pid in new:
            self._wait_for_parent(pid, deadline)
            _signal(pid, is_frozen=True)

    def _wait_for_parent(self, pid: int, deadline: float) -> None:
        """A signal takes effect only when its process runs, so the child could stop first.

        A shell with job control would see that, and go on as if the child had ended.
        """
        import psutil

        parent = self._known.get(_read_parent(pid))
        if parent is None or _find_group(parent.process.pid) == _find_group(pid):
            return
        with suppress(psutil.Error):  # it has ended
            while parent.process.status() == psutil.STATUS_RUNNING and time.monotonic() < deadline:
                time.sleep(0.001)

    def _forget_reused(self) -> None:
        if time.monotonic() - self._searched_at > REUSE_S:
            self._foreign = set()
            self._last_pids = ()
            self._known = {pid: known for pid, known in self._known.items() if known.process.is_running()}

    def _search(self, workers: Collection[int]) -> bool:
        """Update `_known`. Return whether it has new processes."""
        self._searched_at = time.monotonic()
        last_pid = _read_last_pid()
        if sys.platform == "win32" or (last_pid and self._last_pids == (last_pid, last_pid)):
            return False
        import psutil

        self._last_pids = (*self._last_pids[-1:], last_pid)
        living = set(psutil.pids())
        self._known = {pid: known for pid, known in self._known.items() if pid in living}
        self._foreign &= living
        new = living - self._foreign - self._known.keys()
        unexamined = set(new)
        while unexamined:
            self._examine(unexamined.pop(), unexamined, workers)
        others = new - self._known.keys()
        self._foreign |= others & self._examined_once
        self._examined_once = others - self._foreign
        return others != new

    def _examine(self, pid: int, unexamined: set[int], workers: Collection[int]) -> None:
        """Add a process to `_known` if it is ours, after doing the same for its `unexamined` ancestors."""
        import psutil

        line = [(pid, _read_parent(pid))]
        while (parent := line[-1][1]) in unexamined:
            unexamined.remove(parent)
            line.append((parent, _read_parent(parent)))
        for child, parent in reversed(line):
            if known := self._known.get(parent):
                worker, mark = known.worker, known.mark
            else:
                group = _find_group(child)
                worker, mark = group if group in workers else 0, _read_mark(child)
            if worker or mark.startswith(self._own_mark):
                with suppress(psutil.Error):  # it has ended
                    self._known[child] = _Descendant(psutil.Process(child), worker, mark)

    def _tell_guard(self) -> None:
        if self._guarded.issuperset(self._stopped):
            return
        self._guarded = set(self._stopped)
        try:
            self._guard = self._guard or start_detached(
                ["/bin/sh", "-c", GUARD_SCRIPT], stdin=subprocess.PIPE, stderr=subprocess.DEVNULL, bufsize=0
            )
            assert self._guard.stdin is not None
            self._guard.stdin.write(b" ".join(b"%d" % pid for pid in self._guarded) + b"\n")
        except OSError as error:
            log_once(f"frozen processes will stay so if this peer is killed: {error}")

    def _end_guard(self) -> None:
        self._guarded = set()
        if self._guard is not None:
            with self._guard:
                self._guard.kill()
            self._guard = None


def _read_last_pid() -> bytes:
    """Return the id that Linux has given out last; nothing if that is unknown."""
    with suppress(OSError), open("/proc/sys/kernel/ns_last_pid", "rb", buffering=0) as file:
        return file.read(32)
    return b""


def _signal(pid: int, is_frozen: bool) -> None:
    if sys.platform != "win32":
        with suppress(ProcessLookupError, PermissionError):  # it has ended, or has become another user's
            os.kill(pid, signal.SIGSTOP if is_frozen else signal.SIGCONT)


def _find_group(pid: int) -> int:
    """Return 0 if the process has ended."""
    if sys.platform != "win32":
        with suppress(OSError):
            return os.getpgid(pid)
    return 0


def _read_parent(pid: int) -> int:
    """Return 0 if the process has ended. On Linux this and `_read_mark` avoid psutil, which takes much longer."""
    import psutil

    with suppress(psutil.Error, OSError, IndexError):
        if sys.platform != "linux":
            return psutil.Process(pid).ppid()
        return int(read_stat_fields(pid)[1])
    return 0


def _has_other_terminal(pid: int) -> bool:
    """Return whether it has a controlling terminal that is not this process's. Only Linux tells that cheaply."""
    with suppress(OSError, IndexError):
        terminal = read_stat_fields(pid)[4]
        return terminal != b"0" and terminal != read_stat_fields(os.getpid())[4]
    return False


def _read_mark(pid: int) -> str:
    import psutil

    with suppress(psutil.Error, OSError):  # it has ended, or is another user's
        if sys.platform != "linux":
            return psutil.Process(pid).environ().get(MARK_VARIABLE, "")
        with open(f"/proc/{pid}/environ", "rb", buffering=0) as file:
            rest = (b"\0" + file.read()).partition(f"\0{MARK_VARIABLE}=".encode())[2]
        return os.fsdecode(rest.partition(b"\0")[0])
    return ""
