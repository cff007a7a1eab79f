"""Lets a command that has timed out or was cancelled run its traps. This happens in its worker.

The pool sends SIGINT only to a worker that has announced commands, and not to their processes. Whatever is left of
them afterwards is killed with the worker.
"""

from __future__ import annotations

import os
import signal
import subprocess
import time
from contextlib import suppress

from zlb.calls.exchange.messages import CLEAN_UP_S
from zlb.commands.worker.capture import OutputCapture, OutputTooLarge
from zlb.drivers.system.process_usage import list_processes

POLL_S = 0.005


def let_clean_up(process: subprocess.Popen[bytes], capture: OutputCapture) -> None:
    """Send SIGTERM to all processes of a command, and wait up to `CLEAN_UP_S` for their end."""
    if os.name == "nt":
        return
    left = list_processes(os.getpid())[0][1:]
    if not left and process.poll() is None:  # they cannot be listed here
        left = [process.pid]
    for pid in left:  # parents first, or a shell would go on with its next command
        with suppress(OSError):  # it has ended, or is another user's
            os.kill(pid, signal.SIGTERM)
    deadline = time.monotonic() + CLEAN_UP_S
    with suppress(OutputTooLarge):  # that is a reason to kill it at once
        while left and time.monotonic() < deadline:
            capture.read(POLL_S)
            time.sleep(POLL_S)
            process.poll()
            left = list(filter(_is_running, left))


def _is_running(pid: int) -> bool:
    """In a container, nobody may reap an orphan that has ended."""
    with suppress(OSError), open(f"/proc/{pid}/stat", "rb") as file:
        return not file.read().rpartition(b") ")[2].startswith(b"Z")
    try:
        os.kill(pid, 0)
    except OSError:
        return False
    return True
