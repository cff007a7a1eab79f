"""Child processes and how long they live."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from typing import Any

from zlb.green_threads import find_popen

if sys.platform == "win32":
    from zlb.drivers.system.windows_jobs import JobObject

    _shared_job = cache(JobObject)


class ProcessTree:
    """Children and their descendants, which end at `close` or when this process dies. Ctrl-C does not reach them.

    On POSIX they join the process group of a shell that waits for its stdin to close. It then sends them SIGKILL, or
    SIGTERM if `graceful`.
    """

    def __init__(self, *, graceful: bool = False) -> None:
        if sys.platform == "win32":
            self._job = JobObject()
        else:
            script = f"trap '' TERM; read _; kill -s {'TERM' if graceful else 'KILL'} 0"
            self._guard = find_popen()(script, shell=True, stdin=subprocess.PIPE, process_group=0)

    def start(self, command: str | Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
        """Start a child, with the options of `subprocess.Popen`."""
        if sys.platform == "win32":
            return self._job.start(command, subprocess.CREATE_NEW_PROCESS_GROUP, **options)
        return find_popen()(command, process_group=self._guard.pid, **options)

    def close(self) -> None:
        """End all processes, without waiting for them."""
        if sys.platform == "win32":
            self._job.close()
        else:
            self._guard.send_signal(signal.SIGCONT)  # the group is stopped if a member has read the terminal
            self._guard.communicate()


def find_guard(pid: int) -> int:
    """Return the id of the shell that guards a member of a `ProcessTree`; 0 on Windows, which needs none."""
    return 0 if sys.platform == "win32" else os.getpgid(pid)


def find_descendants(pid: int) -> Callable[[], None]:
    """Return a function that kills the present descendants of a process, even if their parents have ended by then.

    Signalling a process group misses those that have left it, as the children of `timeout` and of shells do.
    """
    import psutil

    found = []
    with suppress(psutil.Error):
        found = psutil.Process(pid).children(recursive=True)

    def kill() -> None:
        for process in found:
            with suppress(psutil.Error):  # it has ended; psutil notices if its id is another's now
                process.kill()

    return kill


def start_detached(command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """Start a child that survives this process and its terminal."""
    if sys.platform == "win32":
        return subprocess.Popen(command, creationflags=subprocess.CREATE_NO_WINDOW, **options)
    return find_popen()(command, start_new_session=True, **options)


def start_foreground(command: str | Sequence[str], **options: Any) -> subprocess.Popen[Any]:
    """Start a child that shares our terminal and its Ctrl-C. On Windows it also ends when this process dies."""
    if sys.platform == "win32":
        return _shared_job().start(command, **options)
    return find_popen()(command, **options)
