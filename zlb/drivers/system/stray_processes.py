"""Finds all processes that workers have started, and stops those that a signal to their worker's group misses.

`timeout`, `setsid` and shells with job control start process groups of their own. Such a *stray* is found through its
ancestors or, if it is an orphan, by a variable that it has inherited from its worker. Windows has no groups to leave.

`--max-cpu` stops strays ten times a second, and examining every process of the machine that often would cost several
percent of a core. So each search examines only the new process ids. A descendant thus also stays known when its parent
ends. Making the worker a subreaper would be simpler, but then `os.wait` in a call would return foreign children.
"""

from __future__ import annotations

import os
import subprocess
import sys
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from zlb.drivers.log_once import log_once
from zlb.drivers.system.process_trees import start_detached

if TYPE_CHECKING:
    from psutil import Process

MARK_VARIABLE = "ZLB_WORKER_OF"
ROUNDS_MAX = 10
"""A process may fork before it is stopped, so the search is repeated until it finds nothing new."""
REUSE_S = 3.0
"""After a longer time without a search, a process id may have passed to a new process."""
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
        self._stopped: dict[int, Process] = {}
        self._guard: subprocess.Popen[bytes] | None = None
        self._guarded: set[int] = set()

    def list_pids(self, workers: Collection[int]) -> list[int]:
        """Return these workers, and all living processes that stem from them or from former ones."""
        self._search(workers)
        return list(self._known)

    def update(self, workers: Mapping[int, bool], marks: tuple[str, ...]) -> None:
        """Stop the strays of frozen workers, and orphans whose mark begins with one of `marks`. Continue all others.

        `workers` says for the id of each worker whether it is frozen.
        """
        import psutil

        wanted: dict[int, Process] = {}
        for _ in range(ROUNDS_MAX if marks or any(workers.values()) else 0):
            self._search(workers)
            wanted = {
                pid: known.process
                for pid, known in self._known.items()
                if workers.get(known.worker, known.mark.startswith(marks)) and _find_group(pid) not in workers
            }
            if not (new := {pid: process for pid, process in wanted.items() if pid not in self._stopped}):
                break
            self._stopped |= new
            self._tell_guard()
            for process in new.values():
                with suppress(psutil.Error):  # it has ended, or has become another user's
                    process.suspend()
        for pid, process in reversed(self._stopped.items()):  # so that a shell does not see its child stopped
            if pid not in wanted:
                with suppress(psutil.Error):
                    process.resume()
        self._stopped = wanted
        if self._guarded.isdisjoint(self._known):
            self._end_guard()

    def close(self) -> None:
        """Continue all strays."""
        self.update({}, ())
        self._end_guard()

    def _search(self, workers: Collection[int]) -> None:
        import psutil

        if sys.platform == "win32":
            return
        now = time.monotonic()
        if now - self._searched_at > REUSE_S:
            self._foreign = set()
            self._known = {pid: known for pid, known in self._known.items() if known.process.is_running()}
        self._searched_at = now
        living = set(psutil.pids())
        self._known = {pid: known for pid, known in self._known.items() if pid in living}
        self._foreign &= living
        unexamined = living - self._foreign - self._known.keys()
        suspects = set(unexamined)
        while unexamined:
            self._examine(unexamined.pop(), unexamined, workers)
        suspects -= self._known.keys()
        self._foreign |= suspects & self._examined_once
        self._examined_once = suspects - self._foreign

    def _examine(self, pid: int, unexamined: set[int], workers: Collection[int]) -> None:
        """Add a process to `_known` if it is ours, after doing the same for its `unexamined` ancestors."""
        import psutil

        line = []
        with suppress(psutil.Error):  # it has ended
            while True:
                process = psutil.Process(pid)
                pid = process.ppid()
                line.append((process, pid))
                if pid not in unexamined:
                    break
                unexamined.remove(pid)
        for process, parent_pid in reversed(line):
            group = _find_group(process.pid)
            if parent := self._known.get(parent_pid):
                self._known[process.pid] = parent._replace(process=process)
            elif group in workers:
                self._known[process.pid] = _Descendant(process, group, _read_mark(process))
            elif (mark := _read_mark(process)).startswith(self._own_mark):
                self._known[process.pid] = _Descendant(process, 0, mark)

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


def _find_group(pid: int) -> int:
    """Return 0 if the process has ended."""
    if sys.platform != "win32":
        with suppress(OSError):
            return os.getpgid(pid)
    return 0


def _read_mark(process: Process) -> str:
    import psutil

    with suppress(psutil.Error, OSError):  # it has ended, or is another user's
        return process.environ().get(MARK_VARIABLE, "")
    return ""
