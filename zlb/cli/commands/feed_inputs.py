"""Where the values of a feed come from: lines of stdin, a command, or a file. Each function blocks its thread."""

import atexit
import os
import subprocess
import sys
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial
from io import BufferedReader
from pathlib import Path

from zlb.core.limits import FEED_VALUE_BYTES_MAX, MS, SECOND
from zlb.drivers.system.process_trees import ProcessTree

Publish = Callable[[bytes, int], None]
"""Gets a value, and a number that grows. Machines that run one command, or have one file, give the same number."""
Say = Callable[[str], None]
"""Gets one line about what is wrong, perhaps repeatedly, or an empty line if all is well."""

LOOK_NS = 200 * MS
"""Between two looks at a file."""
COMMAND_NS = 10 * SECOND
"""A command that runs for longer is reported, unless it is to run less often than that."""
LINE_END = os.linesep.encode()


def publish_lines(publish: Publish) -> None:
    """Publish each line of stdin, as it comes. A line that is too long is passed on cut, and is the last."""
    # Not sys.stdin.buffer: Python aborts at exit if a thread is still blocked inside it.
    with open(sys.stdin.fileno(), "rb", closefd=False) as stdin:
        read_line = partial(stdin.readline, FEED_VALUE_BYTES_MAX + len(LINE_END))
        for number, line in enumerate(iter(read_line, b""), 1):
            publish(_strip_line_end(line), number)
            if len(_strip_line_end(line)) > FEED_VALUE_BYTES_MAX:
                return


def publish_output(command: str, every_ns: int, publish: Publish, complain: Say) -> None:
    """Run a shell command at each multiple of `every_ns` since 1970, and publish what it prints.

    A run that fails publishes nothing.
    """
    tree = ProcessTree(graceful=True)
    atexit.register(tree.close)
    late_s = max(every_ns, COMMAND_NS) / SECOND
    late = (
        f"the command is still running after {late_s:.0f} s; it is published on exit; if it never does, use "
        "CMD | zlb feed publish NAME"
    )
    while True:
        number, began = time.time_ns() // every_ns, time.monotonic()
        timer = threading.Timer(late_s, complain, [late])
        timer.daemon = True
        timer.start()
        code, printed, said = _run(tree, command)
        timer.cancel()
        if len(printed) > FEED_VALUE_BYTES_MAX or code == 0:
            publish(printed, number)
            if time.monotonic() - began < late_s:
                complain("")
        else:
            complain(": ".join((f"the command ended with exit code {code}", *said.splitlines()[-1:])))
        time.sleep((every_ns - time.time_ns() % every_ns) / SECOND)


def _run(tree: ProcessTree, command: str) -> tuple[int, bytes, str]:
    """Run a shell command. Return its exit code, what it prints, and the end of what it says on stderr.

    One that prints more than a value may have is ended, and one that still runs when this process ends.
    """
    with tree.start(
        command,
        shell=True,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    ) as process:
        assert isinstance(process.stdout, BufferedReader) and isinstance(process.stderr, BufferedReader)
        said: deque[bytes] = deque(maxlen=2)
        # Whole blocks, not single writes: a program may write one line in many pieces.
        errors = iter(partial(process.stderr.read, 4096), b"")
        listener = threading.Thread(target=said.extend, args=(errors,), daemon=True)
        listener.start()
        printed = _strip_line_end(process.stdout.read(FEED_VALUE_BYTES_MAX + len(LINE_END) + 1))
        process.stdout.close()  # who still writes gets SIGPIPE
        listener.join()
    return process.returncode, printed, b"".join(said).decode(errors="replace")


def _strip_line_end(text: bytes) -> bytes:
    return text.removesuffix(LINE_END if text.endswith(LINE_END) else b"\n")


def publish_file(path: Path, publish: Publish, complain: Say) -> None:
    """Publish what the file holds, now and whenever that changes."""
    from zlb.feeds.watched_file import WatchedFile

    watched, number = WatchedFile(path), 0
    overdue = (
        f"file {path} is still being written, and is published when its writer closes it or pauses; "
        "to publish it unfinished, use --command 'cat FILE'"
    )
    while True:
        now, wall_ns = time.monotonic_ns(), time.time_ns()
        try:
            found = watched.look(now, wall_ns)
            if found is not None:
                content, modified_ns = found
                number = max(min(modified_ns, wall_ns), number + 1)  # a restored file is older
                publish(content, number)
            complain(overdue if watched.is_overdue(now) else "")
        except OSError as error:  # it may come back
            complain(f"file {path}: {error.strerror}")
        time.sleep(LOOK_NS / SECOND)
