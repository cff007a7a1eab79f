"""Compiles a long module in a child process, which puts its code into the cache.

LLVM cannot be interrupted, and a process would crash if it ended during one of its calls. So a program has to wait for
a thread that compiles, whereas this child ends as soon as its parent does.
"""

import logging
import os
import pickle
import subprocess
import sys
import threading
import zlib

from zlb.green_threads import find_popen, wait_for_child
from zlb.kernels.targets import compile_cache

log = logging.getLogger(__name__)

PROGRAM = f"import sys; sys.path[:] = sys.argv[1:]; from {__name__} import main; main()"


def fill_cache(spec: compile_cache.Spec) -> None:
    """If that fails, the cache still lacks the code. The caller then compiles it, and meets any error itself."""
    command = [sys.executable, "-P", "-c", PROGRAM, *map(str, sys.path)]
    quiet = subprocess.DEVNULL
    try:
        # It has its own session, so that Ctrl-C does not hand its work back to a parent that is about to end.
        with find_popen()(
            command, bufsize=0, stdin=subprocess.PIPE, stdout=quiet, stderr=quiet, start_new_session=True
        ) as child:
            assert child.stdin is not None
            pickle.dump(spec, child.stdin)
            wait_for_child(child)
    except OSError as error:
        log.debug("cannot compile in another process: %s", error)


def main() -> None:
    spec = pickle.load(sys.stdin.buffer)
    threading.Thread(target=_end_with_parent, daemon=True).start()
    _await_others(spec)
    compile_cache.load_once(spec)


def _await_others(spec: compile_cache.Spec) -> None:
    """All workers of a machine want the same code at the same time. One compiles, and the others then find its file.

    Each code has one byte of a file as its lock, which lasts until this process ends.
    """
    if sys.platform != "win32":
        import fcntl

        folder = compile_cache.directory()
        folder.mkdir(parents=True, exist_ok=True)
        descriptor = os.open(folder / "compiling.lock", os.O_WRONLY | os.O_CREAT, 0o666)
        fcntl.lockf(descriptor, fcntl.LOCK_EX, 1, zlib.crc32(repr(spec).encode()))


def _end_with_parent() -> None:
    os.read(sys.stdin.fileno(), 1)
    os._exit(0)
