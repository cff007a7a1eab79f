"""Progress reports of made-up programs, and programs on a pseudo-terminal."""

import os
import select
import subprocess
import sys
import time
from contextlib import contextmanager

from msgspec.structs import replace

from tests.support.processes import ENOUGH_S
from zlb.core.call_progress import CallProgress, ProgramProgress, TimelineRow
from zlb.core.limits import SECOND
from zlb.nodes.dashboard import Observation
from zlb.nodes.program_board import ProgramBoard
from zlb.wire.status_messages import ProgramStatus

TRACEBACK = """Traceback (most recent call last):
  File "a.py", line 3, in read_label
    return row["label"]
           ~~~^^^^^^^^^
KeyError: 'label'"""
RUNNING = CallProgress(
    "f", "running", 100, 40, 1, 0, 2.0, 20 * SECOND, 1, timeline=(TimelineRow("p-1", (30, 10), (0, 1)),)
)


def make_status(submitter="g-1", link="linked", sequence=1, **changes):
    return ProgramStatus(
        submitter, link, 0, ProgramProgress(sequence, "a.py", (replace(RUNNING, **changes),))
    )


def list_jobs(*statuses, now=0):
    board = ProgramBoard()
    for status in statuses:
        board.add(0, status)
    return board.list_jobs(now, statuses)


def observe(peers, **fields):
    return Observation(0, peers, [], {}, {}, {}, {}, (), [], {}, True)._replace(**fields)


@contextmanager
def on_terminal(arguments, environment):
    """Run Python with a controlling terminal of 80 columns. Yield the process and the terminal's other end."""
    ours, theirs = os.openpty()
    take_terminal = (
        "import os, sys; os.login_tty(0); os.execv(sys.executable, [sys.executable, *sys.argv[1:]])"
    )
    command = [sys.executable, "-c", take_terminal, *arguments]
    process = subprocess.Popen(command, stdin=theirs, env={**environment, "TERM": "xterm", "COLUMNS": "80"})
    try:
        yield process, ours
    finally:
        process.kill()
        process.wait()
        os.close(ours)
        os.close(theirs)


def read_until(terminal, text):
    received, deadline = b"", time.monotonic() + ENOUGH_S
    while text.encode() not in received:
        assert select.select([terminal], [], [], max(0, deadline - time.monotonic()))[0], received
        received += os.read(terminal, 1 << 16)
    return received.decode(errors="replace")
