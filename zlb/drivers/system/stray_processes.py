"""Stops and continues the processes that a signal to their worker's process group misses.

`timeout`, `setsid` and shells with job control start groups of their own. Such a *stray* is found through its ancestors
or, if it is an orphan, by a variable that it has inherited from its worker. Windows has no groups to leave.
"""

from __future__ import annotations

import logging
import os
import subprocess
import sys
from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

from zlb.drivers.system.process_trees import start_detached

if TYPE_CHECKING:
    from psutil import Process

MARK_VARIABLE = "ZLB_WORKER_OF"
ROUNDS_MAX = 10
"""A process may fork before it is stopped, so the search is repeated until it finds nothing new."""
GUARD_SCRIPT = "pids=$(cat); kill -s CONT $pids"
"""Its input ends when this process dies, however that happens. So no stray stays stopped for ever."""


class StrayProcesses:
    def __init__(self) -> None:
        self._stopped: set[Process] = set()
        self._guard: subprocess.Popen[bytes] | None = None

    def update(self, workers: Mapping[int, bool], marks: tuple[str, ...]) -> None:
        """Stop the strays of frozen workers, and orphans whose mark begins with one of `marks`. Continue all others.

        `workers` says for the id of each worker whether it is frozen.
        """
        import psutil

        wanted: set[Process] = set()
        for _ in range(ROUNDS_MAX if marks or any(workers.values()) else 0):
            wanted = _find_strays(workers, marks)
            if not (new := wanted - self._stopped):
                break
            self._tell_guard(new)
            self._stopped |= new
            for process in new:
                with suppress(psutil.Error):  # it has ended, or has become another user's
                    process.suspend()
        for process in self._stopped - wanted:
            with suppress(psutil.Error):
                process.resume()
        self._stopped = wanted
        if not wanted and self._guard is not None:
            with self._guard:
                self._guard.kill()
            self._guard = None

    def _tell_guard(self, processes: set[Process]) -> None:
        try:
            self._guard = self._guard or start_detached(
                ["/bin/sh", "-c", GUARD_SCRIPT], stdin=subprocess.PIPE, stderr=subprocess.DEVNULL, bufsize=0
            )
            assert self._guard.stdin is not None
            self._guard.stdin.write(b"".join(b"%d\n" % process.pid for process in processes))
        except OSError as error:
            logging.getLogger("zlb").warning(
                "frozen processes will stay so if this peer is killed: %s", error
            )


def _find_strays(workers: Mapping[int, bool], marks: tuple[str, ...]) -> set[Process]:
    import psutil

    processes: dict[int, Process] = {}
    parents: dict[int, int] = {}
    verdicts: dict[int, bool] = {}  # for the members of the workers' groups: whether they are frozen
    marked: set[int] = set()
    if sys.platform != "win32":
        for pid in psutil.pids():
            with suppress(psutil.Error, OSError):  # it has ended, or is another user's
                processes[pid] = process = psutil.Process(pid)
                parents[pid] = process.ppid()
                if (group := os.getpgid(pid)) in workers:
                    verdicts[pid] = workers[group]
                elif process.environ().get(MARK_VARIABLE, "").startswith(marks):
                    marked.add(pid)

    def must_stop(pid: int) -> bool:
        """The nearest worker above it decides. Without one, any mark on the way does."""
        line = set()
        while pid in parents and pid not in verdicts and pid not in line:
            line.add(pid)
            pid = parents[pid]
        return verdicts.get(pid, not marked.isdisjoint(line))

    return {process for pid, process in processes.items() if pid not in verdicts and must_stop(pid)}
