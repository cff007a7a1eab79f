"""Kills what this process's workers have started, after this process has been killed.

A worker's process group ends with its pool, but that misses commands that have left the group, as `timeout` does. The
pool finds those when it stops a call. Ray gives it no chance: at the end of a job it kills the process that hosts the
pool, and that process's direct children. Nothing then links the survivors to zlb, except their environment.

So workers get a variable with a random value. A shell that is not our child waits until we have ended, and then runs
this file, which kills every process that has inherited the variable.
"""

import os
import subprocess
import sys
import threading
from contextlib import suppress

VARIABLE = "ZLB_GUARD"
WAIT_THEN_RUN = 'exec 3<&0; (read _ <&3; exec "$@") &'

guard_variables: dict[str, str] = {}
"""For the environment of workers. Empty until `start_guard` is called."""
_lock = threading.Lock()


def start_guard() -> None:
    """Guard the workers that are started from now on. Windows needs no guard, because it has job objects."""
    from zlb.green_threads import find_subprocess  # as a script, this file may not find zlb

    with _lock:
        if guard_variables or sys.platform == "win32" or getattr(sys, "frozen", False):
            return
        mark = os.urandom(16).hex()
        reader, _kept_open = os.pipe()
        with open(reader, "rb") as lifeline:
            find_subprocess().run(
                ["/bin/sh", "-c", WAIT_THEN_RUN, "zlb-guard", sys.executable, "-P", __file__, mark],
                stdin=lifeline,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                cwd="/",
                start_new_session=True,
                check=True,
            )
        guard_variables[VARIABLE] = mark


def _kill_marked(mark: str) -> None:
    """Repeat until a pass finds no new process, because one may fork just before it is killed."""
    import psutil

    killed: set[psutil.Process] = set()
    while True:
        count = len(killed)
        for process in psutil.process_iter():
            with suppress(psutil.Error):  # it has ended, or belongs to another account
                if process.environ().get(VARIABLE) == mark:
                    process.kill()
                    killed.add(process)
        if len(killed) == count:
            return


if hasattr(os, "register_at_fork"):  # a copy of this process needs a guard of its own
    os.register_at_fork(after_in_child=guard_variables.clear)

if __name__ == "__main__":
    _kill_marked(sys.argv[1])
