"""Saves the files that are still open for writing when their process ends, as Python does for local ones.

Python would close such a file only once it can no longer import, if at all, and would hide the error. So it is closed
earlier: after the program's threads and exit handlers, which may still write to it, and after its text wrapper or
compressor, which may hold the last data.
"""

import atexit
import gc
import io
import os
import sys
import threading
from contextlib import suppress
from functools import cache
from typing import Any
from weakref import WeakValueDictionary

from fsspec.spec import AbstractBufferedFile

from zlb.files.callers import FORKED_CHILD, is_called_by
from zlb.files.replacement import Unsaved
from zlb.private_interfaces import register_at_exit

_writers = WeakValueDictionary[int, AbstractBufferedFile]()
"""By `id`, because fsspec asks the server for the hash of a file."""


def watch_writer(file: AbstractBufferedFile) -> None:
    _writers[id(file)] = file
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing and multiprocessing.parent_process():
        _watch_child(os.getpid())


@cache
def _watch_child(_pid: int) -> None:
    with suppress(RuntimeError):  # they have run already, and only a late thread is left
        register_at_exit(_end_child)


def _end_child() -> None:
    """A forked child of `multiprocessing` runs no `atexit` handlers, but those of `threading`, and joins threads."""
    if is_called_by(FORKED_CHILD):
        threading.Thread(target=_save_after_threads, name="zlb-unclosed-files").start()


def _save_after_threads() -> None:
    this = threading.current_thread()
    while others := [
        one for one in threading.enumerate() if one.is_alive() and not one.daemon and one is not this
    ]:
        others[0].join()
    save_unclosed()


def save_unclosed() -> None:
    """An uncaught exception counts as an interruption of each writer: see `Replacement.commit`."""
    for file in list(_writers.values()):
        if file.closed:
            continue
        if _has_crashed():
            file.interruption = sys.last_value
        try:
            _close_outside_in(file, set())
        except Unsaved as error:
            _report(f"{file.path!r} was still open when the program failed: {error.strerror}")
        except Exception as error:  # noqa: BLE001 - the file's wrappers are anybody's code
            _report(f"{file.path!r} was still open at exit, and cannot be saved: {error!r}")
            sys.stderr = _FailingStream(sys.stderr)
            file.discard()


def _has_crashed() -> bool:
    """Return whether an exception has ended the program. Prompts and debuggers also record one, and then go on."""
    trace = getattr(sys, "last_traceback", None)
    return trace is not None and trace.tb_frame.f_back is None and not hasattr(sys, "ps1")


def _close_outside_in(inner: Any, seen: set[int]) -> None:
    """Finalize an object as Python would later, after the objects that hold it and have a finalizer themselves."""
    seen.add(id(inner))
    holders = gc.get_referrers(inner)
    holders += gc.get_referrers(*(one for one in holders if type(one) is dict))
    for outer in holders:
        if id(outer) not in seen and hasattr(type(outer), "__del__"):
            _close_outside_in(outer, seen)
    if hasattr(type(inner), "close"):
        inner.close()
    else:
        inner.__del__()


def _report(text: str) -> None:
    """Bypass `logging` and `sys.stderr`, which may write to one of these files."""
    if sys.__stderr__:
        print(f"zlb: {text}", file=sys.__stderr__, flush=True)


class _FailingStream(io.TextIOWrapper):
    """A stand-in for `sys.stderr` whose first `flush` fails, which Python turns into the exit code 120.

    An exit handler has no other way to set the code, except `os._exit`, which would lose the program's local files.
    """

    def __init__(self, original: Any) -> None:
        super().__init__(io.BytesIO())
        self._original = original

    def flush(self) -> None:
        if sys.stderr is self:
            sys.stderr = self._original
            raise OSError("a file was not saved")


class _AfterExitHandlers:
    """An exit handler that acts when Python drops it, which is after all others. Those may still use the files."""

    has_run = False
    """If not, the handlers were only cleared."""

    def __call__(self) -> None:
        self.has_run = True

    def __del__(self) -> None:
        if self.has_run:
            save_unclosed()


atexit.register(_AfterExitHandlers())
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_writers.clear)
