"""Ends a worker so that Python closes its open files, and buffered writes are not lost.

`atexit` handlers do not run, except those of `logging` and of zlb's fsspec files. All workers of a peer would run them
at once, and one that saves a file could be killed halfway.
"""

from __future__ import annotations

import atexit
import gc
import io
import signal
import sys
import threading
from collections.abc import Iterable
from typing import Any, NoReturn

from zlb.drivers.system.signals import interrupt

THREADS_S = 1.0
"""How long the exit waits for non-daemon threads. The rest of the pool's `EXIT_NS` is for closing files."""
BUFFERS = io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom
COMPRESSORS = {"gzip": "GzipFile", "bz2": "BZ2File", "lzma": "LZMAFile"}


def exit_cleanly() -> NoReturn:
    """Python closes files only once all non-daemon threads have ended, or Ctrl-C has interrupted that wait."""
    atexit._clear()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.unraisablehook = _report_unless_interrupted
    timer = threading.Timer(THREADS_S, interrupt)
    timer.daemon = True
    timer.start()
    if remote_files := sys.modules.get("zlb.files.unclosed_files"):
        atexit.register(remote_files.name_unclosed)
    atexit.register(_finish_files)
    if logging := sys.modules.get("logging"):
        atexit.register(logging.shutdown)
    atexit.register(_report_threads)
    atexit.register(timer.cancel)  # the last handler runs first
    # A thread keeps its module's globals, with their files, alive. Python clears those only of modules that remain.
    vars(sys)["zlb_modules"] = list(sys.modules.values())
    sys.exit()


def _report_threads() -> None:
    """`is_alive` is of no use here: Python 3.11 counts a thread as ended once a wait for it has been interrupted."""
    main = threading.main_thread()
    names = [thread.name for thread in threading.enumerate() if not thread.daemon and thread is not main]
    if names:
        text = f"not waiting for threads that are still running after {THREADS_S:g} s"
        print(f"{text}: {', '.join(names)}", file=sys.stderr)


def _finish_files() -> None:
    """Python never flushes a file that a daemon thread holds, and in a cycle it may close one before its compressor."""
    compressors = [getattr(sys.modules.get(module), name, None) for module, name in COMPRESSORS.items()]
    gc.unfreeze()
    buffers = _list_objects(BUFFERS)
    _finish_each(buffers, "flush")
    _finish_each(_list_objects(compressors), "close")
    _finish_each(buffers, "flush")


def _list_objects(kinds: Iterable[object]) -> list[Any]:
    identities = set(map(id, kinds))  # comparing classes would run their metaclasses' code
    return [one for one in gc.get_objects() if id(type(one)) in identities]


def _finish_each(files: list[Any], method: str) -> None:
    for file in files:
        try:
            if file.writable():
                getattr(file, method)()
        except ValueError:  # it is closed or detached
            continue
        except OSError as error:
            print(f"cannot {method} {file!r}: {error}", file=sys.stderr)


def _report_unless_interrupted(unraisable: sys.UnraisableHookArgs) -> None:
    if unraisable.exc_type is not KeyboardInterrupt:
        sys.__unraisablehook__(unraisable)
