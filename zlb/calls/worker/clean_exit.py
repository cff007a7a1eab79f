"""Ends a worker so that Python closes its open files, and buffered writes are not lost.

`atexit` handlers do not run, except those of `logging` and of zlb's fsspec files. All workers of a peer would run them
at once, and one that saves a file could be killed halfway.
"""

import atexit
import gc
import io
import os
import signal
import sys
import threading
from collections.abc import Iterable
from contextlib import suppress
from typing import Any, NoReturn

from zlb.drivers.system.signals import interrupt
from zlb.workspace.notices import notices

DESCRIPTORS = "/dev/fd"
THREADS_S = 1.0
"""How long the exit waits for non-daemon threads. The rest of the pool's `EXIT_NS` is for closing files."""
BUFFERS = io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom
ARCHIVES = {"zipfile": "ZipFile", "tarfile": "TarFile"}
COMPRESSORS = {"gzip": "GzipFile", "bz2": "BZ2File", "lzma": "LZMAFile"}
POOL_LIBRARIES = "multiprocessing", "joblib", "loky"
"""Their own finalizers only clean up."""


def list_writing() -> set[tuple[int, int]]:
    """Return the descriptor and inode of each file or pipe that this process has open for writing, if it can tell."""
    found: set[tuple[int, int]] = set()
    if sys.platform != "win32" and os.path.isdir(DESCRIPTORS):
        import fcntl

        for descriptor in map(int, os.listdir(DESCRIPTORS)):
            with suppress(OSError):  # that of the listing is closed by now
                if fcntl.fcntl(descriptor, fcntl.F_GETFL) & (os.O_WRONLY | os.O_RDWR):
                    found.add((descriptor, os.fstat(descriptor).st_ino))
    return found


def has_unfinished_work(own_files: set[tuple[int, int]]) -> bool:
    """Return whether calls may have left anything for `exit_cleanly`, which takes as long as the worker's start."""
    writing = list_writing()
    if not writing or writing - own_files:  # stdout is always among them
        return True
    has_threads = sum(not thread.daemon for thread in threading.enumerate()) > 1
    handlers = getattr(sys.modules.get("logging"), "_handlerList", ())
    has_buffered_log = any(getattr(reference(), "buffer", None) for reference in handlers)
    return (
        has_threads
        or bool(_list_finalizers())
        or has_buffered_log
        or "zlb.files.unclosed_files" in sys.modules
    )


def _list_finalizers() -> dict[tuple[int | None, int], Any]:
    """Return those of `multiprocessing`, by their priority at exit and their number."""
    return dict(getattr(sys.modules.get("multiprocessing.util"), "_finalizer_registry", {}))


def report_finalizers() -> None:
    """For a worker in a project's copy or on another machine. Whether a finalizer will write files there is unknown."""
    for (priority, _), finalizer in _list_finalizers().items():
        callback = finalizer._callback
        reference = getattr(finalizer, "_weakref", None)
        makers = callback, type(reference and reference())
        packages = {str(getattr(maker, "__module__", "")).partition(".")[0] for maker in makers}
        if priority is not None and callback and packages.isdisjoint(POOL_LIBRARIES):
            name = getattr(callback, "__qualname__", type(callback).__name__)
            text = f"the Finalize callback {name} runs after all results, so files that it writes are not returned"
            notices.add(f"{text}: write them within each call", "finalizers")


def exit_cleanly() -> NoReturn:
    """Python closes files only once all non-daemon threads have ended, or Ctrl-C has interrupted that wait."""
    atexit._clear()
    signal.signal(signal.SIGINT, signal.default_int_handler)
    sys.unraisablehook = _report_unless_interrupted
    timer = threading.Timer(THREADS_S, interrupt)
    timer.daemon = True
    timer.start()
    if remote_files := sys.modules.get("zlb.files.unclosed_files"):
        atexit.register(remote_files.save_unclosed)
    atexit.register(_finish_files)
    if logging := sys.modules.get("logging"):
        atexit.register(logging.shutdown)
    if utilities := sys.modules.get("multiprocessing.util"):
        atexit.register(utilities._run_finalizers, 0)  # as a worker of `multiprocessing` does
    atexit.register(_report_threads)
    atexit.register(timer.cancel)  # the last handler runs first
    # A thread keeps its module's globals, with their files, alive. Python clears those only of modules that remain.
    vars(sys)["zlb_modules"] = list(sys.modules.values())
    sys.exit()


def _report_threads() -> None:
    main = threading.main_thread()
    names = [thread.name for thread in threading.enumerate() if not thread.daemon and thread is not main]
    if names:
        text = f"not waiting for threads that are still running after {THREADS_S:g} s"
        print(f"{text}: {', '.join(names)}", file=sys.stderr)


def _finish_files() -> None:
    """Python never flushes a file that a daemon thread holds, and in a cycle it may close one before its compressor."""
    gc.unfreeze()
    buffers = _list_objects(BUFFERS)
    _finish_each(buffers, "flush")
    for classes in ARCHIVES, COMPRESSORS:
        if imported := [getattr(sys.modules[name], classes[name]) for name in classes.keys() & sys.modules]:
            _finish_each(_list_objects(imported), "close")
    _finish_each(buffers, "flush")


def _list_objects(kinds: Iterable[object]) -> list[Any]:
    identities = set(map(id, kinds))  # comparing classes would run their metaclasses' code
    return [one for one in gc.get_objects() if id(type(one)) in identities]


def _finish_each(files: list[Any], method: str) -> None:
    for file in files:
        try:
            if file.writable() if isinstance(file, io.IOBase) else file.mode != "r":
                getattr(file, method)()
        except ValueError:  # it is closed or detached
            continue
        except OSError as error:
            print(f"cannot {method} {file!r}: {error}", file=sys.stderr)


def _report_unless_interrupted(unraisable: sys.UnraisableHookArgs) -> None:
    if unraisable.exc_type is not KeyboardInterrupt:
        sys.__unraisablehook__(unraisable)
